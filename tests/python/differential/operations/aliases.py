# SPDX-License-Identifier: Apache-2.0
"""Coalesced calls whose tensors share memory with each other, or with a pending operation."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch.distributed.distributed_c10d import AllgatherOptions

from differential import tensors
from differential.call import Call, Shape
from differential.registry import operation

LARGE_ROWS_BYTES = 20 << 10  # too large to be packed on one host
SEND_TAGS = 2000  # no other step's receive matches these
Tensors = list[torch.Tensor]


class Views:
    """Places the tensors of a step in one allocation, and in each rank differently."""

    def __init__(self, c: Call) -> None:
        self.call = c
        row_bytes = math.prod(c.shape[1:]) * c.dtype.itemsize
        large = (LARGE_ROWS_BYTES // row_bytes + 1 if all(c.shape) else 0, *c.shape[1:])
        choices = [c.rows(1), c.rows(1), (min(1, c.rows(1)[0]), *c.shape[1:]), large]
        self.shapes: list[Shape] = c.shared_rng.choices(choices, k=c.shared_rng.randint(2, 3))
        largest = max(math.prod(max(1, n) for n in shape) for shape in self.shapes)
        self.base = tensors.to_memory(c.content((4 * c.size * largest,)))
        self.constant = c.content((c.size * largest,))  # never written
        self.taken: Tensors = []
        c.buffers.append(tensors.Buffer(self.base, self.base))
        c.written.append(self.base)
        c.observed["shared memory"] = self.base

    def take(self, shape: Shape, written: bool) -> torch.Tensor:
        rng = self.call.local_rng
        if not written and rng.randrange(4) == 0:
            return self.constant[: math.prod(shape)].view(shape)
        layout = rng.choice(("contiguous", *self.call.step.layouts))
        if written and layout == "expanded":
            layout = "contiguous"
        strides = tensors.strides_of(shape, layout)
        if tensors.extent(shape, strides) > len(self.base):
            strides = tensors.strides_of(shape, "sliced")
        room = len(self.base) - tensors.extent(shape, strides)
        offsets = [0, room, rng.randint(0, room)]
        if self.taken:  # identical, interleaved or adjacent
            other = rng.choice(self.taken)
            offset = (other.data_ptr() - self.base.data_ptr()) // self.base.element_size()
            offsets += [max(0, min(room, offset + n)) for n in (0, 0, 1, other.numel())]
        base, offset = self.base, rng.choice(offsets)
        if rng.randrange(3) == 0:  # another storage
            base = torch.from_numpy(base.view(torch.uint8).numpy()).view(base.dtype)
        self.taken.append(base.as_strided(shape, strides, offset))
        return self.taken[-1]

    def shares(self, written: bool) -> Tensors:
        return [self.take(shape, written) for shape in self.shapes]

    def wholes(self, written: bool) -> Tensors:
        return [self.take((self.call.size * s[0], *s[1:]), written) for s in self.shapes]


def _all_reduce(c: Call, views: Views) -> Any:
    options = c.options(dist.AllreduceCoalescedOptions, reduceOp=c.op)
    return c.group.allreduce_coalesced(views.shares(True), options)


def _all_gather(c: Call, views: Views) -> Any:
    outputs = [views.shares(True) for _ in range(c.size)]
    return c.group.allgather_coalesced(outputs, views.shares(False), c.options(AllgatherOptions))


def _all_gather_single(c: Call, views: Views) -> Any:
    arguments = views.wholes(True), views.shares(False), c.options(AllgatherOptions)
    return c.group.allgather_into_tensor_coalesced(*arguments)


def _reduce_scatter(c: Call, views: Views) -> Any:
    outputs, inputs = views.shares(True), views.wholes(False)
    if c.reference:  # Gloo ignores the strides of its copies
        inputs = [tensor.contiguous() for tensor in inputs]
    options = c.options(dist.ReduceScatterOptions, reduceOp=c.op)
    return c.group.reduce_scatter_tensor_coalesced(outputs, inputs, options)


def _neighbor(c: Call, views: Views) -> Any:
    """Starts an operation that only moves data, so that later sums stay exact."""
    kind, shape = c.shared_rng.randrange(3), c.shared_rng.choice(views.shapes)
    if kind == 0 and not c.dtype.is_complex:
        return _all_gather_single(c, views)
    if kind == 1 and not c.dtype.is_complex:
        outputs = [views.take(shape, True) for _ in range(c.size)]
        return c.group.allgather([outputs], [views.take(shape, False)], c.options(AllgatherOptions))
    tensor = views.take(shape, True)
    given = tensor.contiguous() if c.reference else tensor
    work = c.group.broadcast([given], c.options(dist.BroadcastOptions, rootRank=c.root))
    if c.reference:
        work.wait()
        tensor.copy_(given)
    return work


def _pending(c: Call, start: Callable[[Call, Views], Any]) -> None:
    """Starts operations before and after the call. Gloo does not order them, so it waits."""
    views, works, c.async_op = Views(c), [], True
    tag = SEND_TAGS + c.index
    sends = [c.group.send([views.constant], (c.rank + 1) % c.size, tag)] if c.size > 1 else []
    for each in (_neighbor, start, _neighbor):
        if len(works) == 2:  # hocket orders two operations only if one is a coalesced call
            works.pop(0).wait()
        works.append(each(c, views))
        if c.reference:
            works.pop().wait()
    c.local_rng.shuffle(works)
    for work in works:
        work.wait()
    for send in sends:  # no call may have waited for it
        c.observed["received"] = torch.empty_like(views.constant)
        c.group.recv([c.observed["received"]], (c.rank - 1) % c.size, tag).wait()
        send.wait()


def _register(kind: str, start: Callable[[Call, Views], Any], reduces: bool) -> None:
    def run(c: Call) -> Any:
        return start(c, Views(c)) if c.form == "aliased" else _pending(c, start)

    run.__name__ = kind
    operation("aliased", reduces=reduces)(run)
    operation("pending", reduces=reduces, blocking=True)(run)


_register("all_reduce_coalesced", _all_reduce, True)
_register("all_gather_coalesced", _all_gather, False)
_register("all_gather_single_coalesced", _all_gather_single, False)
_register("reduce_scatter_single_coalesced", _reduce_scatter, True)
