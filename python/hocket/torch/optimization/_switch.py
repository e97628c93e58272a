# SPDX-License-Identifier: Apache-2.0
"""Selects the optimizations, installs them when a job or its training begins, and reports them."""

from __future__ import annotations

import ctypes
import functools
import logging
import multiprocessing
import os
import re
import resource
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch.optim.optimizer import register_optimizer_step_pre_hook

from ... import _optimize_notice, _values
from ..._handle import Handle, _handles
from .. import _patches
from .._errors import Invalid
from ..backend._group import backend_of
from ..extension import _build, _selection
from ..extension._build_lock import report
from . import _agreement, _fused_adam, _overlap, _zero_copy

VARIABLE = "HOCKET_OPTIMIZE"
_MALLOC_SYMBOLS = {"tcmalloc": "tc_malloc", "jemalloc": "mallctl", "mimalloc": "mi_malloc"}

installed: set[str] = set()
_requested: set[str] = set()
_last_report = ""
_started_pid = 0  # a forked child starts anew
_comparison = _agreement.StoreComparison()


def _why_no_extension() -> str | None:
    """Never builds it, since the other ranks would not wait for that."""
    if too_old := _build.why_too_old():
        return too_old
    if _selection.requested() == "python":
        return f"{_selection.VARIABLE}=python turns off the C++ extension"
    if not _build.load_cached():
        return "the C++ extension is missing: run `python -m hocket.torch build`"
    return None


def _why_other_malloc() -> str | None:
    # Two caches could not use each other's free memory.
    for name, symbol in _MALLOC_SYMBOLS.items():
        if hasattr(ctypes.CDLL(None), symbol):
            return f"{name} is preloaded, and manages the memory instead"
    return None


def why_no_allocator() -> str | None:
    return _why_other_malloc() or _why_no_extension()


def _install_allocator(_backend: str) -> str | None:
    return why_no_allocator() or (
        None if _build.loaded().install_allocator() else "the program has its own CPU allocator"
    )


def _why_no_backend(backend: str) -> str | None:
    if backend == "other":
        return _build.why_too_old() or "the backend is not hocket: set HOCKET_REPLACE=gloo"
    return "there is no process group" if backend == "none" else None


def _install_zero_copy(backend: str) -> str | None:
    if reason := _why_no_backend(backend):
        return reason
    if backend == "python":
        return _why_no_extension() or "another rank lacks the C++ extension"
    for flag, limit in ("-v", resource.RLIMIT_AS), ("-f", resource.RLIMIT_FSIZE):
        if resource.getrlimit(limit)[0] != resource.RLIM_INFINITY:
            return f"`ulimit {flag}` limits the shared memory, which later groups may need"
    if not (missing := _patches.why_missing(_zero_copy.NEEDS)):
        _zero_copy.install(_build.loaded())
    return missing


