# SPDX-License-Identifier: Apache-2.0
"""Adds hocket to JAX's CPU backend while JAX creates it."""

from __future__ import annotations

import functools
import logging
import os
import zlib
from collections.abc import Callable
from typing import Any

import jax

import hocket

from .. import _errors, _values
from . import _private

_log = logging.getLogger("hocket.jax")
_KEYS = "hocket/plugin/"
_enabled = False
_rank_of_device: dict[int, int] = {}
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
        if is_local or not _rewrite.rewrite(module, _rank_of_device):
            return None
    except Exception as error:  # two blocking libraries in one module could deadlock
        module_counts["gloo"] += 1
        why = error if isinstance(error, _hlo.UnsupportedModule) else f"cannot read it: {error!r}"
        _warn_once(f"{module.name.decode(errors='replace')} stays on Gloo: {why}")
        return None
    module_counts["hocket"] += 1
    return bytes(module.SerializeToString())


def _cache_suffix() -> str:
    return f"-hocket{zlib.crc32(repr((hocket.__version__, _rank_of_device)).encode()):08x}"


@functools.cache
def _register() -> None:
    try:
        from . import _calls, _ranks
    except ImportError as error:
        raise _errors.Unsupported(f"hocket.jax: {error}: run `pip install hocket[jax]`") from None
    jax.ffi.register_ffi_target(_calls.TARGET, jax.ffi.pycapsule(_ranks.handler().hocket_xla_call))
    _private.register_transformation(_transform)
    _private.extend_cache_key(_cache_suffix)


def _check_agreement(store: Any, processes: int) -> None:
    entries = dict(store.key_value_dir_get(_KEYS))
    states = [entries.get(f"{_KEYS}{process}", "not enabled") for process in range(processes)]
    for process, state in enumerate(states):
        if state != states[0]:
            raise _errors.Mismatch(
                f"hocket.jax is {states[0]} in process 0, but {state} in process {process}: "
                "give all processes the same HOCKET_JAX and the same releases"
            )


def _create_client(create: Callable[[], Any]) -> Any:
    store, process, processes = _private.coordinator()
    if store and _enabled:
        state = f"enabled (hocket {hocket.__version__}, {_private.VERSIONS})"
        store.key_value_set(f"{_KEYS}{process}", state, allow_overwrite=True)
    client = create()  # waits for all processes, so their keys are set
    if store:
        _check_agreement(store, processes)
    if _enabled and len(client.devices()) > 1:
        from . import _ranks

        _register()
        _rank_of_device.clear()
        for rank, device in enumerate(sorted(device.id for device in client.devices())):
            _rank_of_device[device] = rank
        _ranks.attach(client, _rank_of_device)
    return client


@functools.cache
def _wrap_factory() -> None:
    _private.wrap_cpu_factory(_create_client)


def _mode() -> str | None:
    return _values.choice("HOCKET_JAX") if os.getenv("HOCKET_JAX", "").strip() else "off"


def enable(force: bool) -> None:
    global _enabled
    if _enabled:
        return
    if not (force or _mode() == "force" or _private.is_tested()):
        _warn_once(
            f"everything stays on Gloo, because {_private.VERSIONS} is untested. Install one of "
            f"{', '.join(_private.TESTED)}, or set HOCKET_JAX=force"
        )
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
    elif _private.is_tested():
        _wrap_factory()  # only to notice processes that have enabled it
