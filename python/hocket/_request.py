# SPDX-License-Identifier: Apache-2.0
"""Issues the operations of the torch backend, and waits for them.

Every operation is issued with a request, without the GIL being given up, and then waited for: first
for the moment that a message of a rank that is there takes, then in slices of 200 ms, without the
GIL, so that Ctrl-C works. Until it is finished somebody must keep its buffers: the request does,
and for requests that nobody keeps, the handle.
"""

from __future__ import annotations

import ctypes
import itertools
import struct
from collections import deque
from collections.abc import Callable
from ctypes import c_void_p
from typing import TYPE_CHECKING, Any

from . import _clock, _errors, _threads
from ._library import WAIT_EXPIRED

if TYPE_CHECKING:
    from ._handle import Handle

SLICE_US = 200_000
_FOREVER_US = (1 << 64) - 1
_UNUSED = ctypes.c_int()
_UNUSED_AT = ctypes.addressof(_UNUSED)
_POLLED_IN_ORDER = 256  # up to this many requests, only the oldest is polled


class Frame:
    """A call and what becomes of it: an hk_call, in whose ``request`` any operation may leave its
    own.
    """

    __slots__ = ("bytes", "at", "slot", "place")
    SIZE, ARGUMENTS, REQUEST = 88, 8, 80

    def __init__(self) -> None:
        self.bytes = ctypes.create_string_buffer(self.SIZE)
        self.at = ctypes.addressof(self.bytes)
        self.slot = c_void_p.from_buffer(self.bytes, self.REQUEST)
        self.place = self.at + self.REQUEST
        struct.pack_into("N", self.bytes, 0, self.SIZE)


