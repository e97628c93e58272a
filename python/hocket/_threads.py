# SPDX-License-Identifier: Apache-2.0
"""Threads that `threading` does not list, and the means to synchronize with them.

A program may join every thread that it finds. With gevent or eventlet, it may also turn threads
into greenlets, and then a blocking call of the library would stop all of them.
"""

from __future__ import annotations

import gc
import importlib
import itertools
import math
import operator
import os
import sys
import threading
from collections.abc import Callable, Iterable
from types import FrameType
from typing import Any, cast

_SLICE_SECONDS = 0.2  # a signal that another thread has received is handled after this
_START_SECONDS = 2.0  # bounds the wait for a start that has failed meanwhile


def _unpatched(module: str, name: str) -> Any:
    if (gevent := sys.modules.get("gevent.monkey")) and gevent.is_module_patched(module):
        return gevent.get_original(module, name)
    if eventlet := sys.modules.get("eventlet.patcher"):
        return getattr(eventlet.original(module), name)
    return getattr(importlib.import_module(module), name)


Lock: Callable[[], threading.Lock] = _unpatched("_thread", "allocate_lock")
RLock: Callable[[], threading.RLock] = _unpatched("_thread", "RLock")
sleep: Callable[[float], None] = _unpatched("time", "sleep")
get_ident: Callable[[], int] = _unpatched("_thread", "get_ident")
_start_new_thread = _unpatched("_thread", "start_new_thread")
_local = _unpatched("_thread", "_local")()
_starting: set[Event] = set()
_can_start = True
os.register_at_fork(after_in_child=_starting.clear)


class Event:
    """Like threading.Event, but it is set only once."""

    def __init__(self) -> None:
        self.is_set = False
        self._lock = Lock()
        self._lock.acquire()

    def set(self) -> None:
        self.is_set = True
        self._lock.release()

    def wait(self, seconds: float | None = None) -> bool:
        left = math.inf if seconds is None else seconds
        while not self.is_set and left > 0:
            if self._lock.acquire(timeout=min(left, _SLICE_SECONDS)):
                self._lock.release()
            left -= _SLICE_SECONDS
        return self.is_set


def is_main() -> bool:
    """Returns whether this is the thread that runs signal handlers."""
    return threading.get_native_id() == os.getpid() or get_ident() == threading.main_thread().ident


def others() -> int:
    """Returns what the program has besides its main thread, if that asks: an hki_other_threads."""
    rest = [thread for thread in threading.enumerate() if thread is not threading.main_thread()]
    if not is_main() or not all(thread.daemon for thread in rest):
        return 0
    return 1 if rest else 2


def current_name() -> str:
    """Returns the name with which this thread was started here, or else an empty one."""
    return getattr(_local, "name", "")


def frames() -> dict[int, FrameType]:
    """Like sys._current_frames, which up to Python 3.11 deadlocks if it collects garbage.

    It holds the interpreter's lock of threads, which a finalizer or an ending thread may need. The
    three calls are one step of the interpreter, so no other thread sees the collector disabled.
    """
    calls = gc.disable, sys._current_frames, gc.enable if gc.isenabled() else gc.disable
    # A local variable with the result would form a cycle with this frame, and keep its callers'.
    return cast("dict[int, FrameType]", list(map(operator.methodcaller("__call__"), calls))[1])


def start_loop(function: Callable[[Any], object], items: Iterable[Any], name: str = "") -> Event:
    """Has a new thread call ``function`` with each item, while that returns true.

    Between the calls it has no Python frame, so profilers book no time to it. Returns an event
    for its end. Raises RuntimeError if no thread can start.
    """
    started, ended = Event(), Event()

    def begin(name: str) -> bool:
        _local.name = name
        started.set()
        return True

    def call(item: object) -> object:
        nonlocal function
        continues = None
        try:
            return (continues := function(item))
        finally:
            # A call of current_thread(), as from logging, adds the thread to threading's list.
            threading._active.pop(threading.get_ident(), None)  # type: ignore[attr-defined]
            if not continues:
                del function  # destructors run before the interpreter may end
                ended.set()

    _starting.add(started)
    try:
        if not _can_start or sys.is_finalizing():
            raise RuntimeError("cannot start a thread while the interpreter ends")
        _start_new_thread(all, (itertools.chain(map(begin, [name]), map(call, items)),))
        started.wait()
    finally:
        _starting.discard(started)
    return ended


def start(function: Callable[[], object], name: str = "") -> Event:
    """Like start_loop, for one call."""

    def once(_: object) -> None:
        function()

    return start_loop(once, [None], name)


def refuse_new() -> None:
    """Call it last at exit. Older Pythons crash if a thread begins to run while they finalize."""
    global _can_start
    _can_start = False
    for started in _starting.copy():
        started.wait(_START_SECONDS)


def ticks(seconds: float) -> Iterable[None]:
    """Returns items for start_loop, each after that time."""
    return map(sleep, itertools.repeat(seconds))
