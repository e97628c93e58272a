# SPDX-License-Identifier: Apache-2.0
"""Defers a preemption notice, which is a SIGTERM, to the end of the step.

The ranks agree on it by an all_reduce of a few bytes at the end of each step. With gradient
accumulation or local SGD, only the steps that update or synchronize have one.

If the signal also kills DataLoader workers, batches() starts new ones. If another loader fails, the
rank leaves at once, and the others repeat the step.

After a notice in the last step or before break, the program continues, to save the model. A handler
that the program installed before the loop runs at once, but its sys.exit waits for the end of the
step.
"""

from __future__ import annotations

import signal
import threading
from types import FrameType
from typing import Any


class Notice:
    """Handles SIGTERM while it is entered. Only the main thread can install a handler."""

    def __init__(self) -> None:
        self.exit: BaseException | None = None  # to raise after the step, once a notice has come
        self._previous: Any = None
        self.is_left_to_program = False  # its own handler has run, and has not asked to exit

    def __enter__(self) -> Notice:
        if threading.current_thread() is threading.main_thread():
            self._previous = signal.signal(signal.SIGTERM, self._handle)
        return self

    def __exit__(self, *_: object) -> None:
        if self._previous is not None and signal.getsignal(signal.SIGTERM) == self._handle:
            signal.signal(signal.SIGTERM, self._previous)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        """The program's handler runs at once, but an exit that it asks for waits too."""
        self.exit = self.exit or SystemExit(128 + number)
        # A launcher signals a DataLoader's workers too. PyTorch's SIGCHLD handler would then raise
        # at any line, such as in an update. The DataLoader still raises when it lacks a batch.
        if getattr(signal.getsignal(signal.SIGCHLD), "__module__", "").startswith("torch.utils"):
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        try:
            if callable(self._previous):
                self._previous(number, frame)
                self.is_left_to_program = True
        except (SystemExit, KeyboardInterrupt) as error:
            self.exit, self.is_left_to_program = error, False
