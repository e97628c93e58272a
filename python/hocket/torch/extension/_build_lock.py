# SPDX-License-Identifier: Apache-2.0
"""Lets one process at a time build the extension, on any file system and across hosts.

The lock is the build's folder, PREFIX0: mkdir is atomic even where flock fails or is local to a
host. If the heartbeat in folder PREFIXn stops, whoever creates PREFIXn+1 takes over. No clocks of
different hosts are compared. Two builds at once would waste time, but harm nothing.
"""

from __future__ import annotations

import contextlib
import shutil
import sys
import time
from pathlib import Path

from ..._errors import escaped

HEARTBEAT_TIMEOUT_SECONDS = 20.0


def report(text: str) -> None:
    # One write, so that the output of other ranks cannot split the line.
    with contextlib.suppress(OSError):  # the descriptor may be closed
        print(f"hocket: {escaped(text)}\n", end="", file=sys.stderr, flush=True)


class BuildLock:
    def __init__(self, cache: Path, prefix: str, job: str) -> None:
        """``job`` is the same on all ranks of a job, of which only one reports a wait."""
        self._cache, self._prefix, self._marker = cache, prefix, f"job-{job}"
        self._seen: tuple[int, str] | None = None
        self._seen_at = 0.0
        self._has_reported = False

    def _folder(self, number: int) -> Path:
        return self._cache / f"{self._prefix}{number}"

    def try_acquire(self) -> Path | None:
        """Returns a new folder, whose removal releases the lock, or None while another builds."""
        names = (path.name[len(self._prefix) :] for path in self._cache.glob(f"{self._prefix}*"))
        numbers = sorted(int(name) for name in names if name.isdecimal())
        if numbers and self._is_alive(numbers[-1]):
            return None
        folder = self._folder(numbers[-1] + 1 if numbers else 0)
        try:
            folder.mkdir()
        except FileExistsError:
            return None
        (folder / self._marker).touch()
        for number in numbers:
            shutil.rmtree(self._folder(number), ignore_errors=True)
        return folder

    def _is_alive(self, number: int) -> bool:
        folder, heartbeat = self._folder(number), ""
        with contextlib.suppress(OSError):
            heartbeat = (folder / "heartbeat").read_text("utf-8", "replace")
        if (number, heartbeat) != self._seen:
            self._seen, self._seen_at = (number, heartbeat), time.monotonic()
            if heartbeat and not self._has_reported:
                self._report_wait(folder, heartbeat.partition("\n")[0])
        return time.monotonic() - self._seen_at < HEARTBEAT_TIMEOUT_SECONDS

    def _report_wait(self, folder: Path, owner: str) -> None:
        self._has_reported = True
        try:
            (folder / self._marker).touch(exist_ok=False)
        except PermissionError:  # another user's folder, so each rank reports
            pass
        except OSError:
            return
        report(f"waiting for {owner}, which is compiling the PyTorch backend into {self._cache}")
