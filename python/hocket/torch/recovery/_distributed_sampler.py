# SPDX-License-Identifier: Apache-2.0
"""Makes each DistributedSampler follow the ranks for evaluation, and refuses it for training.

An evaluation begins and ends within a step. Training keeps a position in the rank's share from step
to step, which means nothing for another number of ranks.

A subclass that computes its share in its constructor cannot follow, so the program must create that
for each evaluation.

hocket sees how the set-up uses a sampler only under hocket run --min-ranks, or with
HOCKET_HEARTBEAT_TIMEOUT or HOCKET_JOIN_DIR. Otherwise, a change of ranks before the sampler's first
evaluation raises Invalid.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from typing import Any

import torch
import torch.distributed as dist
from torch.utils.data import DistributedSampler

from ... import _values
from ..._weak import WeakTable
from .. import _patches
from . import _instances
from ._replica_checks import reject

_dividing = WeakTable()  # the samplers that divide their data by the default group
_drawn = WeakTable()  # those that may have given samples for training outside of a loop
_stale = WeakTable()  # those that could not follow a change
_unobserved = WeakTable()  # those whose only use, if any, came before the wrapper
_is_evaluating: list[Callable[[], bool]] = []  # one for each running loop


def _refuse(what: str) -> None:
    reject(
        f"{what} would skip or repeat samples after a change of ranks: train with "
        "hocket.torch.ElasticBatchSampler and batches(), and iterate for evaluation under "
        "torch.no_grad()"
    )


def check_use(what: str) -> None:
    """Call it when samples are drawn from something that divides them among the ranks."""
    if _is_evaluating and not _is_evaluating[-1]():
        _refuse(what)


def _can_follow(sampler: Any) -> bool:
    """A constructor may have derived anything from the rank, for its own __iter__."""
    kind, base = type(sampler), DistributedSampler
    if kind.__init__ is base.__init__:
        return True
    if (kind.__iter__, kind.__len__) != (base.__iter__, base.__len__):
        return False
    return bool(sampler.total_size == sampler.num_samples * sampler.num_replicas)


def _refuse_subclass(sampler: Any) -> None:
    reject(
        f"{type(sampler).__name__} computes its own share, so it cannot follow a change of ranks: "
        "train with hocket.torch.ElasticBatchSampler, and create it anew for each evaluation"
    )


def _add(sampler: Any) -> None:
    if dist.is_initialized() and vars(sampler).get("num_replicas") == dist.get_world_size():
        _dividing.add(sampler)


def _note_draw(sampler: Any) -> None:
    if sampler in _dividing or vars(sampler).get("num_replicas", 1) != 1:
        check_use(f"a {type(sampler).__name__}")
    _unobserved.discard(sampler)
    if sampler in _stale:
        _refuse_subclass(sampler)
    if not _is_evaluating and torch.is_grad_enabled():
        _drawn.add(sampler)


def _watching_rank(original: Callable[..., Any], method: str) -> Callable[..., Any]:
    def access(sampler: Any, name: str, *value: Any) -> Any:
        if name == "rank" and method == "__setattr__":
            _add(sampler)
        elif name == "rank" and _patches.locals_of("sampler", 4):
            _note_draw(sampler)
        return original(sampler, name, *value)

    return access


@functools.cache
def _install() -> None:
    _patches.apply("sampler_rank", _watching_rank)


def watch_set_up() -> None:
    """A set-up may draw the samples that the loop trains on. Other jobs get no wrapper."""
    if any(map(_values.getenv, ("HOCKET_HEARTBEAT_TIMEOUT", "HOCKET_JOIN_DIR"))):
        _install()


@contextlib.contextmanager
def watching(is_evaluating: Callable[[], bool], known: object) -> Iterator[None]:
    for sampler in _instances.find(lambda kind: issubclass(kind, DistributedSampler), known):
        if sampler not in _dividing:
            _unobserved.add(sampler)
        _add(sampler)
    _install()
    for sampler in _dividing:
        if sampler in _drawn:
            _refuse(f"a {type(sampler).__name__} that the set-up has iterated over")
        if not _can_follow(sampler):
            _refuse_subclass(sampler)
    _is_evaluating.append(is_evaluating)
    try:
        yield
    finally:
        _is_evaluating.remove(is_evaluating)


def follow_default_group() -> None:
    for s in _dividing:
        if s in _unobserved:
            reject(
                f"the set-up may have drawn training samples from a {type(s).__name__}: train with "
                "hocket.torch.ElasticBatchSampler. If it only serves evaluation, start the job "
                "with `hocket run --min-ranks`, or set HOCKET_HEARTBEAT_TIMEOUT"
            )
        if _can_follow(s):
            epoch = s.epoch
            DistributedSampler.__init__(s, s.dataset, None, None, s.shuffle, s.seed, s.drop_last)
            s.epoch = epoch
        else:
            _stale.add(s)
