# SPDX-License-Identifier: Apache-2.0
"""Finds the earlier operations that use the same memory as a call, as memory_access.hpp does.

The library orders operations itself, but sees only the copy of a staged tensor.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from torch import Tensor

from ...._handle import SLICE_US, Handle, Request
from ...._library import WAIT_EXPIRED

# The addresses where a tensor begins and ends. Unless it is contiguous, also the stride in bytes
# and the highest index of each dimension. Plain tuples are much faster to create than named ones.
Extent = tuple[int, int, Sequence[tuple[int, int]]]
# The name, peer and tag of an independent message. Only calls with equal values run in order.
Envelope = tuple[str, int, int]
Access = tuple[Extent, bool, bool, "Envelope | None"]  # is it a write? is it staged?


def _extent(t: Tensor) -> Extent:
    begin = t.data_ptr()
    if t.is_contiguous():  # as every empty tensor is
        return begin, begin + t.nbytes, ()
    size = t.element_size()
    dimensions = [(stride * size, n - 1) for stride, n in zip(t.stride(), t.shape) if stride]
    return begin, begin + size + sum(stride * last for stride, last in dimensions), dimensions


def _share_byte(a: Extent, b: Extent) -> bool:
    """Takes overlapping extents. See shares_byte_with in memory_access.hpp."""
    total = (a[1] - a[0] - 1) + (b[1] - b[0] - 1)
    terms = Counter({1: total})
    for stride, last in (*a[2], *b[2]):
        terms[stride] += last
        terms[1] -= stride * last
    return _has_sum(sorted(terms.items(), reverse=True), b[1] - 1 - a[0], total)


def _has_sum(terms: Sequence[tuple[int, int]], wanted: int, most: int) -> bool:
    stride, last = terms[0]
    rest = most - stride * last
    indices = range(max(0, -((rest - wanted) // stride)), min(last, wanted // stride) + 1)
    return stride == 1 or any(_has_sum(terms[1:], wanted - i * stride, rest) for i in indices)


class Call:
    """An operation that is being prepared, or several that a coalescing block has collected."""

    request: Request  # of collected ones, once they are issued
    is_gated = False  # it starts only when its predecessors have finished
    envelope: Envelope | None = None
    _knows_all = False

    def __init__(self, handle: Handle, earlier: Sequence[Request | Call]) -> None:
        """``earlier`` has at least the pending operations with staged accesses."""
        self._handle, self._earlier = handle, earlier
        self.accesses: list[Access] = []  # what later calls may have to follow
        self.predecessors: list[Request | Call] = []
        self.copies: list[Callable[[], Any]] = []  # of its inputs, if it is gated

    def report(self, tensors: Sequence[Tensor], is_write: bool, is_staged: bool) -> None:
        """See Operation::order."""
        if is_staged and not self._knows_all:
            collected = (call for call in self._earlier if isinstance(call, Call))
            self._earlier = [*self._handle._pending.copy().values(), *collected]
            self._knows_all = True
        for t in tensors if self._earlier or is_write or not is_staged else ():
            extent = _extent(t)
            if extent[0] != extent[1]:
                self._follow_conflicts(access := (extent, is_write, is_staged, self.envelope))
                self.accesses.append(access)

    def _follow_conflicts(self, access: Access) -> None:
        extent, is_write, is_staged, envelope = access
        first, end, _ = extent
        for earlier in reversed(self._earlier):
            for other, other_is_write, other_is_staged, other_envelope in earlier.accesses:
                if (
                    other[0] < end
                    and first < other[1]
                    and (is_write or other_is_write)
                    and (is_staged or other_is_staged)
                    and _share_byte(extent, other)
                ):
                    if other_envelope != envelope:
                        if isinstance(earlier, Request) and earlier.needs_post():
                            earlier.poll()
                        continue
                    self.predecessors.append(earlier)
                    self.is_gated |= not (is_write and is_staged)
                    if other_is_write and other == extent:
                        return
                    break

    def after_sends(self, post: Callable[[], None]) -> Callable[[], None]:
        """Returns ``post`` with a first step that saves the data of pending sends from it."""
        handle = self._handle
        targets = [(a[0][0], a[0][1] - a[0][0]) for a in self.accesses if a[1] and a[2]]

        def release_and_post() -> None:
            for target in targets:
                status = handle.lib.hold.hk_tool_release_memory(handle.at, *target, 0)
                while status == WAIT_EXPIRED:
                    status = handle.lib.free.hk_tool_release_memory(handle.at, *target, SLICE_US)
                if status:
                    raise handle.error(status)
            post()

        return release_and_post

    def lasting_accesses(self) -> list[Access]:
        """A staged read ends with its call, unless that is gated."""
        return [a for a in self.accesses if self.is_gated or a[1] or not a[2]]


class _Thread(threading.local):
    call: Call  # the one that it prepares


current = _Thread()


def report(tensors: Sequence[Tensor], is_write: bool, is_staged: bool) -> None:
    current.call.report(tensors, is_write, is_staged)


def find_aliases(outputs: Sequence[Tensor], inputs: Sequence[Tensor]) -> Iterator[int]:
    """Yields the indices of the aliased outputs. See find_aliases in buffers.cpp."""
    tensors = outputs if inputs is outputs else [*outputs, *inputs]
    chains: list[list[int]] = []
    reached = 0
    extents = enumerate(map(_extent, tensors))
    for first, end, i in sorted((first, end, i) for i, (first, end, _) in extents if first < end):
        if first >= reached:
            chains.append([])
        chains[-1].append(i)
        reached = max(reached, end)
    for chain in chains:
        if len(chain) > 1 and len({i % len(inputs) for i in chain}) > 1:
            yield from (i for i in chain if i < len(outputs))
