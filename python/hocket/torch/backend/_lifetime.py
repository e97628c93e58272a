# SPDX-License-Identifier: Apache-2.0
"""Decides when a group's communicator is destroyed.

Under the name "hocket", shutdown() destroys it. In Gloo's place it lasts as long as something
refers to the group or to an unfinished Work, at the longest until the interpreter has ended.
"""

from __future__ import annotations

import contextlib
import functools
import math
import os
import weakref
from collections.abc import Callable, Iterator
from types import CodeType
from typing import Any

from ... import _clock, _exit, _teardown, _threads
from ..._handle import EXIT_SECONDS, Handle, exit_hooks, report_deferred_exception
from ..._memory import Memory

CLOSE_SECONDS = 0.5  # how long close() waits for unfinished operations before it ends them
SEND_SECONDS = 10.0  # the same for sends, whose receivers may be late but count on them
ABANDONED_SECONDS = 5.0  # after an exception, how long the other ranks get to catch up
_SWEEP_SECONDS = 0.25


def _not_reentrant(method: Callable[..., None]) -> Callable[..., None]:
    """Skips a call that interrupts another, which may hold the handle's lock.

    A signal handler can make one, for example through os._exit.
    """

    @functools.wraps(method)
    def call(self: Lifetime, *arguments: Any, **keywords: Any) -> None:
        if (thread := _threads.get_ident()) in self._closing_threads:
            return
        try:
            self._closing_threads.add(thread)
            method(self, *arguments, **keywords)
        finally:
            self._closing_threads.discard(thread)

    return call


class Lifetime:
    """Closes one communicator. It does not refer to the group, so it can be its finalizer."""

    def __init__(
        self, group: object, handle: Handle, memory: Memory, outlives_shutdown: bool
    ) -> None:
        self._handle, self._memory, self._outlives_shutdown = handle, memory, outlives_shutdown
        self._timeout_seconds = math.inf
        self.is_released = False  # torch's table of groups does not keep it
        self.is_shut_down = False
        self.is_abandoned = False  # it was shut down while an exception was being handled
        self._closing_threads: set[int] = set()
        _open.add(self)
        self.follow(group)

    def follow(self, group: object) -> None:
        """Closes the communicator when ``group`` dies."""
        self._finalizer = weakref.finalize(group, self._finalize)
        self._finalizer.atexit = False  # type: ignore[misc]

    def _finalize(self) -> None:
        """The garbage collector may call it in a thread for which a closing thread waits."""
        if not self._closing_threads:
            self.close()

    def unfollow(self) -> None:
        self._finalizer.detach()

    def _is_usable(self) -> bool:
        return bool(self._handle.at) and self._handle.pid == os.getpid() and self in _open

    def _limit(self, seconds: float) -> float:
        return min(seconds, self._timeout_seconds)

    def _deliver(self, of_all_threads: bool = False) -> None:
        """Waits for collectives until their timeout, as Gloo's destructor does."""
        if not self._outlives_shutdown or (self.is_abandoned and self.is_shut_down):
            return
        self._handle.finish_sends(0.0 if self.is_shut_down else self._limit(SEND_SECONDS))
        seconds = ABANDONED_SECONDS if self.is_abandoned else math.inf
        self._handle.finish_collectives(seconds, of_all_threads)

    def _would_wait_for_other_threads(self) -> bool:
        """Returns whether close() would: for their data in flight, or for a silent rank."""
        handle = self._handle
        return (
            handle.has_calls_of_other_threads()
            and handle.is_in_flight()
            and not handle.finish(self._limit(CLOSE_SECONDS))
            and handle.is_in_flight()
        )

    @_not_reentrant
    def shutdown(self, timeout_seconds: float, in_exception: bool) -> None:
        if not self._is_usable():
            return
        self._timeout_seconds, self.is_abandoned = timeout_seconds, in_exception
        if not self._outlives_shutdown and not self._would_wait_for_other_threads():
            return self._close()
        self._deliver()
        self.is_shut_down = True
        self.release()

    def release(self) -> None:
        self.is_released = True
        _start_sweeping()

    def _close(self, deliver: bool = True) -> None:
        """Idempotent, and does nothing in a child of fork. Data in flight has until its timeout.

        Without ``deliver`` it does not wait for operations that a peer has yet to call.
        """
        if self._is_usable():
            if deliver:
                self._deliver(of_all_threads=True)
            if not self._outlives_shutdown:
                self._handle.finish_sends(self._limit(SEND_SECONDS))
            self._handle.destroy(self._limit(CLOSE_SECONDS), self._memory.close, overlaps=True)
        self.unfollow()  # a reconfigured group outlives its communicators
        _open.discard(self)

    close = _not_reentrant(_close)

    @_not_reentrant
    def close_before_abrupt_exit(self) -> None:
        """A thread that closing woke would race with the exit."""
        if self._is_usable() and self._handle.has_calls_of_other_threads():
            self._deliver()
        else:
            self._close()

    def waiting_threads(self) -> set[int]:
        return {call.waiter for call in self._handle.pending_calls() if self._is_usable()}

    @_not_reentrant
    def announce_exit(self) -> None:
        if self._is_usable():
            self._handle.finish_sends(0.0)

    @_not_reentrant
    def close_at_exit(self) -> None:
        if self._is_usable():
            self._deliver()
            # Destructors that run after this may still communicate.
            if not (self._outlives_shutdown and self._handle.keep_until_exit()):
                self._handle.destroy(EXIT_SECONDS, overlaps=True)
        _open.discard(self)