class Issuer:
    """The part of a Handle that issues operations, and keeps their requests."""

    __slots__ = (
        "_run",
        "_wait_now",
        "_wait_free",
        "_frames",
        "_all_frames",
        "_pending",
        "_to_poll",
        "_poll_all_at",
        "_completed",
    )

    def __init__(self) -> None:
        self._run = self.lib.hold.hk_run
        self._wait_now = self.lib.hold.hk_wait_for
        self._wait_free = self.lib.free.hk_wait_for
        self._frames: list[Frame] = []  # free ones, of
        self._all_frames: list[Frame] = []  # those that no request has
        # Owns the unfinished requests. Only a request that has finished removes its entry.
        self._pending: dict[Frame, Request] = {}
        self._to_poll: deque[Request] = deque()  # the order in which _sweep visits them
        self._poll_all_at, self._completed = 0.0, 0  # see _sweep

    def call(
        self, function: Any, *arguments: object, options: int | None = None, keep: object = None
    ) -> None:
        """Runs one operation to its end: ``function(*arguments, comm, options, request)`` of the
        ``hold`` face, by hk_run if that can.

        ``keep`` is held on to if the wait is interrupted, since the operation then goes on. Raises
        Error.
        """
        try:
            frame = self._frames.pop()
        except IndexError:
            frame = self._new_frame()
        try:
            if not self.open:
                raise self.gone()
            self.queue.record_call_site()
            record = self.lib.records.get(function)
            if record is not None:
                pack, code = record
                pack(
                    frame.bytes,
                    Frame.ARGUMENTS,
                    *arguments,
                    code,
                    self.spins,
                    self.at,
                    options or 0,
                )
                status = self._run(frame.at)
            else:
                status = function(*arguments, self.at, options, frame.place)
                if not status:
                    status = self._wait_now(frame.place, 0) if self.spins else WAIT_EXPIRED
            if status == WAIT_EXPIRED:  # a request is what destroy() in another thread finds
                self.track(frame, (keep, arguments)).wait()
                return
        except struct.error as e:
            self._drop(frame)
            raise self.errors[_errors.Invalid.status](
                f"rank {self.rank}: {function.__name__.removeprefix('hk_')}: an argument: {e}"
            ) from None
        except BaseException:
            self._interrupted(frame, (keep, arguments), function)
            self.hold_daemon_thread()
            raise
        self._frames.append(frame)
        if status:
            self.hold_daemon_thread()
            raise self.error(status)

    def _new_frame(self) -> Frame:
        frame = Frame()
        self._all_frames.append(frame)
        return frame

    def _drop(self, frame: Frame) -> None:
        """A request has it, or nobody needs it."""
        try:
            self._all_frames.remove(frame)
        except ValueError:
            pass  # done already

    def _interrupted(self, frame: Frame, keep: object, function: Any = None) -> None:
        """After Ctrl-C or a failure: what was issued goes on and owns its buffers."""
        if frame.slot.value and frame not in self._pending:
            self.track(frame, keep)
        self._drop(frame)
        if function and (request := self._pending.get(frame)):
            request.is_collective = not function.__name__.startswith(("hk_send", "hk_recv"))

    def _unfinished(self) -> list[Request]:
        """Includes the works of the queue, which have the same attributes, poll and outlast."""
        return [*self._pending.copy().values(), *self.queue.pending()]

    def pending_collectives(self) -> list[Request]:
        return [request for request in self._unfinished() if request.is_collective]

    def submit(
        self,
        function: Callable[..., int],
        *arguments: object,
        options: int | None = None,
        keep: object = None,
        post: Callable[[], None] | None = None,
    ) -> Request:
        """Issues one operation and returns at once.

        ``keep`` is held on to until it is finished; ``post`` runs once when it has succeeded,
        before any wait returns. Raises Error if it could not be issued.
        """
        frame = self._new_frame()
        try:
            if not self.open:
                raise self.gone()
            self.queue.record_call_site()
            status = function(*arguments, self.at, options, frame.place)
            if status:
                raise self.error(status)
            return self.track(frame, keep, post, function is self.lib.hold.hk_send)
        except BaseException:
            self._interrupted(frame, keep)
            self.hold_daemon_thread()
            raise

    def submit_group(
        self,
        calls: list[tuple[Any, ...]],
        keep: object = None,
        post: Callable[[], None] | None = None,
    ) -> Request:
        """Issues several operations that start together, behind one request.

        Each is (function, *arguments, options).

        Raises Error; those before the wrong one are then under way, as calls that were made.
        """
        hold = self.lib.hold
        failed: BaseException | None = None
        frame = self._new_frame()
        if not self.open:
            self._drop(frame)
            raise self.gone()
        try:
            self.queue.record_call_site()
            status = hold.hk_group_start(self.at)
            if status:
                raise self.error(status)
            for function, *arguments, options in calls:
                status = function(*arguments, self.at, options, None)
                if status:
                    raise self.error(status)
        except BaseException as e:
            # Ctrl-C too: a group left open would take in all later calls.
            failed = e
        try:
            status = hold.hk_group_end(self.at, frame.place)
            if status:
                raise failed or self.error(status)
            request = self.track(frame, keep, post, any(call[0] is hold.hk_send for call in calls))
        except BaseException:
            self._interrupted(frame, keep)
            raise
        if failed:
            raise failed
        return request

    def track(
        self,
        frame: Frame,
        keep: object,
        post: Callable[[], None] | None = None,
        sends: bool = False,
    ) -> Request:
        """A request for what was issued into ``frame``; kept here as long as it is unfinished.

        ``sends``: a message to somebody.
        """
        request = Request(self, frame, keep, post, sends)
        self._pending[frame] = request
        self._drop(frame)
        self._sweep()
        self._to_poll.append(request)
        return request

    def _sweep(self) -> None:
        """Releases the buffers of finished requests, in amortized constant time.

        Stops at the first unfinished request. In a long queue that one moves to the back, so that
        it cannot hold on to all later ones. If operations have completed, it polls all requests
        after a time that grows with their number.
        """
        queue, polls_all = self._to_poll, False
        if len(queue) > 1 and (now := _clock.now()) >= self._poll_all_at:
            self._poll_all_at = now + 1e-3 + 50e-6 * len(queue)
            before, self._completed = self._completed, self.queue.completed()
            polls_all = before != self._completed
        for _ in range(len(queue)):
            try:
                request = queue.popleft()
            except IndexError:  # another thread took the last one
                return
            if request.poll():
                continue
            if polls_all or len(queue) >= _POLLED_IN_ORDER:
                queue.append(request)
            else:
                queue.appendleft(request)
            if not polls_all:
                return


