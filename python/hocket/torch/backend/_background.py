# SPDX-License-Identifier: Apache-2.0
"""Runs a collective of several steps in a thread, behind a Request."""

from __future__ import annotations

from collections.abc import Callable

from ... import _clock, _threads
from ..._handle import Handle
from ..._request import SLICE_US, Frame, Request

THREAD_NAME = "hocket-steps"


class BackgroundRequest(Request):
    """Counts as pending on its handle until ``steps`` and then ``on_end`` have returned."""

    def __init__(
        self,
        handle: Handle,
        steps: Callable[[], None],
        on_end: Callable[[BaseException | None], None] = lambda _: None,
    ) -> None:
        super().__init__(handle, Frame(), None)
        self.is_collective = True
        self._ended = _threads.Event()
        handle._pending[self._frame] = self
        try:
            _threads.start(lambda: self._run(steps, on_end), THREAD_NAME)
        except RuntimeError:  # no thread can start while the interpreter ends
            self._run(steps, on_end)

    def _run(
        self, steps: Callable[[], None], on_end: Callable[[BaseException | None], None]
    ) -> None:
        try:
            steps()
        except Exception as error:
            self._failure = error
        on_end(self._failure)
        self.done = True
        self._handle._pending.pop(self._frame, None)
        self._ended.set()

    def poll(self) -> bool:
        return self.done

    def outlast(self, seconds: float | None) -> bool:
        deadline = _clock.now() + (float("inf") if seconds is None else seconds)
        while not self.done and (left := deadline - _clock.now()) > 0:
            self._ended.wait(min(left, SLICE_US / 1e6))
        return self.done

    def rest(self) -> None:
        self._ended.wait()
