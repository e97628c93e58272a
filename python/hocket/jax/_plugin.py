# SPDX-License-Identifier: Apache-2.0
"""Adds hocket to JAX's CPU backend while JAX creates it.

The persistent compilation cache keeps separate entries for hocket, and for each list of devices.
Only process 0 writes that cache, so a mesh without its devices is compiled in every run.
module_counts() does not count modules from the cache.

An executable that was serialized with hocket needs hocket to run. A jax.export does not.

Before JAX 0.12.2, compiled modules of a job with several processes have no source lines in
profiles, because XLA's run ids would depend on them.

XLA has one thread per CPU. hocket warns if a second thread communicates and that is too low for two
computations. It does not set PJRT_NPROC, because more threads than CPUs slow XLA down.
"""

from __future__ import annotations

import functools
import hashlib
import logging
import os
import threading
from collections.abc import Callable
from typing import Any

import jax

import hocket

from .. import _errors, _values
from .._library import library
from . import _private

_log = logging.getLogger("hocket.jax")
_KEYS = "hocket/plugin/"
_FAILED = "failed: "
_enabled = _is_forced = False
_devices: set[int] = set()
module_counts = {"hocket": 0, "gloo": 0}


@functools.cache
def _warn_once(text: str) -> None:
    _log.warning("hocket.jax: %s", text)


def _transform(data: bytes) -> bytes | None:
    from . import _hlo, _rewrite

    module = _hlo.Module()
    try:
        module.ParseFromString(data)
        is_local = (module.assignment.replicas, module.assignment.partitions) == (1, 1)
        if is_local or not _rewrite.rewrite(module, _devices):
            return None
    except Exception as error:  # two blocking libraries in one module could deadlock
        module_counts["gloo"] += 1
        why = error if isinstance(error, _hlo.UnsupportedModule) else f"cannot read it: {error!r}"
        _warn_once(f"{module.name.decode(errors='replace')} stays on Gloo: {why}")
        return None
    module_counts["hocket"] += 1
    return bytes(module.SerializeToString())


def _cache_suffix(devices: list[int]) -> str:
    """A module has the ids of its devices, since XLA does not tell a custom call its peers."""
    key = hocket.__version__, devices if len(devices) > 1 else None
    return f"-hocket{hashlib.sha256(repr(key).encode()).hexdigest()[:16]}"


def _stay_on_gloo(why: str) -> None:
    _warn_once(f"everything stays on Gloo under {_private.VERSIONS}: {why}")


def _check_thread_pool() -> None:
    """More threads than CPUs can halve XLA's speed, so the program has to ask for them."""
    needed = 2 * jax.local_device_count("cpu")
    is_default = not {"PJRT_NPROC", "NPROC"} & set(os.environ)
    if is_default and _private.coordinator()[2] > 1 and len(os.sched_getaffinity(0)) < needed:
        _warn_once(
            "a second thread communicates, but XLA has too few threads for two computations at "
            f"once. If they overlap, they can deadlock: set PJRT_NPROC={needed} or more"
        )


@functools.cache
def _register() -> None:
    from . import _calls

    hold = library().hold
    for target in _calls.TARGET, _calls.OLD_TARGET:
        jax.ffi.register_ffi_target(target, library().binding.xla_handler())
    _private.register_transformation(_transform)
    _private.extend_cache_key(_cache_suffix)
    hold.xla_set_has_threads(threading.current_thread() is not threading.main_thread())

    def in_another_thread(executable: Any) -> None:
        keys = _calls.keys_in(executable.get_hlo_text())
        if any(map(library().free.hki_xla_add_worker_key, keys)):
            raise MemoryError
        if keys and not hold.xla_has_threads():
            hold.xla_set_has_threads(True)
            _check_thread_pool()

    _private.watch_threads(in_another_thread)


def _own_state() -> str:
    try:
        from . import _hlo, _self_test  # noqa: F401
    except ImportError as error:
        raise _errors.Unsupported(f"hocket.jax: {error}: run `pip install hocket[jax]`") from None
    if not _is_forced and (failure := _self_test.failure()):
        return _FAILED + failure
    return f"enabled (hocket {hocket.__version__}, {_private.VERSIONS})"


def _all_have_passed(states: list[str]) -> bool:
    """Raises if the processes differ in anything but the result of the self-test."""
    for process, state in enumerate(states):
        if state.startswith(_FAILED):
            _stay_on_gloo(f"the self-test of process {process} {state}. HOCKET_JAX=force skips it")
            return False
    for process, state in enumerate(states):
        if state != states[0]:
            raise _errors.Mismatch(
                f"hocket.jax is {states[0]} in process 0, but {state} in process {process}: "
                "give all processes the same HOCKET_JAX and the same releases"
            )
    return True


def _create_client(create: Callable[[], Any]) -> Any:
    store, process, processes = _private.coordinator()
    if store and _enabled:
        store.key_value_set(f"{_KEYS}{process}", _own_state(), allow_overwrite=True)
    client = create()  # waits for all processes, so their keys are set
    is_needed = _enabled and len(client.devices()) > 1
    if store:
        entries = dict(store.key_value_dir_get(_KEYS))
        states = [entries.get(f"{_KEYS}{process}", "not enabled") for process in range(processes)]
    else:
        states = [_own_state()] if is_needed else []
    if _all_have_passed(states) and is_needed:
        from . import _ranks

        _register()
        if processes > 1 and _private.is_before("0.12.2"):
            # Run ids must agree. There they depend on source lines, which differ with the cache.
            jax.config.update("jax_traceback_in_locations_limit", 0)
        _devices.clear()
        _devices.update(device.id for device in client.devices())
        _ranks.attach(client)
    return client


@functools.cache
def _wrap_factory() -> None:
    _private.wrap_cpu_factory(_create_client)


def _mode() -> str | None:
    return _values.choice("HOCKET_JAX") if _values.getenv("HOCKET_JAX") else "off"


def enable(force: bool) -> None:
    global _enabled, _is_forced
    _is_forced |= force or _mode() == "force"
    if _enabled:
        return
    if not _is_forced and (why := _private.incompatibility()):
        _stay_on_gloo(why)
        return
    if _private.backends_exist():
        raise _errors.Invalid("call hocket.jax.enable() before JAX first uses a device")
    _wrap_factory()
    _enabled = True


def _reject_variable(create: Callable[[], Any]) -> None:
    raise _errors.Invalid(f"HOCKET_JAX={os.environ['HOCKET_JAX']!r} must be on, off or force")


def initialize() -> None:
    """Applies HOCKET_JAX. JAX only logs an exception from here, but raises one of a factory."""
    if _mode() is None:
        _private.wrap_cpu_factory(_reject_variable)
    elif _mode() != "off":
        enable(force=False)
    elif not _private.incompatibility():
        _wrap_factory()  # only to notice processes that have enabled it
