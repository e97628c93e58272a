# SPDX-License-Identifier: Apache-2.0
"""Memory that ranks on the same host see: hk_mem_register for buffers that come and go.

Blocks are plain memory, registered once and used again and again: to move pages costs more than one
operation saves. When the communicator is destroyed they stay good memory of this process, which
peers no longer see.
"""

from __future__ import annotations

import ctypes
import functools
import itertools
import mmap
import os
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any

from . import _threads
from ._handle import Handle

BeforeFree = Callable[[Any, Callable[[], None]], None]  # takes an owner and a callback

# address -> bytes, of all that this process has registered: its communicators share it
_shown: dict[int, int] = {}
_fork_epoch = 0  # changes before and after each fork
_serials = itertools.count(1)
_memories: weakref.WeakSet[Memory] = weakref.WeakSet()


class _Block:
    """Whole pages of plain memory."""

    __slots__ = ("pages", "at", "size", "epoch")

    def __init__(self, size: int) -> None:
        self.size = (size + mmap.PAGESIZE - 1) // mmap.PAGESIZE * mmap.PAGESIZE
        self.pages = mmap.mmap(-1, self.size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
        self.at = ctypes.addressof(ctypes.c_char.from_buffer(self.pages))
        self.epoch = _fork_epoch  # when it was last handed out


class Memory:
    """What was registered through one communicator. May be used from several threads."""

    def __init__(self, handle: Handle) -> None:
        self._handle = handle
        self._lock = _threads.Lock()
        self._mine: dict[int, int] = {}  # address -> serial of its registration
        self._owners: dict[int, weakref.ref[Any]] = {}  # by serial, of what was not made here
        self._idle: list[_Block] = []  # blocks that nobody uses, oldest first
        self._used: dict[int, tuple[_Block, object]] = {}  # by id of a weak reference to its view
        # References whose views have died. That may happen anywhere, so it takes no lock. It also
        # runs no Python code, in which a signal handler's exception would be lost.
        self._back: deque[object] = deque()
        self._live = self._most = 0  # bytes of blocks in use, now and at most
        _memories.add(self)

    def take(self, size: int, is_temporary: bool = False) -> memoryview | None:
        """A block of ``size`` bytes or some more, its contents anything, while the view lives; None
        where ranks cannot share memory, as in a child of fork, where idle blocks are the parent's.

        A temporary buffer may get a block of any size, so a few blocks serve all sizes.
        """
        if os.getpid() != self._handle.pid:
            return None
        with self._lock:
            while self._back:
                back, _ = self._used.pop(id(self._back.popleft()))
                self._live -= back.size
                if back.epoch == _fork_epoch:
                    self._idle.append(back)
                else:  # a child may use it: the library keeps the pages until that has ended
                    self._hide(back.at, self._mine.get(back.at, 0))
            largest = self._most if is_temporary else size + size // 4 + mmap.PAGESIZE
            block = min(
                (b for b in self._idle if size <= b.size <= largest),
                key=lambda b: b.size,
                default=None,
            )
            if block is not None:
                self._idle.remove(block)
            else:
                try:
                    block = _Block(size)
                except (OSError, OverflowError):
                    # More than there can be: whoever makes it otherwise says so.
                    return None
                if self._show(block.at, block.size) is not None:
                    return None
                self.share_on_fork(block.at)
            block.epoch = _fork_epoch
            self._live += block.size
            self._most = max(self._most, self._live)
            self._trim()
        view = memoryview(block.pages)
        reference = weakref.ref(view, self._back.append)
        self._used[id(reference)] = block, reference
        return view

    def register(self, owner: Any, before_free: BeforeFree | None = None) -> str | None:
        """Shows the nbytes() at data_ptr() of ``owner`` to ranks of this host until it dies, which
        must be before its memory is used for something else. With ``before_free``, that lasts
        exactly until the memory is freed.

        No other thread may write there meanwhile. None, or why it cannot be. Twice is as good as
        once.
        """
        at, size = owner.data_ptr(), owner.nbytes()
        with self._lock:
            if _shown.get(at, -1) >= size:
                return None
            why = self._show(at, size)
            if why is None and before_free:
                before_free(owner, functools.partial(self._hide, at, self._mine[at]))
            elif why is None:
                serial = self._mine[at]
                self._owners[serial] = weakref.ref(owner)
                weakref.finalize(owner, self._hide, at, serial).atexit = False
        return why

    def share_on_fork(self, at: int) -> None:
        """Lets forked children share registered pages, which they must never reuse."""
        self._handle.lib.hold.hk_mem_share_on_fork(self._handle.at, at)

    def look_after(self) -> None:
        """Takes back what its owner has given up without dying, as a storage does that is resized
        or goes to share_memory_().
        """
        for at, serial in list(self._mine.items()):
            owner = self._owners[serial]() if serial in self._owners else None
            if owner is not None and owner.data_ptr() != at:
                self._hide(at, serial)

    def close(self) -> None:
        """What was registered becomes memory as any other, contents kept.

        To be called before the communicator is destroyed.
        """
        with self._lock:
            for at, serial in list(self._mine.items()):
                self._hide(at, serial)
            self._idle.clear()  # not before: what is unmapped first keeps its place in the segment

    def _trim(self) -> None:
        """No more bytes are kept than were in use at once."""
        excess = self._live + sum(b.size for b in self._idle) - self._most
        while excess > 0 and self._idle:
            block = self._idle.pop(0)
            excess -= block.size
            self._hide(block.at, self._mine.get(block.at, 0))

    def _show(self, at: int, size: int) -> str | None:
        handle = self._handle
        if not handle.at:
            raise handle.gone()
        if handle.lib.free.hk_mem_register(handle.at, at, size):
            return handle.lib.last_error(handle.at)
        _shown[at] = size
        self._mine[at] = next(_serials)
        return None

    def _hide(self, at: int, serial: int) -> None:
        """Also run by finalizers, so it takes no lock; the GIL, kept from here on, keeps the
        communicator.
        """
        handle = self._handle
        # Another thread was first.
        if (
            os.getpid() != handle.pid
            or self._mine.get(at) != serial
            or self._mine.pop(at, None) is None
        ):
            return
        self._owners.pop(serial, None)
        _shown.pop(at, None)
        if handle.at:
            # Fails if it was unmapped, which is as good.
            handle.lib.hold.hk_mem_deregister(handle.at, at)


def _next_epoch() -> None:
    global _fork_epoch
    _fork_epoch += 1


def _before_fork() -> None:
    """What is the heap's again must not be shared with a child, whose heap would write into this
    one.
    """
    _next_epoch()
    for memory in list(_memories):
        memory.look_after()


os.register_at_fork(before=_before_fork, after_in_parent=_next_epoch, after_in_child=_shown.clear)
