# SPDX-License-Identifier: Apache-2.0
"""The job of one round of tests/campaigns/run, and the events that its ranks (rank.py) report."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import select
import time
from collections.abc import Callable, Collection, Sequence
from typing import Any, NamedTuple

import job
import rank as rank_program
import testbed

# What a rank is doing, by the first letter of its call.
DOING = {
    "a": "all_reduce",
    "b": "barrier",
    "c": "creating, from the start",
    "d": "creating, from another",
    "g": "creating a group",
    "f": "destroying",
    "p": "sending and receiving",
    "-": "between two calls",
}


class Line(NamedTuple):
    rank: int
    at: float
    word: str
    text: str


class Job(job.Job):
    """Starts the ranks of a round of rounds.py when its context is entered."""

    def __init__(self, round: Any) -> None:
        super().__init__()
        self.round, self.ranks = round, round.task["ranks"]
        self.lines: list[Line] = []
        self.pids: dict[int, int] = {}  # by rank
        self._pidfds: dict[int, int] = {}  # of running ranks, which may be a launcher's children
        self._partial = b""
        os.mkfifo(self.folder / "said")
        self._pipe = os.open(self.folder / "said", os.O_RDWR | os.O_NONBLOCK)
        (self.folder / "doing").write_bytes(b"-" * self.ranks)

    def __enter__(self) -> Job:
        launcher = self.round.launcher() or ()
        for rank in range(1 if launcher else self.ranks):
            variables = {"TMPDIR": self.folder, "HOCKET_JOB": self.name}
            variables |= self.round.environment(rank)
            process = self.fork(functools.partial(self._run_rank, rank, launcher), variables)
            if not launcher:
                self._watch(rank, process.pid)
        for _ in range(self.round.hogs):
            self.start(["sh", "-c", "while :; do :; done"])
        return self

    def close(self) -> None:
        super().close()
        for file in (self._pipe, *self._pidfds):
            os.close(file)

    def _run_rank(self, rank: int, launcher: Sequence[str]) -> None:
        task = {**self.round.task, "folder": str(self.folder), "rank": rank}
        if launcher:
            testbed.mount_private_tmpfs("/dev/shm")  # a killed MPI job leaves files there
        self.round.enter(rank)
        if python := self.round.library.python:
            command = [*launcher, python, rank_program.__file__, json.dumps(task)]
            os.execv(command[0], command)
        rank_program.live(task)  # type: ignore[no-untyped-call]

    def _watch(self, rank: int, pid: int) -> None:
        if rank not in self.pids:
            self.pids[rank] = pid
            self._pidfds[os.pidfd_open(pid)] = rank

    def _read_events(self) -> None:
        """Blocks briefly, so that the time of a rank's end is exact."""
        ready = select.select([self._pipe, *self._pidfds], [], [], 0.05)[0]
        if self._pipe in ready:
            *whole, self._partial = (self._partial + os.read(self._pipe, 65536)).split(b"\n")
            for text in whole:
                rank, at, word, *more = text.decode().split(" ", 3)
                self.lines.append(Line(int(rank), float(at), word, "".join(more)))
                if word == "up":
                    self._watch(int(rank), int(more[0]))
        for ended in set(ready) - {self._pipe}:
            self.lines.append(Line(self._pidfds.pop(ended), time.monotonic(), "ended", ""))
            os.close(ended)

    def listen(self, seconds: float, enough: Callable[[], object]) -> bool:
        """Collects events until enough() or the timeout. Returns whether it was enough."""
        if enough():
            return True
        with contextlib.suppress(TimeoutError):
            job.wait_until(self._read_events, lambda _: enough(), timeout_s=seconds, interval_s=0)
            return True
        return False

    def said(self, word: str, ranks: Collection[int] | None = None) -> dict[int, Line]:
        """Returns the first such line of each rank."""
        found: dict[int, Line] = {}
        for line in self.lines:
            if line.word == word and (ranks is None or line.rank in ranks):
                found.setdefault(line.rank, line)
        return found

    def wait_for(self, word: str, ranks: Collection[int], seconds: float) -> bool:
        return self.listen(seconds, lambda: len(self.said(word, ranks)) == len(ranks))

    def doing(self, rank: int) -> str:
        return DOING[chr((self.folder / "doing").read_bytes()[rank])]

    def log(self) -> str:
        return "".join(process.output for process in self.processes)
