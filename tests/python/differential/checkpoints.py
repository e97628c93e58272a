# SPDX-License-Identifier: Apache-2.0
"""Synchronizes ranks through shared memory, without calling the backend under test."""

from __future__ import annotations

import multiprocessing
import time
from collections.abc import Callable, Collection

POLL_INTERVAL_S = 0.001
_GONE = 2**62


def poll(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Returns whether `condition` became true in time."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_INTERVAL_S)
    return True


class Checkpoints:
    """Counts how many checkpoints each rank has passed. All ranks must pass the same ones."""

    def __init__(self, ranks: int, timeout_s: float) -> None:
        """Call it before forking the ranks."""
        self._counts = multiprocessing.RawArray("q", ranks)
        self.pids = multiprocessing.RawArray("q", ranks)  # each rank enters its own
        self.timeout_s = timeout_s

    def reset(self) -> None:
        """Call it between programs."""
        self._counts[:] = [0] * len(self._counts)

    def arrive(self, rank: int, awaited: Collection[int] = (), what: str = "arrive") -> int:
        """Passes the next checkpoint and returns its number, once the `awaited` ranks have too."""
        self._counts[rank] += 1
        self.wait(awaited, self._counts[rank], what)
        return int(self._counts[rank])

    def mark_gone(self, rank: int) -> None:
        self._counts[rank] = _GONE

    def wait_until_gone(self, ranks: Collection[int]) -> None:
        self.wait(ranks, _GONE, "leave")

    def late(self, ranks: Collection[int], count: int) -> list[int]:
        return [rank for rank in ranks if self._counts[rank] < count]

    def wait(self, ranks: Collection[int], count: int, what: str) -> None:
        if not poll(lambda: not self.late(ranks, count), self.timeout_s):
            late = self.late(ranks, count)
            raise TimeoutError(f"ranks {late} did not {what} within {self.timeout_s:g} s")
