# SPDX-License-Identifier: Apache-2.0
"""Selects the optimizations, installs them when a job begins, and reports them."""

from __future__ import annotations

import ctypes
import functools
import os
import re
import resource
from collections.abc import Callable
from typing import Any

import torch.distributed as dist

from ... import _values
from .. import _patches
from .._errors import Invalid
from ..backend._group import backend_of
from ..extension import _build, _selection
from ..extension._build_lock import report
from . import _fused_adam, _zero_copy

VARIABLE = "HOCKET_OPTIMIZE"
_MALLOC_SYMBOLS = {"tcmalloc": "tc_malloc", "jemalloc": "mallctl", "mimalloc": "mi_malloc"}

installed: set[str] = set()
_requested: set[str] = set()
_last_report = ""


def _why_no_extension() -> str | None:
    """Never builds it, since the other ranks would not wait for that."""
    if too_old := _build.why_too_old():
        return too_old
    if _selection.requested() == "python":
        return f"{_selection.VARIABLE}=python turns off the C++ extension"
    if not _build.load_cached():
        return "the C++ extension is missing: run `python -m hocket.torch build`"
    return None


def why_no_allocator() -> str | None:
    # Two caches could not use each other's free memory.
    for name, symbol in _MALLOC_SYMBOLS.items():
        if hasattr(ctypes.CDLL(None), symbol):
            return f"{name} is preloaded, and manages the memory instead"
    return _why_no_extension()


def _extension() -> Any:
    return _build.loaded()


def _install_allocator(_backend: Any) -> str | None:
    return why_no_allocator() or (
        None if _extension().install_allocator() else "the program has its own CPU allocator"
    )


def _install_zero_copy(backend: Any) -> str | None:
    if backend is None:
        return _build.why_too_old() or "the backend is not hocket: set HOCKET_REPLACE=gloo"
    if not backend.is_native:
        return _why_no_extension() or "another rank lacks the C++ extension"
    for flag, limit in ("-v", resource.RLIMIT_AS), ("-f", resource.RLIMIT_FSIZE):
        if resource.getrlimit(limit)[0] != resource.RLIM_INFINITY:
            return f"`ulimit {flag}` limits the shared memory, which later groups may need"
    _zero_copy.install(_extension())
    return None


# Each takes hocket's backend, if there is one. It returns why it is not available, or None.
_ITEMS: dict[str, Callable[[Any], str | None]] = {
    "allocator": _install_allocator,
    "fused-adam": lambda _backend: _fused_adam.install(),
    "zero-copy": _install_zero_copy,
}


def _parse(text: str, origin: str) -> set[str]:
    if (is_on := _values.switch(text)) is not None:
        return set(_ITEMS if is_on else ())
    names = {_values.name_among(word, _ITEMS) for word in re.findall(r"[^,;\s'\"]+", text)}
    if unknown := sorted(names - set(_ITEMS)):
        raise Invalid(
            f"{origin}: there is no optimization {unknown[0]!r}: use 1, 0, or a list of "
            f"{', '.join(_ITEMS)}"
        )
    return names


def _install(backend: Any) -> str:
    """Returns the report."""
    reasons = ""
    for name, install in _ITEMS.items():
        if name in _requested - installed:
            if reason := install(backend):
                reasons += f"; {name} is not available, because {reason}"
            else:
                installed.add(name)
    return f"optimizations on: {', '.join(sorted(installed)) or 'none'}{reasons}"


def start(backend: Any, rank: int) -> None:
    """Call it with the first group of a job."""
    global _last_report
    if text := os.environ.get(VARIABLE):
        _requested.update(_parse(text, f"rank {rank}: {VARIABLE}={text}"))
    if _requested and (line := _install(backend)) != _last_report:
        _last_report = line
        # A respawned process is rank 0 until it has joined.
        if rank == 0 and not any(map(_values.is_on, ("HOCKET_QUIET", "HOCKET_JOIN"))):
            report(line)


def _with_start(original: Callable[[Any], None], _name: str) -> Callable[[Any], None]:
    def _update_default_pg(group: Any) -> None:
        if group is not None:
            start(backend_of(group), group.rank())
        elif "allocator" in installed:
            _extension().release_cached_memory()
        original(group)  # last, or modules that start() imports would keep it as a default argument

    return _update_default_pg


@functools.cache
def _watch_default_group() -> None:
    _patches.apply("default_group", _with_start)


def optimize_by_variable() -> None:
    """Launchers import torch too, so nothing else happens before a group exists."""
    if (text := os.environ.get(VARIABLE)) and _values.switch(text) is not False:
        _watch_default_group()


def optimize(*names: str | list[str]) -> None:
    """Speeds up training steps on CPUs, as HOCKET_OPTIMIZE=1 does.

    ``names`` selects among "allocator", "fused-adam" and "zero-copy"; the default is all. Every
    rank calls it, before or after init_process_group. It lasts until the process ends. Raises
    Invalid for an unknown name. See docs/guides/cpu-training.md.
    """
    words = [
        w for name in names for w in (name if isinstance(name, (list, tuple, set)) else [name])
    ]
    rank = f"rank {dist.get_rank()}: " if dist.is_initialized() else ""
    _requested.update(_parse(",".join(map(str, words)), f"{rank}optimize") if names else _ITEMS)
    _watch_default_group()
    if dist.is_initialized():
        start(backend_of(dist.group.WORLD), dist.get_rank())
    else:
        _install(None)
