# SPDX-License-Identifier: Apache-2.0
"""Works: what a collective returns to torch, and the threads that complete their futures.

A Work is a subclass of torch's own, so that errors come out of wait() with their type through C++
as well. A future is made on demand; its base is completed with nothing, and a continuation returns
the result or raises, which is the one way to put a real error into a future. A thread completes
each future, asleep in the library until then, never the one that moves data: a continuation may
wait for another operation (PowerSGD's does).
"""

from __future__ import annotations

import functools
import os
import sys
import threading
from _queue import SimpleQueue  # gevent replaces that of `queue`
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

import torch
from torch._C import _distributed_c10d as _c10d
from torch._C._distributed_c10d import Work as _Base
from torch.futures import Future

from .... import _threads
from ...._request import Request
from ... import _patches
from ...base._behavior import HOCKET, Behavior
from ...extension._build import torch_version
from . import _accesses

_ZERO = timedelta(0)
_THREAD_NAME = "hocket-futures"
# Before 2.7 C++ does not keep a Python Work alive that it was given, so the latest are kept, the
# results of a few only.
_OLD = torch_version() < (2, 7)
_kept: deque[HocketWork] = deque(maxlen=65536)
_fresh: deque[HocketWork] = deque()
# Stands for the request of an operation that ended well before its call returned.
_FINISHED = Request(None, None, None)  # type: ignore[arg-type]
_FINISHED.done = True


class HocketWork(_Base):
    """An operation of a group.

    May be waited for any number of times, from any thread; dropping it does not stop the operation.
    """

    _request: Any
    _result: list[torch.Tensor]
    _future: Future[Any] | None = None
    _source: Any = None
    _group: object = None
    _behavior = HOCKET
    _callbacks_done: _threads.Event | None = None
    _chunks = 0  # the result has each output in this many pieces
    _row_length = 0  # the future's value is a list of lists of this length

    def wait(self, timeout: timedelta | float | None = _ZERO) -> bool:
        """True when it is there; raises its failure.

        ``timeout`` 0: only the operation's own limit. Expiry harms nothing.
        """
        seconds = None
        if timeout is not _ZERO and timeout:
            seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else float(timeout)
        self._request.wait(seconds)
        # A callback never waits for callbacks, since they may include itself.
        if self._callbacks_done and _threads.current_name() != _THREAD_NAME:
            self._callbacks_done.wait(seconds)
        return True

    def synchronize(self) -> None:
        self._request.wait()

    def is_completed(self) -> bool:
        request = self._request
        return request.poll() and not (request.failure() and request._handle.keeps_threads_blocked)

    def is_success(self) -> bool:
        return self._request.poll() and self._request.failure() is None

    def exception(self) -> BaseException | None:
        return self._request.failure()

    def result(self) -> list[torch.Tensor]:
        if not self._chunks:
            return self._result
        rows = zip(*(t.tensor_split(self._chunks) for t in self._result))
        return [piece for row in rows for piece in row]

    def source_rank(self) -> int:
        """Of a receive: whose message it was, as a rank of the group."""
        if self._source is None:
            raise RuntimeError("source_rank: this is not a receive")
        return self._source if isinstance(self._source, int) else self._source.value

    _source_rank = source_rank

    def get_future(self) -> Future[Any]:
        """Completed with the list of result tensors, or with the failure."""
        if _thread.unwraps:
            raise _Unwrapped(self)
        future = self._future
        if future is None:
            request, n = self._request, self._row_length
            result: list[Any] = self.result()
            if n:
                result = [result[i : i + n] for i in range(0, len(result), n)]
            base: Future[Any] = Future()
            if request.done and request.failure() is None:
                base.set_result(result)
                future = base
            else:
                future = base.then(lambda _: _outcome(request, result))
                if request.done:
                    base.set_result(None)
                else:
                    if self._behavior.waits_for_callbacks:
                        done = self._callbacks_done = _threads.Event()
                        base.add_done_callback(lambda _: done.set())
                    _completers.add(request, base)
            self._future = future
        return future

    def get_future_result(self) -> Future[int]:
        """Completed with WorkResult.SUCCESS (0), or as in Gloo with COMM_ERROR (2)."""
        request = self._request
        return self.get_future().then(lambda _: 0 if request.failure() is None else 2)


class _Thread(threading.local):
    unwraps = False


class _Unwrapped(Exception):
    """Carries a HocketWork out through torch's wrapper."""


_thread = _Thread()


def _unwrap(wrapper: _Base) -> Any:
    """Returns the HocketWork inside, or None for a Work of another backend.

    It asks by get_future, which the wrapper forwards and which never waits. No future is made,
    since each one occupies a thread.
    """
    _thread.unwraps = True
    try:
        wrapper.get_future()
    except _Unwrapped as found:
        return found.args[0]
    except RuntimeError:
        pass  # Gloo's sends and receives have no future
    finally:
        _thread.unwraps = False
    return None


def _forwarded(original: Callable[[Any], Any], name: str) -> Callable[[Any], Any]:
    def method(wrapper: Any) -> Any:
        inner = _unwrap(wrapper) if type(wrapper) is _Base else None
        return original(wrapper) if inner is None else getattr(inner, name)()

    return method


@functools.cache
def forward_through_wrappers() -> None:
    """Makes all methods work on the Works that torch returns for a Backend written in Python."""
    _patches.apply("wrapped_work", _forwarded)


def _outcome(request: Request, result: list[torch.Tensor]) -> list[torch.Tensor]:
    failure = request.failure()
    if failure is not None:
        raise failure
    return result


