# SPDX-License-Identifier: Apache-2.0
"""One hk_comm and its unfinished operations: what Comm and the torch backend both stand on.

Comm's operations are in the handle's queue, which is native: see _native. Those of the torch
backend are in _request.

Lifetimes: a request points into its communicator, so destroy() finishes all requests first. A call
that is being made has a frame, which it gives back or to a request; destroy() lets no call begin
any more and waits until no frame is out. In a child of fork() nothing is freed and every call
raises Forked.
"""

from __future__ import annotations

import atexit
import ctypes
import math
import os
import re
import sys
import threading
from collections.abc import Callable, Sequence
from typing import Any, NoReturn

from . import _call_site, _clock, _errors, _exit, _pending, _teardown, _threads, _uncaught
from ._library import FROM_START, WAIT_EXPIRED, Library, Routes, binding, library
from ._request import SLICE_US, Issuer, Request

_POLL_SECONDS = 0.02
_UNEQUAL_LENGTHS = r": (all_gather|gather|scatter|all_to_all) #.* They differ in count\."
EXIT_SECONDS = 2.0  # how long unfinished operations are waited for when the interpreter ends

# Handles that are not destroyed. They keep the buffers of their operations, even if the program
# has dropped both the Work and the communicator.
_handles: set[Handle] = set()

# Run in order after all atexit handlers, which include logging's and weakref's, and may still
# communicate.
exit_hooks: list[Callable[[], None]] = []
exiting = False
_has_gil: Callable[[], bool] = getattr(sys, "_is_gil_enabled", lambda: True)


def note_exit() -> None:
    """Keeps the flight record until the exit code is known."""
    if _handles:
        library().hold.hki_flight_files_defer()


def hold_daemon_thread() -> None:
    """Call it before an error is raised. Never returns to a daemon thread while the process exits.

    On Gloo that thread would stay blocked. If it retried, Python could end it inside C++, which
    aborts the process.
    """
    if exiting and not _threads.current_name() and threading.current_thread().daemon:
        (never := _threads.Lock()).acquire()
        never.acquire()


def _shared_handles() -> list[Handle]:
    own = [handle for handle in list(_handles) if handle.pid == os.getpid()]
    return [handle for handle in own if handle.has_calls_of_other_threads()]


def report_deferred_exception() -> None:
    """Call it while ``exiting``. The report ends all calls, which other threads must not see."""
    if _uncaught.deferred:
        for handle in _shared_handles():
            handle.keep_threads_blocked()
        library().free.hk_fail(_uncaught.deferred.pop())


def _finish_dropped() -> None:
    """Ends the operations of dropped communicators before the interpreter frees their buffers."""
    global exiting
    exiting = True
    note_exit()
    for hook in exit_hooks:
        hook()
    report_deferred_exception()
    for handle in list(_handles):
        if handle._unfinished() and handle.pid == os.getpid():
            handle.destroy(EXIT_SECONDS)
    _teardown.wait()
    if _handles:
        library().free.monitor_stop(True)
    _threads.refuse_new()


class _LastExitHandler:
    """The interpreter drops its atexit handlers when it has called all of them."""

    was_called = False  # multiprocessing also drops them in a forked child

    def __call__(self) -> None:
        self.was_called = True
        note_exit()

    def __del__(self) -> None:
        if self.was_called:
            _finish_dropped()


atexit.register(_LastExitHandler())
_uncaught.must_defer = _shared_handles


