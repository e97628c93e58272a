# SPDX-License-Identifier: Apache-2.0
"""A communication hook for DistributedDataParallel: gradients travel between hosts in a wire
format, and what rounding loses is added to the gradients of the next step.

Each bucket is two operations that start together: one has the gradients of large parameters,
encoded, the other has those of small ones, exactly. Gradients are divided before they are added up,
not after. So what was lost is in the same unit on every rank and in every part of a bucket, and
stays right when DDP puts the parameters into other buckets, as it does after its first step.

A residual is valid only if the result of its reduction is applied. So all residuals are cleared
after a step with a non-finite gradient, and that of a parameter which no rank has used is restored.
"""

# Without `from __future__ import annotations`: DDP compares the types of a hook with its own.

import math
import warnings
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._state_version import check_version
from ..._values import wire_name
from . import _memory
from .._errors import Invalid
from ..backend._group import Part
from ._saved_group import resolve_group, save_group
from ._sibling_groups import RANK_ORDER, UNLIKE, are_placed_differently, has_siblings
from ._usage import Usage
from ._wire_state_dict import WireStateDict, rank_key, residuals

VERSION = 2  # of state_dict() and of pickles
OTHER = (
    "the state is that of another model, or of other buckets: use the same bucket_cap_mb and "
    "find_unused_parameters as before, or start with a new WireState"
)
SMALL = 1024  # elements of a parameter that travels exactly
# Types of gradients that formats shorten, but for these.
SHORTENED = {torch.float32: (), torch.float16: ("f16", "bf16"), torch.bfloat16: ("f16", "bf16")}


def is_small(parameter: Tensor) -> bool:
    return parameter.dim() < 2 or parameter.numel() < SMALL


def shortens(wire: str, dtype: torch.dtype) -> bool:
    return wire not in SHORTENED.get(dtype, (wire,))


def _nothing(dtype: torch.dtype) -> Tensor:
    return torch.empty(0, dtype=dtype, device="cpu")


def _sizes(buckets: list[list[Tensor]]) -> list[list[int]]:
    return [[t.numel() for t in bucket] for bucket in buckets]


def _is_finite(t: Tensor) -> bool:
    values = t._values() if t.is_sparse else t
    # The sum is much faster than isfinite, but it may overflow.
    return math.isfinite(abs(values.sum().item())) or bool(values.isfinite().all())


class _Bucket:
    """A bucket of DDP, as long as it has the same parameters."""

    def __init__(self, parameters: list[Tensor]) -> None:
        self.parameters = parameters
        self.large: list[tuple[Tensor, slice]] = []
        at, small = 0, []
        for p in parameters:
            if is_small(p):
                small.append(torch.arange(at, at + p.numel(), device="cpu"))
            else:
                self.large.append((p, slice(at, at + p.numel())))
            at += p.numel()
        self.count = at
        self.small = (torch.cat(small) if small else _nothing(torch.int64)).to(parameters[0].device)
        self.residual = _nothing(torch.float32)  # or as many as elements, beside the gradients

    def has(self, parameters: list[Tensor]) -> bool:
        return len(parameters) == len(self.parameters) and all(
            p is q for p, q in zip(parameters, self.parameters)
        )