class Request:
    """An operation under way.

    Any thread may wait for it, any number of times; one waits in the library, the others for that
    one.
    """

    __slots__ = (
        "_handle",
        "_frame",
        "_keep",
        "_post",
        "_lock",
        "_failure",
        "_status",
        "sends",
        "is_collective",
        "issuer",
        "waiter",
        "done",
    )

    def __init__(
        self,
        handle: Handle,
        frame: Frame,
        keep: object,
        post: Callable[[], None] | None = None,
        sends: bool = False,
    ) -> None:
        self._handle = handle
        self._frame = frame
        self._keep = keep
        self._post = post
        self.sends = sends
        self.is_collective = False
        self.issuer, self.waiter = _threads.get_ident(), 0  # see _pending.Call
        self._lock = _threads.Lock()
        self._failure: BaseException | None = None
        self._status = [0]  # of the latest call
        self.done = False  # finished, and post has run

    def _ask(self, call: Callable[..., int], argument: int) -> int:
        """Calls the library about it; the lock is held.

        The last status is told once, so the call and the keeping of its result are one step of the
        interpreter: Ctrl-C comes before or after.
        """
        self._status[:] = map(call, (self._frame.place,), (argument,))
        return self._status[0]

    def _settle(self) -> None:
        """The library has given the request back; the lock is held.

        After Ctrl-C in here it is done again.
        """
        if self._status[0]:
            self._failure = self._handle.error(self._status[0])
        elif self._post:
            try:
                self._post()
            except Exception as e:  # told to whoever waits
                self._failure = e
        self.done = True
        self._keep = self._post = None
        self._handle._pending.pop(self._frame, None)

    def poll(self) -> bool:
        """Is it finished? Moves things on, never waits, raises nothing of the operation's."""
        if self.done:
            return True
        held: list[bool] = [False]
        try:
            held[:] = map(self._lock.acquire, (False,))  # one step, as in _ask
            if held[0] and not self.done:
                if self._frame.slot.value is not None:
                    self._ask(self._handle.lib.hold.hk_test, _UNUSED_AT)
                if self._frame.slot.value is None:
                    self._settle()
        finally:
            if held[0]:
                self._lock.release()
        return self.done

    def outlast(self, seconds: float | None) -> bool:
        """Waits until it is finished, or for ``seconds``. True: finished."""
        if self.done:
            return True
        end = None if seconds is None else _clock.now() + seconds
        held: list[bool] = [False]
        try:
            while not held[0]:
                left = -1 if end is None else min(max(0.0, end - _clock.now()), SLICE_US / 1e6)
                held[:] = map(self._lock.acquire, (True,), (left,))
                if not left:
                    break
            if held[0]:
                self._outlast(end)
        except KeyboardInterrupt:
            self._handle.lib.hold.hk_python_interrupt()
            raise
        finally:
            if held[0]:
                self._lock.release()
        return self.done

    def _outlast(self, end: float | None) -> None:
        """The lock is held."""
        handle, status, is_long = self._handle, WAIT_EXPIRED, False
        if handle.spins and self._frame.slot.value is not None:
            status = self._ask(handle._wait_now, 0)
        while not self.done:
            if self._frame.slot.value is None:
                self._settle()
                break
            left = SLICE_US if end is None else min(SLICE_US, int((end - _clock.now()) * 1e6))
            if is_long and end is None and not _threads.is_main():  # it handles no signals
                left = _FOREVER_US
            if left <= 0 or status not in (0, WAIT_EXPIRED):
                break
            status = self._wait_again(left) if is_long else self._ask(handle._wait_free, left)
            is_long = True

    def _wait_again(self, timeout_us: int) -> int:
        """Like _ask, and queues the check for a signal in the same step of the interpreter.

        So the check runs inside the handler of a signal that arrives during this wait.
        """
        check = map(self._handle.lib.hold.hk_python_check_interrupt, (False,))
        wait = map(self._handle._wait_free, (self._frame.place,), (timeout_us,))
        self._status[:] = itertools.chain(wait, check)
        return self._status[0]

    def needs_post(self) -> bool:
        """Returns whether its result is complete only after a poll or a wait."""
        return self._post is not None

    def failure(self) -> BaseException | None:
        """Why it failed; None if it succeeded or is unfinished."""
        return self._failure

    def wait(self, seconds: float | None = None) -> None:
        """Waits for the end.

        Raises its failure; WaitExpired after ``seconds``, which leaves the operation as it is.
        """
        if not self.done:
            try:
                self.waiter = _threads.get_ident()
                self.outlast(seconds)
            finally:
                self.waiter = 0
        if not self.done:
            self._handle.expire(seconds)
        if self._failure is not None:
            self._handle.hold_daemon_thread()
            raise self._failure

    def rest(self) -> None:
        """Waits like outlast(None), asleep without the GIL: what moves is moved by the library's
        own thread, or by who waits otherwise.
        """
        lib, event = self._handle.lib, ctypes.c_void_p()
        with self._lock:
            # For a moment, as in call(): mostly that is all it takes, and spares three wake-ups.
            if self._handle.spins and self._frame.slot.value is not None:
                self._ask(self._handle._wait_free, 0)
            if self._frame.slot.value is not None:
                lib.hold.hk_request_event(self._frame.slot.value, ctypes.addressof(event))
        if event.value:
            lib.free.hk_event_wait(event.value, _FOREVER_US)
            lib.hold.hk_event_destroy(event.value)
        self.outlast(None)
