# SPDX-License-Identifier: Apache-2.0
"""Chooses the native or the Python backend, the same one on all ranks of a group.

The bootstrap carries each rank's facts as flags, so the usual start needs no collective. A build
follows the bootstrap. So it counts toward no timeout, and a rank that dies during one is reported.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from typing import NamedTuple

from ... import _values
from ..._errors import escaped
from ..._handle import Handle
from .._errors import Invalid, Unsupported
from ..base import _startup, _tree
from ..base._messages import NO_TIMEOUT
from . import _build

VARIABLE = "HOCKET_TORCH_BACKEND"
_CHOICES = ("auto", "native", "python")
_FACTS = (*_CHOICES, "unbuilt", "unavailable", "optimizes")
_failure = ""  # why this process has no native backend; it does not try twice
_warned = False


class Facts(NamedTuple):
    """What a rank knows before the bootstrap."""

    flags: int  # one bit for each of _FACTS
    earlier: _build.BuildResults


def requested() -> str:
    """Returns this process's choice. Raises Invalid for an unknown one."""
    choice = _values.choice(VARIABLE)
    if choice is None:
        raise Invalid(f"{VARIABLE}={os.environ[VARIABLE]}: use {', '.join(_CHOICES)}, or unset it")
    return choice


def _state(build: Callable[[], object] = lambda: None) -> str:
    global _failure
    if _failure:
        return "unavailable"
    try:
        if _build.load_cached() or build():
            return "ready"
        _build.check_prerequisites()
        return "unbuilt"
    except _build.BuildError as error:
        _failure = escaped(_build.explain(error))
        return "unavailable"


def _warn_once(text: str) -> None:
    global _warned
    if not _warned:
        logging.getLogger("hocket").warning("hocket: %s", escaped(text))
    _warned = True


def why_no_extension() -> str:
    """Builds the extension if necessary, and returns "" if it is loaded."""
    _state(lambda: _build.build(in_job=True))
    return _failure


def build_alone() -> None:
    """Builds the extension for a process without peers, or says why it cannot."""
    if requested() != "python" and not _build.why_too_old():
        if _state(lambda: _build.build(in_job=True)) == "unavailable" and not _warned:
            logging.getLogger("hocket").warning("hocket: there is no C++ extension: %s", _failure)


def own_facts(optimizes: bool) -> Facts:
    """Loads the extension if it is cached. Raises Invalid for an unknown choice."""
    choice = requested()
    state = "" if choice == "python" else _state()
    holding = choice, state, "optimizes" if optimizes else ""
    flags = sum(1 << bit for bit, fact in enumerate(_FACTS) if fact in holding)
    # Read before any rank can build, so that a straggler does not repeat a build that failed.
    return Facts(flags, _build.build_results() if state == "unbuilt" else {})


def select(handle: Handle, job: str, own: Facts) -> tuple[bool, bool]:
    """Collective, after a bootstrap with ``own.flags``. Builds the native backend if all ranks want
    it and can.

    Returns whether the ranks use it, and whether any optimizes. Raises on all ranks if it is
    required but unavailable, or if ranks require different backends.
    """
    flags_of = handle.lib.hold.flags_of
    lowest = {flags_of(handle.at, rank): rank for rank in reversed(range(handle.ranks))}
    first = {
        fact: min(ranks)
        for bit, fact in enumerate(_FACTS)
        if (ranks := [rank for flags, rank in lowest.items() if flags >> bit & 1])
    }
    return _use_native(handle, job, first, own.earlier), "optimizes" in first


def _use_native(
    handle: Handle, job: str, first: dict[str, int], earlier: _build.BuildResults
) -> bool:
    if "native" in first and "python" in first:
        raise Invalid(
            f"rank {handle.rank}: {VARIABLE} is native on rank {first['native']} and python on "
            f"rank {first['python']}: give all ranks the same value"
        )
    if "python" in first:
        if handle.rank == first.get("auto"):
            _warn_once(
                f"all ranks use the Python backend, because rank {first['python']} has "
                f"{VARIABLE}=python"
            )
        return False
    if "unbuilt" in first and "unavailable" not in first:
        _startup.begin("the first-use build of the PyTorch backend")
        with _startup.ending():
            state = _state(lambda: _build.build(in_job=True, earlier=earlier, job=job))
        first.update(_tree.first_ranks(handle, {"unavailable": state == "unavailable"}, NO_TIMEOUT))
    if "unavailable" not in first:
        return True
    rank = first["unavailable"]
    if "native" in first:
        cause = f"this rank: {_failure}" if _failure else f"rank {rank}, whose error says why"
        raise Unsupported(
            f"rank {handle.rank}: {VARIABLE}=native, but it is unavailable on {cause}"
        )
    if handle.rank == rank:
        _warn_once(
            f"all ranks use the slower Python backend, because rank {rank} has no native one: "
            f"{_failure}. {VARIABLE}=python turns this warning off"
        )
    return False