# Each takes the backend: native, python, other or none. It returns why it is not available.
_ITEMS: dict[str, Callable[[str], str | None]] = {
    "allocator": _install_allocator,
    "fused-adam": lambda _backend: _fused_adam.install(),
    "zero-copy": _install_zero_copy,
    "overlap": lambda backend: _why_no_backend(backend) or _overlap.install(_finish_comparison),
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


def is_requested() -> bool:
    text = _values.getenv(VARIABLE)
    return bool(_requested or (text and _values.switch(text) is not False))


def _read_variable(rank: int) -> None:
    _optimize_notice.cancel()
    if text := _values.getenv(VARIABLE):
        _requested.update(_parse(text, f"rank {rank}: {VARIABLE}={text}"))


def _active() -> set[str]:
    return installed if _fused_adam.is_allowed else installed - {"fused-adam"}


def is_adam_fused() -> bool:
    return "fused-adam" in _active()


def _install(backend: str) -> str:
    """Returns the report."""
    reasons = ""
    if "allocator" in installed:
        _build.loaded().install_allocator()  # a forked child that trains is no mere worker
    for name, install in _ITEMS.items():
        if name in _requested - installed:
            if reason := install(backend):
                reasons += f"; {name} is not available, because {reason}"
            else:
                installed.add(name)
    if installed - _active():
        reasons += "; fused-adam is not available, because another rank lacks it"
    names = ", ".join(name for name in _ITEMS if name in _active())
    return f"optimizations on: {names or 'none'}{reasons}"


def _start(backend: str, rank: int) -> None:
    global _last_report, _started_pid
    _started_pid = os.getpid()
    _read_variable(rank)
    if _requested and (line := _install(backend)) != _last_report:
        _last_report = line
        if rank == 0 and not _values.is_on("HOCKET_QUIET"):
            report(line)


def start(backend: Any, rank: int) -> None:
    """Call it with the first group of a job. ``backend`` is None if that is not hocket's."""
    _start("other" if backend is None else "native" if backend.is_native else "python", rank)


def _follow(agrees: dict[str, bool], handle: Handle | None) -> None:
    _fused_adam.is_allowed = agrees.get("fused-adam", _fused_adam.is_allowed)
    if handle is not None and agrees.get("overlap") and "overlap" in installed:
        _overlap.agreed.add(handle)


def _finish_comparison() -> None:
    if agrees := _comparison.finish():
        _follow(agrees, getattr(backend_of(dist.group.WORLD), "_handle", None))


def install_together(handle: Handle, is_native: bool, is_default: bool, seconds: float) -> None:
    """Collective, on a new communicator of which any rank wants an optimization."""
    _read_variable(handle.rank)
    _install("native" if is_native else "python")
    has_other_peers = not is_default and (
        (dist.is_initialized() and dist.get_world_size() > 1)
        or any(other.at and other.ranks > 1 for other in list(_handles) if other is not handle)
    )
    own = _active() if has_other_peers else installed
    _follow(_agreement.compare(handle, _ITEMS, own, has_other_peers, seconds), handle)


def follow_job(is_fused: bool) -> None:
    """Makes a respawned rank round as the job that it has joined."""
    if is_fused == is_adam_fused():
        return
    _fused_adam.is_allowed = is_fused
    if "fused-adam" not in installed and not _fused_adam.install():
        installed.add("fused-adam")
    logging.getLogger("hocket").warning(
        f"hocket: rank {dist.get_rank()} has joined a job {'with' if is_fused else 'without'} "
        f"fused-adam, and {'follows' if is_fused == is_adam_fused() else 'cannot follow'} it. "
        f"Give all ranks the same {VARIABLE}"
    )


def _with_start(original: Callable[[Any], None], _name: str) -> Callable[[Any], None]:
    def _update_default_pg(group: Any) -> None:
        _comparison.cancel()
        if group is not None:
            start(backend_of(group), group.rank())
        elif "allocator" in installed:
            _build.loaded().release_cached_memory()
        original(group)  # now, or modules that start() imports would keep it as a default argument
        if group is not None and backend_of(group) is None:
            _comparison.publish(installed)

    return _update_default_pg


def _start_at_first_step() -> None:
    if dist.is_initialized():
        return start(backend_of(dist.group.WORLD), dist.get_rank())
    rank, ranks = (os.environ.get(name, "") for name in ("RANK", "WORLD_SIZE"))
    _read_variable(number := int(rank) if rank.isdecimal() else 0)
    is_alone = ranks in ("", "1") and not multiprocessing.parent_process()
    if is_alone and "allocator" in _requested and not _why_other_malloc():
        _selection.build_alone()
    _start("none", number)


def _before_step(*_: object) -> None:
    global _started_pid
    if torch.compiler.is_compiling():
        return
    if _started_pid != os.getpid() and not torch.utils.data.get_worker_info():
        _started_pid = os.getpid()
        try:
            _start_at_first_step()
        except Invalid as error:  # only init_process_group and optimize raise it
            report(str(error))
    _finish_comparison()


@functools.cache
def _add_hooks() -> None:
    _patches.apply("default_group", _with_start)
    register_optimizer_step_pre_hook(_before_step)


def optimize_by_variable() -> None:
    """Launchers and workers import torch too, so nothing else happens before a group or a step."""
    if is_requested():
        _add_hooks()


def optimize(*names: str | list[str]) -> None:
    """Speeds up training steps on CPUs, as HOCKET_OPTIMIZE=1 does.

    ``names`` selects among "allocator", "fused-adam", "zero-copy" and "overlap"; the default is
    all. Every rank calls it, before or after init_process_group. It lasts until the process ends.
    Raises Invalid for an unknown name. See docs/guides/cpu-training.md.
    """
    words = [
        w for name in names for w in (name if isinstance(name, (list, tuple, set)) else [name])
    ]
    rank = f"rank {dist.get_rank()}: " if dist.is_initialized() else ""
    _requested.update(_parse(",".join(map(str, words)), f"{rank}optimize") if names else _ITEMS)
    _optimize_notice.cancel()
    _add_hooks()
    if dist.is_initialized():
        compared = set(_active())  # the others have these too, even if they do not call this
        start(backend_of(dist.group.WORLD), dist.get_rank())
        _comparison.publish(installed, compared)
    else:
        _install("none")