_open: set[Lifetime] = set()
# Native backends. C++ calls their methods, so they must live as long as it refers to them.
_retained: set[Any] = set()
_in_live_groups: set[Any] = set()  # likewise, but sweep() need not look at them
_sweep_lock = _threads.Lock()
_sweeper_pid = 0  # of the process in which that thread runs


def retain(backend: Any) -> None:
    sweep()
    _retained.add(backend)


def retain_when_dropped(backend: Any) -> None:
    """Lets a backend notice when the program drops it. It must then call retain_dropped()."""
    backend._lifetime.unfollow()  # the collector calls finalizers even if the backend survives
    _retained.discard(backend)


def retain_dropped(backend: Any) -> None:
    backend._lifetime.follow(backend)
    _retained.add(backend)
    backend._lifetime.release()


def sweep() -> None:
    """Frees the native backends that nothing else refers to, which closes them."""
    for backend in _retained.copy():
        backend.release_store_if_dropped()
    backend = None
    if not _sweep_lock.acquire(blocking=False):
        return
    try:
        for reference in list(map(weakref.ref, _retained.copy())):
            backend = reference()
            if backend is None or backend.is_used_natively():
                continue
            _retained.discard(backend)
            del backend
            if (backend := reference()) is not None:  # the program may hand it to C++ again
                _retained.add(backend)
    finally:
        _sweep_lock.release()


def sweep_after(group: object) -> None:
    """Closes a native backend as soon as its group dies, if that was the last to refer to it."""
    weakref.finalize(group, sweep).atexit = False  # type: ignore[misc]


def retain_during(backend: Any, group: object) -> None:
    """Like sweep_after(), for the group that will refer to a new backend as long as it lives."""

    def let_go(reference: weakref.ref[Any]) -> None:
        _retained.add(reference())
        _in_live_groups.discard(reference())
        sweep()

    _in_live_groups.add(backend)
    _retained.discard(backend)
    weakref.finalize(group, let_go, weakref.ref(backend)).atexit = False  # type: ignore[misc]


def _start_sweeping() -> None:
    """C++ drops its references without notice, so a thread looks while some group is released."""
    global _sweeper_pid
    if _sweeper_pid == os.getpid() or not (_retained or _in_live_groups):
        return
    _sweeper_pid = os.getpid()
    try:
        _threads.start_loop(_keep_sweeping, _threads.ticks(_SWEEP_SECONDS))
    except RuntimeError:  # the interpreter is ending, and will close them
        _sweeper_pid = 0


def _any_released() -> bool:
    return any(lifetime.is_released for lifetime in _open.copy())


def _keep_sweeping(_tick: None) -> bool:
    global _sweeper_pid
    sweep()
    if _any_released():
        return True
    _sweeper_pid = 0
    if _any_released():
        _start_sweeping()
    return False


@contextlib.contextmanager
def starting_anew() -> Iterator[None]:
    """Surrounds a bootstrap. If that takes long, ranks may still wait in an abandoned group."""
    ended = _threads.Event()
    if any(lifetime.is_abandoned for lifetime in _open.copy()):
        _threads.start(lambda: _close_abandoned(ended))
    try:
        yield
    finally:
        ended.set()


def _close_abandoned(bootstrap_ended: _threads.Event) -> None:
    if bootstrap_ended.wait(ABANDONED_SECONDS):
        return
    for lifetime in _open.copy():
        if lifetime.is_abandoned:
            lifetime.close()


def _close_shut_down() -> None:
    for lifetime in _open.copy():
        if lifetime.is_shut_down:
            lifetime.close_before_abrupt_exit()
    _teardown.wait()


def _positions() -> dict[int, tuple[CodeType, int]]:
    return {thread: (f.f_code, f.f_lasti) for thread, f in _threads.frames().items()}


def _await_woken_threads(blocked: dict[int, tuple[CodeType, int]]) -> None:
    """Lets daemon threads return from the calls that closing has ended.

    One that retakes the GIL inside PyTorch during finalization aborts the process.
    """
    end, pause = _clock.now() + EXIT_SECONDS, _threads.Event()
    while _clock.now() < end and any(
        at[0].co_filename.endswith("distributed_c10d.py") or at == blocked.get(thread)
        for thread, at in _positions().items()
    ):
        pause.wait(0.005)


def _close_at_exit() -> None:
    # Never released: no thread may be inside the library when the interpreter ends.
    _sweep_lock.acquire(timeout=EXIT_SECONDS)
    lifetimes = _open.copy()
    waiting = {thread for lifetime in lifetimes for thread in lifetime.waiting_threads()}
    blocked = {thread: at for thread, at in _positions().items() if thread in waiting}
    report_deferred_exception()
    for lifetime in lifetimes:  # first, since ranks close their groups in different orders
        lifetime.announce_exit()
    for lifetime in _open.copy():
        lifetime.close_at_exit()
    if lifetimes:
        _await_woken_threads(blocked)


def _after_fork() -> None:
    global _sweep_lock
    _sweep_lock = _threads.Lock()


os.register_at_fork(after_in_child=_after_fork)
exit_hooks.append(_close_at_exit)
_exit.before_abrupt_exit.append(_close_shut_down)
