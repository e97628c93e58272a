# SPDX-License-Identifier: Apache-2.0
"""Finds the earlier operations that use the same memory as a call, as memory_access.hpp does.

The library orders operations itself, but sees only the copy of a staged tensor.
"""

from __future__ import annotations

import bisect
import itertools
import os
import threading
from array import array
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from torch import Tensor

from .... import _threads
from ...._handle import Handle
from ...._library import WAIT_EXPIRED, library
from ...._request import SLICE_US, Request
from ._layouts import Layout

# The addresses where a tensor begins and ends. Unless it is contiguous, also the stride in bytes
# and the highest index of each dimension. Plain tuples are much faster to create than named ones.
Extent = tuple[int, int, Sequence[tuple[int, int]]]
# The name, peer and tag of an independent message. Only calls with equal values run in order.
Envelope = tuple[str, int, int]
Access = tuple[Extent, bool, bool, "Envelope | None"]  # is it a write? is it staged?
Entry = tuple[int, int, "Request | Call", Access]  # where it begins, a serial number, its owner


def extent_of(t: Tensor) -> Extent:
    begin = t.data_ptr()
    if t.is_contiguous():  # as every empty tensor is
        return begin, begin + t.nbytes, ()
    size = t.element_size()
    dimensions = [(stride * size, n - 1) for stride, n in zip(t.stride(), t.shape) if stride]
    return begin, begin + size + sum(stride * last for stride, last in dimensions), dimensions


def _share_byte(a: Extent, b: Extent) -> bool:
    a_axes, b_axes = array("L", itertools.chain(*a[2])), array("L", itertools.chain(*b[2]))
    views = *a[:2], a_axes, len(a[2]), *b[:2], b_axes, len(b[2])
    return bool(library().hold.hk_tool_share_byte(*views))


class Unfinished:
    """Knows whether any of some requests is unfinished, in amortized constant time."""

    def __init__(self) -> None:
        self._requests: deque[Request | Call] = deque()
        self._lock = _threads.Lock()

    def add(self, request: Request | Call) -> None:
        with self._lock:
            for _ in range(min(2, len(self._requests))):
                if not (other := self._requests.popleft()).done:
                    self._requests.append(other)
            self._requests.append(request)

    def __bool__(self) -> bool:
        if not self._requests:
            return False
        with self._lock:
            while self._requests and self._requests[0].done:
                self._requests.popleft()
            return bool(self._requests)


sends = Unfinished()  # of all groups


def _after_fork() -> None:
    global sends
    sends = Unfinished()


os.register_at_fork(after_in_child=_after_fork)


class Index:
    """The accesses of pending operations. See AccessIndex in memory_access.hpp."""

    def __init__(self) -> None:
        self.staged = Unfinished()
        self._lock = _threads.Lock()
        self._numbers = itertools.count()
        self._new: list[tuple[Request | Call, list[Access]]] = []  # near() sorts them in
        self._by_width: dict[int, list[Entry]] = {}
        self._size = self._pruned_size = 0

    def add(self, owner: Request | Call, accesses: list[Access]) -> None:
        if any(access[2] for access in accesses):
            self.staged.add(owner)
        with self._lock:
            self._new.append((owner, accesses))
            self._size += len(accesses) or 1
            if self._size > 2 * self._pruned_size + 16:
                self._prune()

    def _prune(self) -> None:
        self._new = [new for new in self._new if not new[0].done]
        lists = ((w, [e for e in found if not e[2].done]) for w, found in self._by_width.items())
        self._by_width = {width: entries for width, entries in lists if entries}
        lengths = (len(new[1]) or 1 for new in self._new), map(len, self._by_width.values())
        self._size = self._pruned_size = sum(itertools.chain(*lengths))

    def __bool__(self) -> bool:
        return bool(self._size)

    def near(self, first: int, end: int) -> list[Entry]:
        """Returns those that overlap this memory, the newest first."""
        found = []
        with self._lock:
            for owner, accesses in self._new:
                for access in () if owner.done else accesses:
                    begin, stop, _ = access[0]
                    entries = self._by_width.setdefault((stop - begin).bit_length(), [])
                    bisect.insort(entries, (begin, next(self._numbers), owner, access))
            self._new.clear()
            for width, entries in self._by_width.items():
                low = bisect.bisect(entries, (first - (1 << width),))
                found += entries[low : bisect.bisect(entries, (end,), low)]
        if found:
            found = [e for e in found if first < e[3][0][1] and not e[2].done]
            found.sort(key=lambda entry: -entry[1])
        return found