class WireState:
    """What ``wire_hook`` knows of one model. Create one for each DistributedDataParallel:

        state = hocket.torch.WireState(wire="int8")
        model.register_comm_hook(state, hocket.torch.wire_hook)

    ``wire``: "fp8", "int8", "int4", "onebit", "bf16", "f16", "auto" or "off". ``feedback``: keep
    what rounding loses for the next step, in 4 bytes for each parameter; "int4" and "onebit" need
    it. ``group``: the model's process group, if it is not the default one. ``optimizer``: warns if
    feedback does not suit it. Feedback is made for SGD, with momentum or without.
    """

    def __init__(
        self, wire: str, *, feedback: bool = True, group: Any = None, optimizer: Any = None
    ) -> None:
        self.wire, self.feedback, self.group = wire, feedback, group
        self._unbind()
        if feedback and any("betas" in g for g in getattr(optimizer, "param_groups", ())):
            warnings.warn(
                f"WireState: {type(optimizer).__name__} divides by the size of earlier gradients, "
                "which feedback distorts: use SGD, or bf16 or fp8 with feedback=False",
                stacklevel=2,
            )

    def _unbind(self) -> None:
        """Sets all attributes that refer to a model to their initial values."""
        self._buckets: dict[int, _Bucket] = {}
        self._lost: dict[Tensor, Tensor] = {}  # by parameter: views of the buckets' residuals
        # The buckets in which DDP first showed the parameters. They are the same in a program that
        # starts again with the same settings. Parameters have no names here, so a checkpoint knows
        # them by their places in these buckets.
        self._first: list[list[Tensor]] = []
        self._loaded: list[list[Tensor]] = []  # what was lost, for buckets not shown yet
        self._usage: dict[Tensor, Usage] = {}
        self._last_index = -1
        self._overflow = False  # a result of the latest step was not finite

    def reset(self) -> None:
        """Clears the residuals. Call it between steps if you discard finite gradients."""
        for residual in self._lost.values():
            residual.zero_()
        self._loaded = []
        self._overflow = False

    def state_dict(self) -> dict[str, Any]:
        """For a checkpoint: what this rank's rounding has lost. Each rank saves its own."""
        if self._overflow:
            self.reset()
        first = [[self._lost[p] for p in bucket] for bucket in self._first]
        lost = tuple([t.to("cpu", copy=True) for t in bucket] for bucket in first + self._loaded)
        return WireStateDict({"version": VERSION, "lost": lost, rank_key(): lost})

    def __getstate__(self) -> dict[str, Any]:
        unbound = object.__new__(WireState)
        unbound._unbind()
        state = {name: value for name, value in vars(self).items() if name not in vars(unbound)}
        lost = self.state_dict()["lost"]
        return {**state, "group": save_group(self.group), "version": VERSION, "lost": lost}

    def __setstate__(self, state: dict[str, Any]) -> None:
        check_version("WireState", state, VERSION)
        state = dict(state)
        if state.pop("version", 1) == 1:
            first = [[state["_lost"][p] for p in bucket] for bucket in state["_first"]]
            lost = first + state["_loaded"]
        else:
            lost = state.pop("lost")
        vars(self).update(state)
        self._unbind()
        self._loaded = [list(bucket) for bucket in lost]

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        """Goes on from a ``state_dict`` of this rank. If it is that of another model, or of other
        buckets, this raises Invalid, or the first backward does.
        """
        check_version("WireState.load_state_dict", saved, VERSION)
        if "lost" not in saved:
            raise Invalid(
                "WireState.load_state_dict: the key 'lost' is missing: pass the result of "
                "WireState.state_dict()"
            )
        lost = residuals(saved)
        is_foreign = rank_key() not in saved and any(key.startswith("rank") for key in saved)
        if is_foreign and any(t.any() for bucket in lost for t in bucket):
            raise Invalid(
                f"WireState.load_state_dict: rank {dist.get_rank()} got the residuals of another "
                "rank: save and load one state for each rank, or start with a new WireState"
            )
        known = lost[: len(self._first)]
        if lost and _sizes(known) != _sizes(self._first):  # one from before the first step is empty
            raise Invalid(f"WireState.load_state_dict: {OTHER}")
        self.reset()
        self._loaded = [[t.clone() for t in bucket] for bucket in lost[len(known) :]]
        for bucket, pieces in zip(self._first, known):
            for p, piece in zip(bucket, pieces):
                self._lost[p].copy_(piece)

    def _bucket(self, index: int, parameters: list[Tensor]) -> _Bucket:
        """The bucket of that number. If DDP has changed it, what was lost moves along."""
        bucket = self._buckets.get(index)
        if bucket is None or not bucket.has(parameters):
            bucket = _Bucket(parameters)
            if self.feedback:
                self._meet([p for p in parameters if p not in self._lost])
                bucket.residual = bucket.small.new_zeros(bucket.count, dtype=torch.float32)
                pieces = bucket.residual.split([p.numel() for p in parameters])
                for p, piece in zip(parameters, pieces):
                    if p in self._lost:
                        piece.copy_(self._lost[p])
                    self._lost[p] = piece
                self._usage.update({p: Usage(p) for p, _ in bucket.large if p not in self._usage})
            self._buckets[index] = bucket
        return bucket

    def _meet(self, new: list[Tensor]) -> None:
        """DDP shows these parameters for the first time."""
        if not new:
            return
        if self._loaded:
            if _sizes(self._loaded[:1]) != _sizes([new]):
                raise Invalid(f"wire_hook: {OTHER}")
            self._lost.update(zip(new, self._loaded.pop(0)))
        self._first.append(new)