def work(
    request: Any,
    result: list[torch.Tensor],
    source: Any = None,
    group: object = None,
    behavior: Behavior = HOCKET,
) -> HocketWork:
    """A Work for a request; without one, of an operation that has ended well.

    It keeps ``group`` from being closed.
    """
    w = HocketWork()
    w._group, w._behavior = group, behavior
    w._request = request if request is not None else _FINISHED
    w._result = result
    if source is not None:
        w._source = source
    if _OLD:
        _keep(w)
    return w


def for_reducer(w: HocketWork) -> Any:
    """Waits for ``w`` and returns a C++ Work with its result.

    DDP's reducer does not keep a Python Work alive, and cannot call its result().
    """
    w.wait()
    return _c10d._create_work_from_future(w.get_future())


_in_flight_allowed = getattr(_c10d, "_allow_inflight_collective_as_graph_input", lambda: False)


def register_in_flight(request: Request, result: list[torch.Tensor]) -> None:
    """Lets wait_tensor find the operation, in allow_inflight_collective_as_graph_input_ctx."""
    if _in_flight_allowed():
        # Only wait_tensor removes an entry, so the entry must not keep the tensors alive.
        w = work(request, [])
        for t in result:
            _c10d._register_work(t, w)


def _keep(w: HocketWork) -> None:
    _fresh.append(w)
    if len(_fresh) > 16:
        old = _fresh.popleft()
        if not old._request.done:
            _fresh.append(old)
        else:
            # These are ours and getrefcount's, so only C++ may still wait for it.
            if sys.getrefcount(old) == 2:
                old._result = []
            _kept.append(old)


class _Done(HocketWork):
    """Of calls that ended before they returned, whose caller wants no result."""

    _request, _result = _FINISHED, []

    def wait(self, timeout: Any = None) -> bool:
        return True


DONE = _Done()


class _Completers:
    """Threads that complete futures: one for each that is open, as far as LIMIT goes; they stay for
    the next ones.
    """

    LIMIT = 64

    def __init__(self) -> None:
        self._queue: SimpleQueue[tuple[Request, Future[Any]] | None] = SimpleQueue()
        self._lock = _threads.Lock()
        self._threads: list[_threads.Event] = []  # their ends
        self._open = 0  # futures that wait for completion

    def add(self, request: Request, base: Future[Any]) -> None:
        """Completes ``base`` with None once the request is finished."""
        with self._lock:
            self._open += 1
            if self._open > len(self._threads) and len(self._threads) < self.LIMIT:
                items = iter(self._queue.get, object())
                self._threads.append(_threads.start_loop(self._complete, items, _THREAD_NAME))
        self._queue.put((request, base))

    def _complete(self, item: tuple[Request, Future[Any]] | None) -> bool:
        if item is None:
            return False
        request, base = item
        request.rest()
        try:
            if not (request.failure() and request._handle.keeps_threads_blocked):
                base.set_result(None)
        except RuntimeError:
            pass  # a continuation raised: that is in its own future
        finally:
            with self._lock:
                self._open -= 1
        return True

    def stop(self, seconds: float) -> None:
        """Ends the threads, those that are idle at once; the groups are to be shut down before."""
        with self._lock:
            threads, self._threads = self._threads, []
        for _ in threads:
            self._queue.put(None)
        for thread in threads:
            thread.wait(seconds)


_completers = _Completers()
_output_writers = _Completers()  # separate, so that receives that stay posted block no future


def finish_in_background(request: Request) -> None:
    """Has a thread wait for it, so that its outputs are written even if the program never waits."""
    _output_writers.add(request, Future())


# ---- Under a profiler


_event_enders = _Completers()
_open_events: dict[_EventEnd, bool] = {}
_events_lock = _threads.RLock()
_watch_profilers = functools.cache(lambda: _patches.apply("profiler_stop", _ending_events))


class _EventEnd(Future[None]):
    """Complete it in another thread: that is how a profiler knows an asynchronous event."""

    def set_result(self, result: None) -> None:
        with _events_lock:
            if _open_events.pop(self, False):
                super().set_result(result)


def _ending_events(disable: Callable[[], Any], _name: str) -> Callable[[], Any]:
    def disable_profiler() -> Any:
        with _events_lock:
            while _open_events:
                _threads.start(lambda: Future.set_result(_open_events.popitem()[0], None)).wait()
            return disable()

    return disable_profiler


@contextmanager
def event(title: str, inputs: list[torch.Tensor]) -> Iterator[None]:
    """Records what is done inside, or up to a request's end if it is taken from the call."""
    call, end = _accesses.current.call, _EventEnd()
    with _events_lock:
        _watch_profilers()
        record = torch.autograd._record_function_with_args_enter(title, *inputs)
        torch.ops.profiler._call_end_callbacks_on_jit_fut._RecordFunction(record, end)
        _open_events[end] = True
    if is_offered := torch.autograd.profiler._is_profiler_enabled:  # else its stop is not seen
        call.events.append(lambda request: _event_enders.add(request, end))
    try:
        yield
    finally:
        if call.take_events() or not is_offered:
            _threads.start(lambda: end.set_result(None)).wait()


def _after_fork() -> None:
    """The threads are the parent's."""
    global _completers, _output_writers, _event_enders, _events_lock
    _completers, _output_writers = _Completers(), _Completers()
    _event_enders, _events_lock = _Completers(), _threads.RLock()


os.register_at_fork(after_in_child=_after_fork)


def stop(seconds: float = 2.0) -> None:
    """Ends the threads that complete futures."""
    _completers.stop(seconds)
    _output_writers.stop(seconds)
    _event_enders.stop(seconds)
