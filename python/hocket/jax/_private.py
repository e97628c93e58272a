# SPDX-License-Identifier: Apache-2.0
"""Every use of JAX's private names. Each is imported on use, since a release may lack it."""

from __future__ import annotations

import operator
import os
import re
import weakref
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any

import jax
import jaxlib

LOWEST = "0.10.2"
VERSIONS = f"jax {jax.__version__} with jaxlib {jaxlib.__version__}"
_NAMES = {
    "jax._src.xla_bridge": "backends_are_initialized _backend_factories",
    "jax._src.distributed": (
        "global_state.client global_state.process_id global_state.num_processes"
    ),
    "jax._src.lib": "_xla.register_xla_transform",
    "jax._src.cache_key": "get",
    "jax._src.config": "config_ext.Config",
    "jax._src.interpreters.pxla": "ExecuteReplicated.xla_executable",
    "jax.extend.xla": "PipelineStage.PRE_SCHEDULER",
}


def is_before(release: str) -> bool:
    texts = release, jax.__version__, jaxlib.__version__
    limit, *installed = ([int(number) for number in re.findall(r"\d+", text)] for text in texts)
    return min(installed) < limit


def incompatibility() -> str | None:
    """Returns why the functions below cannot work, if that shows without calling them."""
    if is_before(LOWEST):
        return f"hocket needs JAX {LOWEST} or later, and so Python 3.11 or later"
    try:
        for module, names in _NAMES.items():
            operator.attrgetter(*names.split())(import_module(module))
        _ = import_module("jax._src.xla_bridge")._backend_factories["cpu"].factory
    except (ImportError, AttributeError, KeyError) as error:
        return f"{error}. Install a newer hocket, or an older JAX"
    return None


def files() -> list[Path]:
    return [Path(str(import_module(module).__file__)) for module in ("jaxlib", *_NAMES)]


def backends_exist() -> bool:
    from jax._src import xla_bridge

    return bool(xla_bridge.backends_are_initialized())


def wrap_cpu_factory(wrapper: Callable[[Callable[[], Any]], Any]) -> None:
    """Has JAX create its CPU client by ``wrapper(original factory)``."""
    from jax._src import xla_bridge

    entry = xla_bridge._backend_factories["cpu"]
    original = entry.factory
    entry.factory = lambda: wrapper(original)


def coordinator() -> tuple[Any, int, int]:
    """Returns the client of the key-value store or None, this process, and their number."""
    from jax._src import distributed

    state = distributed.global_state
    return (state.client, state.process_id, state.num_processes) if state.client else (None, 0, 1)


def register_transformation(transform: Callable[[bytes], bytes | None]) -> None:
    """The public function waits for the backends, so a backend's factory cannot call it."""
    from jax._src.lib import _xla
    from jax.extend.xla import PipelineStage

    _xla.register_xla_transform("hocket", PipelineStage.PRE_SCHEDULER.value, transform)


def extend_cache_key(suffix: Callable[[list[int]], str]) -> None:
    """Appends ``suffix(device ids)``, since the key omits both the devices and transformations.

    The cache's custom_hook is the program's to replace.
    """
    from jax._src import cache_key

    original = cache_key.get

    def get(module: Any, devices: Any, *args: Any, **kwargs: Any) -> Any:
        ids = [device.id for device in getattr(devices, "flat", devices)]
        return original(module, devices, *args, **kwargs) + suffix(ids)

    cache_key.get = get


def watch_threads(notify: Callable[[Any], None]) -> None:
    """Calls ``notify(executable)`` before any thread but the calling one first starts it.

    jit dispatches a known call in C++. A thread-local part of its key sends the first call from
    another thread through Python, without tracing or compiling again.
    """
    from jax._src.config import config_ext
    from jax._src.interpreters.pxla import ExecuteReplicated

    is_own_thread = config_ext.Config("hocket_thread", False, include_in_jit_key=True)
    is_own_thread.set_local(True)
    original, seen = ExecuteReplicated.__call__, weakref.WeakSet[Any]()

    def call(self: Any, *args: Any, **kwargs: Any) -> Any:
        if not is_own_thread.value and self not in seen:
            notify(self.xla_executable)
            seen.add(self)
        return original(self, *args, **kwargs)

    ExecuteReplicated.__call__ = call


def register_launcher() -> None:
    """Lets jax.distributed.initialize() recognize `hocket run`."""
    from jax._src.clusters import ClusterEnv

    class HocketRun(ClusterEnv):  # type: ignore[misc]
        name = "hocket"

        @classmethod
        def is_env_present(cls) -> bool:
            return {"HOCKET_LAUNCH", "MASTER_PORT"} <= set(os.environ)

        @classmethod
        def get_coordinator_address(
            cls, timeout_secs: int | None, override_coordinator_port: str | None = None
        ) -> str:
            host = os.environ["MASTER_ADDR"]
            port = override_coordinator_port or os.environ["MASTER_PORT"]
            if host == "127.0.0.1":  # by default the coordinator listens on all addresses
                os.environ.setdefault("JAX_COORDINATOR_BIND_ADDRESS", f"{host}:{port}")
            return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

        @classmethod
        def get_process_count(cls) -> int:
            return int(os.environ["WORLD_SIZE"])

        @classmethod
        def get_process_id(cls) -> int:
            return int(os.environ["RANK"])

    # It must precede Slurm and mpirun, which may have started `hocket run`.
    ClusterEnv._cluster_types.sort(key=lambda cluster: cluster is not HocketRun)