class Call:
    """An operation that is being prepared, or several that a coalescing block has collected."""

    request: Request  # of collected ones, once they are issued
    done = is_collective = False  # as far as later calls in that block know
    is_gated = False  # it starts only when its predecessors have finished
    envelope: Envelope | None = None
    layout: Layout | None = None  # of the memory that was taken last

    def __init__(self, handle: Handle, earlier: Sequence[Index]) -> None:
        """``earlier`` has the newest operations first."""
        self._handle, self._earlier = handle, earlier
        self.accesses: list[Access] = []  # what later calls may have to follow
        self.predecessors: list[Request | Call] = []
        self.copies: list[Callable[[], Any]] = []  # of its inputs, if it is gated
        self.events: list[Callable[[Request], None]] = []  # tie profiler events to a request

    def take_events(self) -> list[Callable[[Request], None]]:
        events, self.events = self.events, []
        return events

    def take_layout(self) -> Layout | None:
        layout, self.layout = self.layout, None
        return layout

    def report(self, tensors: Sequence[Tensor], is_write: bool, is_staged: bool) -> None:
        """See Operation::order."""
        earlier = [index for index in self._earlier if (index if is_staged else index.staged)]
        if is_staged and not (is_write or earlier or self.is_gated):
            return
        envelope = self.envelope
        for extent in map(extent_of, tensors):
            if extent[0] != extent[1]:
                self.accesses.append(access := (extent, is_write, is_staged, envelope))
                if earlier:
                    self._follow_conflicts(access, earlier)

    def follows_message(self, tensors: Sequence[Tensor]) -> bool:
        """See Operation::follows_message."""
        return any(
            not owner.is_collective and not access[3]
            for index in filter(None, self._earlier)
            for first, end, _ in map(extent_of, tensors)
            for _, _, owner, access in index.near(first, end)
        )

    def _follow_conflicts(self, access: Access, indexes: Sequence[Index]) -> None:
        extent, is_write, is_staged, envelope = access
        for index in indexes:
            for _, _, earlier, found in index.near(extent[0], extent[1]):
                other, other_is_write, other_is_staged, other_envelope = found
                if (
                    (is_write or other_is_write)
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

    def after_sends(self, post: Callable[[], None]) -> Callable[[], None]:
        """Returns ``post`` with a first step that saves the data of pending sends from it."""
        handle, accesses, is_receive = self._handle, self.accesses, bool(self.envelope)

        def release_and_post() -> None:
            written = (a[0] for a in accesses if a[1] and a[2]) if is_receive or sends else ()
            for first, end, _ in written:
                target = first, end - first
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


def _extents(tensors: Sequence[Tensor]) -> array[int]:
    """Returns the hk_tool_extent of each that is not empty."""
    words: list[int] = []
    for i, (begin, end, _) in enumerate(map(extent_of, tensors)):
        if begin < end:
            words += begin, end, i
    return array("L", words)


def are_separate(outputs: Sequence[Tensor], inputs: Sequence[Tensor]) -> bool:
    """Returns whether no output shares memory with another tensor."""
    words, hold = _extents([*outputs, *inputs]), library().hold
    return bool(hold.hk_tool_are_separate(words, len(words) // 3, len(outputs)))


def find_aliases(outputs: Sequence[Tensor], inputs: Sequence[Tensor]) -> list[int]:
    """Returns the indices of the outputs that hk_tool_find_aliases finds, in order."""
    words, hold = _extents(outputs if inputs is outputs else [*outputs, *inputs]), library().hold
    found = hold.hk_tool_find_aliases(words, len(words) // 3, len(outputs), len(inputs))
    return sorted(words[2 : 3 * found : 3])