class Handle(Issuer):
    """A communicator of the library.

    ``at`` is its address, 0 once it is destroyed; no call begins unless it is ``open``. May be used
    from several threads.
    """

    __slots__ = (
        "at",
        "open",
        "queue",
        "rank",
        "ranks",
        "errors",
        "pid",
        "spins",
        "lib",
        "backend",
        "leaves",
        "keeps_threads_blocked",
        "error_suffixes",
        "job_ranks",
        "_lock",
        "__weakref__",
    )

    def __init__(self, at: int, errors: dict[int, type[_errors.Error]] = _errors.BY_STATUS) -> None:
        """Takes over the hk_comm at address ``at``. ``errors``: status -> class to raise."""
        self.lib: Library = library()
        _uncaught.watch()
        _exit.install()
        self.at, self.open, self.errors, self.pid = at, True, errors, os.getpid()
        self.rank: int = self.lib.hold.hk_comm_rank(at)
        self.ranks: int = self.lib.hold.hk_comm_ranks(at)
        super().__init__()
        self.queue = binding().queue(self, at, self._pending)
        self.spins: bool = self.queue.spins
        self._lock = _threads.Lock()
        self.backend: Any = None  # native code that issues operations, with finish() and close()
        self.leaves = False  # destroy() ends unfinished operations without aborting other ranks
        self.keeps_threads_blocked = False
        self.error_suffixes: dict[int, str] = {}  # by status
        self.job_ranks: Sequence[int] = range(self.ranks)  # as its messages give them
        _handles.add(self)
        _call_site.set_folders()
        if at and not exiting:
            self.lib.free.monitor_start(at, _has_gil())
            self.lib.free.flight_versions(b"Python %d.%d.%d" % sys.version_info[:3])
            if version := getattr(sys.modules.get("torch"), "__version__", None):
                self.lib.free.flight_versions(f"PyTorch {version}".encode())

    hold_daemon_thread = staticmethod(hold_daemon_thread)

    def name_group(self, name: str, job_ranks: Sequence[int]) -> None:
        if self.at and len(job_ranks) == self.ranks:
            self.job_ranks, numbers = job_ranks, (ctypes.c_int * self.ranks)(*job_ranks)
            self.lib.hold.hki_name_group(self.at, name.encode(errors="replace"), numbers)

    def routes(self) -> Routes:
        """The communicator must not be destroyed."""
        self.lib.hold.hk_tool_routes_read(self.at, routes := Routes())
        return routes

    def error(self, status: int) -> _errors.Error:
        """The exception for a failed call on this communicator."""
        text = self.lib.last_error(self.at or None)
        text = (text or self.lib.last_error()) + self.error_suffixes.get(status, "")
        if status == _errors.Mismatch.status:
            text += self.lib.hold.hk_tool_mismatch_lines(self.at).decode(errors="replace")
        self.lib.hold.hk_python_check_interrupt(True)
        return self.errors.get(status, _errors.Error)(text)

    def gone(self) -> _errors.Error:
        """The exception for a call after destroy()."""
        return self.errors[_errors.Invalid.status](
            f"rank {self.rank}: this communicator has been destroyed"
        )

    def expire(self, seconds: float | None) -> NoReturn:
        """Ends a wait that has left its operation unfinished."""
        if os.getpid() != self.pid:
            raise self.errors[_errors.Forked.status](
                f"rank {self.rank}: a request of the parent was used in a child of fork"
            )
        raise self.errors[WAIT_EXPIRED](
            f"rank {self.rank}: the operation was not finished after {seconds:g} s; it goes on"
        )

    # The queue calls the next four methods.

    def failure(self, status: int) -> _errors.Error:
        error = self.error(status)
        if found := re.search(_UNEQUAL_LENGTHS, text := str(error)):
            return type(error)(f"{text.rstrip('.')}. For unequal lengths, use {found[1]}_v")
        return error

    def fail(self, error: _errors.Error) -> NoReturn:
        """Raises a copy: a traceback would form a cycle with the work, which no collector sees."""
        hold_daemon_thread()
        raise type(error)(*error.args)

    def refuse_call(self) -> NoReturn:
        self.fail(self.gone())

    def before_barrier(self, blocks: bool) -> list[Request]:
        """Returns what the barrier waits for as well."""
        _uncaught.note_current()
        return self.pending_collectives() if blocks else []

    def derive(self, function: Callable[..., int], *arguments: object) -> Handle | None:
        """Returns the communicator, if any, that ``function(comm, *arguments, &new)`` creates."""
        if not self.at:
            raise self.gone()
        new = ctypes.c_void_p()
        self.queue.record_call_site()
        if status := function(self.at, *arguments, ctypes.addressof(new)):
            raise self.error(status)
        return Handle(new.value, self.errors) if new.value else None

    def group(self, ranks: Sequence[int], tag: int = 0) -> Handle:
        """Returns a communicator of these ranks, without any message."""
        numbers = (ctypes.c_int * len(ranks))(*ranks)
        made = self.derive(self.lib.hold.hk_comm_create_group, numbers, len(ranks), tag)
        assert made is not None
        return made

    def set_timeout(self, seconds: float) -> None:
        """Sets the timeout of later operations. That of a collective starts when it runs."""
        if not self.at:
            raise self.gone()
        microseconds = max(int(min(seconds * 1e6, 2**64 - 1)), 1)
        if status := self.lib.hold.hk_comm_set_timeout(self.at, microseconds, FROM_START):
            raise self.error(status)

    def set_peer_scope(self, enabled: bool) -> None:
        """Chooses between HK_SCOPE_PEER and HK_SCOPE_COMM."""
        if self.at:
            self.lib.hold.hk_comm_set_failure_scope(self.at, enabled)

    def keep_until_exit(self) -> bool:
        """Lets native code destroy an idle communicator after the interpreter, if it can.

        Until then only the calling thread may use it.
        """
        with self._lock:
            if self.backend is None or not self.finish(0.0) or not self.backend.keep_until_exit():
                return False
            _handles.discard(self)
            return True

    def abort(self) -> None:
        """Ends every pending and later operation on all ranks with Aborted.

        From any thread; never blocks.
        """
        if self.at:
            self.lib.hold.hk_comm_abort(self.at)

    def pending_calls(self) -> list[_pending.Call]:
        calls = set() if (backend := self.backend) is None else backend.pending_calls()
        for request in self._unfinished():
            calls.add((request.sends, request.is_collective, request.issuer, request.waiter))
        return [_pending.Call(*call) for call in calls]

    def is_in_flight(self) -> bool:
        """See hk_comm_in_flight."""
        with self._lock:  # keeps destroy() out
            return bool(self.at and self.lib.free.hk_comm_in_flight(self.at))

    def has_calls_of_other_threads(self) -> bool:
        calls = self.pending_calls()
        return len(_pending.own(calls)) < len(calls)

    def keep_threads_blocked(self) -> None:
        """At exit: neither a future nor a poll shows from now on that an operation has failed."""
        self.keeps_threads_blocked = True
        if self.backend is not None:
            self.backend.keep_threads_blocked()

    def finish_sends(self, seconds: float) -> None:
        """Before destroy(): waits for sends, unless their receivers have called this too, or a
        thread is blocked in them.
        """
        end = _clock.now() + seconds
        while self._awaits_receivers() and _clock.now() < end:
            self.finish(_POLL_SECONDS)

    def _awaits_receivers(self) -> bool:
        with self._lock:  # keeps destroy() out
            if not (self.at and self.lib.hold.hk_comm_closing(self.at)):
                return False
            return any(call.is_send and not call.waiter for call in self.pending_calls())

    def finish_collectives(self, seconds: float, of_all_threads: bool) -> None:
        """Before destroy(): waits for collectives in which no thread is blocked."""
        end = _clock.now() + seconds
        while _clock.now() < end:
            calls = [c for c in self.pending_calls() if c.is_collective and not c.waiter]
            if not (calls if of_all_threads else _pending.own(calls)):
                break
            self.finish(0.0, _POLL_SECONDS)
        self._sweep()  # the traceback of a failed request refers to its group

    def finish(self, seconds: float, collectives: float = 0.0) -> bool:
        """Waits up to ``seconds`` for all unfinished requests, or the larger limit for their kind;
        their failures are left to those who hold them. True: none is left.
        """
        begin = _clock.now()
        finished = self.backend is None or bool(self.backend.finish(seconds, collectives))
        for request in self._unfinished():
            own = collectives if request.is_collective else 0.0
            left = max(0.0, begin + max(seconds, own) - _clock.now())
            finished &= request.outlast(left if left < math.inf else None) or request.poll()
        self._sweep()
        return finished

    def destroy(
        self,
        seconds: float,
        last: Callable[[], None] | None = None,
        deliver: bool = True,
        overlaps: bool = False,
    ) -> None:
        """Waits like finish() for unfinished operations, aborts those that are left, runs ``last``
        and frees. Idempotent. With ``deliver``, data in flight has until its operation's timeout.
        With ``overlaps``, it may leave the last barrier to a thread: see _teardown.

        Any state is accepted. Other threads that wait for operations get their ends.
        """
        if self.at:
            _uncaught.note_current()
        with self._lock:
            if self not in _handles or not self._finish_or_abort(seconds, deliver):
                return
            self.open = False
            self.queue.close()
            if not self._frames_back() or not self._finish_or_abort(seconds, deliver):
                return
            if last is not None:
                last()
            overlaps = overlaps and bool(self.routes().has_high_latency)
            at, self.at, self.backend = self.at, 0, None
            _handles.discard(self)
            (_teardown.start if overlaps else _teardown.run)(
                lambda: self.lib.free.hk_comm_destroy(at)
            )
        if not _handles:
            _teardown.wait()
            self.lib.free.monitor_stop(exiting)

    def _finish_or_abort(self, seconds: float, deliver: bool) -> bool:
        """False: not even then, as in a child of fork, or because something else waits on it:
        better leaked than freed under it.
        """
        end = _clock.now() + seconds
        while not self.finish(0.0):
            is_shared = self.has_calls_of_other_threads()
            if self.pid != os.getpid():
                return False
            if exiting and is_shared and not _pending.own(self.pending_calls()):
                self.keep_threads_blocked()
                return self._end_pending(leaves=True)
            if (left := end - _clock.now()) > 0:
                self.finish(min(left, SLICE_US / 1e6))
            elif (
                deliver and not (exiting and is_shared) and self.lib.free.hk_comm_in_flight(self.at)
            ):
                self.finish(SLICE_US / 1e6)
            else:
                return self.finish(0.0) or self._end_pending(self.leaves or is_shared)
        return True

    def _end_pending(self, leaves: bool) -> bool:
        if leaves:
            _teardown.run(lambda: self.lib.free.hk_comm_leave(self.at))
        else:
            self.abort()
        return self.finish(5.0)

    def _frames_back(self) -> bool:
        """Waits for calls that have begun.

        Each needs nothing but its turn with the interpreter to end or to become a request.
        """
        if self.backend is not None and not self.backend.close():
            return False
        end = _clock.now() + 5.0
        while len(self._frames) < len(self._all_frames) and _clock.now() < end:
            _threads.sleep(0)
        return len(self._frames) >= len(self._all_frames)