def wire_hook(state: WireState, bucket: dist.GradBucket) -> torch.futures.Future[torch.Tensor]:
    """For ``DistributedDataParallel.register_comm_hook``: see WireState."""
    state.group = resolve_group(state.group, "WireState")
    group = _memory.of(state.group, "hocket.torch.wire_hook")
    # DDP reduces buckets in order. At the start of a step no reduction is writing a residual.
    if bucket.index() <= state._last_index and state._overflow:
        state.reset()
    state._last_index = bucket.index()
    buffer = bucket.buffer()
    name = wire_name(state.wire)
    if buffer.is_sparse or not shortens(name, buffer.dtype):
        work, put_back = group.allreduce([buffer.div_(group.size())]), None
    else:
        known = state._bucket(bucket.index(), bucket.parameters())
        work, put_back = _reduce(group, state, known, buffer)

    def result(done: Any) -> Tensor:
        reduced = done.value()[0]
        if put_back is not None:
            put_back()
        if state.feedback and not _is_finite(reduced):
            state._overflow = True
        return reduced

    return work.get_future().then(result)


def _large_parts(group: Any, wire: str, bucket: _Bucket, buffer: Tensor) -> list[Part]:
    if not has_siblings(group) or len(buffer) != bucket.count:  # or it has complex parameters
        return [Part(buffer, buffer, wire, residual=bucket.residual)]
    if are_placed_differently(group):
        warnings.warn(f"wire_hook does not compress the gradients, because {UNLIKE}", stacklevel=1)
        return [Part(buffer, buffer, algorithm=RANK_ORDER)]
    # A replica may be at another offset in a sibling's bucket.
    return [Part(buffer[p], buffer[p], wire, residual=bucket.residual[p]) for _, p in bucket.large]


def _reduce(
    group: Any, state: WireState, bucket: _Bucket, buffer: Tensor
) -> tuple[Any, Callable[[], None]]:
    """Averages the buffer over all ranks, in place. Returns the Work, and what to call after it."""
    small = bucket.small
    tracked = bucket.large if state.feedback else []
    used = [state._usage[p].take(buffer[part]) for p, part in tracked]
    backups = [
        (len(small) + i, part, buffer[part].clone(), bucket.residual[part].clone())
        for i, (_, part) in enumerate(tracked)
        if not used[i]
    ]
    buffer.div_(group.size())
    # The uncompressed reduction also counts the ranks that have used each large parameter.
    flags = torch.tensor(used, dtype=buffer.dtype, device="cpu")
    flags = flags.to(buffer.device, non_blocking=True)
    exact = torch.cat([buffer.index_select(0, small), flags])
    parts = []

    def put_back() -> None:
        buffer.index_copy_(0, small, exact[: len(small)])
        for flag, part, gradient, residual in backups:
            if not exact[flag]:
                buffer[part], bucket.residual[part] = gradient, residual
        if state.feedback:
            bucket.residual.index_fill_(0, bucket.small, 0)  # onebit gives the zeros a value
        if not buffer.is_cpu:
            # `exact` and the backups return to the allocator of backward's stream, not this one's.
            torch.accelerator.current_stream(buffer.device).synchronize()

    if len(small) < bucket.count:
        if group._buckets is not None and buffer.is_cpu:
            group._buckets.see(buffer)
        buffer.index_fill_(0, small, 0)
        parts += _large_parts(group, state.wire, bucket, buffer)
    if len(exact):
        parts.append(Part(exact, exact, algorithm=RANK_ORDER if has_siblings(group) else None))
    return group._reduce_parts(parts, buffer, buffer, dist.AllreduceOptions()), put_back
