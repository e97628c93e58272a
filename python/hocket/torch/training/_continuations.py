# SPDX-License-Identifier: Apache-2.0
"""Issues collectives that depend on earlier ones, so that no hook has to wait for those.

A thread issues them in the order of their submission, on a communicator that nothing else uses. So
timing cannot change their order, and they need nothing of the program, which may be blocked.
"""

from __future__ import annotations

import weakref
from _queue import SimpleQueue  # gevent replaces the one in `queue`
from collections.abc import Callable
from typing import Any

from ... import _threads
from ..._errors import PeerLeft, PeerLost
from ..._handle import EXIT_SECONDS, exit_hooks
from ..._weak import WeakTable

_queues = WeakTable()  # by backend
_issuing: set[Continuation] = set()
_is_exiting = False


class Continuation:
    """Calls ``wait()`` and then ``issue(backend)``. All ranks create theirs in the same order."""

    def __init__(
        self, backend: Any, wait: Callable[[], object], issue: Callable[[Any], Any]
    ) -> None:
        self._steps: Any = backend, wait, issue
        self._ended, self._result = _threads.Event(), None
        self._error: Exception | None = None
        if backend not in _queues:
            queue: SimpleQueue[Continuation | None] = SimpleQueue()
            _threads.start_loop(Continuation._run, iter(queue.get, None), "hocket-gradients")
            weakref.finalize(backend, queue.put, None).atexit = False  # type: ignore[misc]
            _queues.add(backend, queue)
        _queues.get(backend).put(self)

    def _run(self) -> bool:
        (backend, wait, issue), self._steps = self._steps, None
        try:
            wait()
            _issuing.add(self)
            if not _is_exiting:
                self._result = issue(backend)
        except Exception as error:
            self._error = error
            # Or a peer would wait for this call, and match it with the next one.
            if not isinstance(error, (PeerLost, PeerLeft)):
                backend.abort()
        del backend, wait, issue  # destructors run before the interpreter may end
        _issuing.discard(self)
        self._ended.set()
        return True

    def is_done(self) -> bool:
        return self._ended.is_set

    def result(self) -> Any:
        """Waits for ``issue``, and returns its result or raises the error."""
        self._ended.wait()
        if self._error:
            raise self._error
        return self._result


def _stop() -> None:
    """A thread that is inside PyTorch when the interpreter ends would abort the process."""
    global _is_exiting
    _is_exiting = True
    for continuation in _issuing.copy():
        continuation._ended.wait(EXIT_SECONDS)


exit_hooks.insert(0, _stop)
