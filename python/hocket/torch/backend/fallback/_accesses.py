# SPDX-License-Identifier: Apache-2.0
"""Orders coalesced calls and other operations on the same memory, as memory_access.hpp does.

The library orders operations itself, but sees only the copy of a staged tensor.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator, Sequence

from torch import Tensor

from ...._handle import Request

# The addresses where a tensor begins and ends. Unless it is contiguous, also the stride in bytes
# and the highest index of each dimension. Plain tuples are much faster to create than named ones.
Extent = tuple[int, int, Sequence[tuple[int, int]]]
Access = tuple[Extent, bool, bool]  # is it a write? is it staged?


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


class _Call(threading.local):
    """The call that this thread prepares."""

    earlier: Sequence[Request] = ()  # what it may have to wait for
    accesses: list[Access]  # what later calls may have to wait for
    is_coalesced = False


current = _Call()


def begin(earlier: Sequence[Request], is_coalesced: bool = False) -> None:
    current.earlier, current.accesses, current.is_coalesced = earlier, [], is_coalesced


def report(tensors: Sequence[Tensor], is_write: bool, is_staged: bool) -> None:
    """Waits for the earlier operations that conflict with an access. Raises their errors."""
    earlier, lasts = current.earlier, is_write or not is_staged  # a staged read ends with its call
    for t in tensors if earlier or lasts else ():
        first, end, _ = extent = _extent(t)
        if first == end:
            continue
        for request in earlier:
            for other, other_is_write, other_is_staged in request.accesses:
                if (
                    other[0] < end
                    and first < other[1]
                    and (is_write or other_is_write)
                    and (is_staged or other_is_staged)
                    and _share_byte(extent, other)
                ):
                    request.wait()
        if lasts:
            current.accesses.append((extent, is_write, is_staged))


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
