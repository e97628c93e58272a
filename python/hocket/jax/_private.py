# SPDX-License-Identifier: Apache-2.0
"""Every use of JAX's private names. Each is imported on use, since a release may lack it."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

import jax
import jaxlib

TESTED = ("0.12.0.1", "0.12.1", "0.12.2")
VERSIONS = f"jax {jax.__version__} with jaxlib {jaxlib.__version__}"


def is_tested() -> bool:
    return jax.__version__ in TESTED and jaxlib.__version__ in TESTED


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


def extend_cache_key(suffix: Callable[[], str]) -> None:
    """The persistent cache ignores transformations. Its custom_hook is the program's to replace."""
    from jax._src import cache_key

    original = cache_key.get
    cache_key.get = lambda *args, **kwargs: original(*args, **kwargs) + suffix()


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
