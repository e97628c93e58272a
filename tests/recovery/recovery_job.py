# SPDX-License-Identifier: Apache-2.0
"""Starts processes of recovery_rank.c, follows their events and compares their histories."""

from __future__ import annotations

import os
import select
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

FAILED, NO_QUORUM = 3, 4  # exit codes
HANG_S = 60


def require(holds: bool, text: str) -> None:
    if not holds:
        raise AssertionError(text)


class Process:
    def __init__(self, command: list[str], variables: dict[str, str], log: Path) -> None:
        self.output, write = os.pipe()
        with log.open("a") as errors:
            self._popen = subprocess.Popen(
                command, env=os.environ | variables, stdout=write, stderr=errors
            )
        os.close(write)
        self._partial = b""
        self.code: int | None = None
        self.is_member = True  # it is expected to survive
        self.is_new = command[-1] == "new"
        self.last = ""
        self.ranks = 0
        self.stepped_at = 0.0  # of its first step in the current communicator
        self.steps: dict[int, str] = {}  # the history hash after such steps, and after the last
        self.resources: list[int] = []
        self.transfers = 0

    def read(self) -> None:
        data = os.read(self.output, 1 << 16)
        if not data:
            os.close(self.output)
            self.code = self._popen.wait()
            # A new rank may fail to join because a member has died.
            was_refused = self.is_new and not self.steps and self.code in (FAILED, NO_QUORUM)
            self.is_member &= not was_refused
        *lines, self._partial = (self._partial + data).split(b"\n")
        for line in lines:
            kind, *fields = line.decode().split()
            if kind == "resources":
                self.resources = [int(field) for field in fields]
                continue
            self.last = kind
            self.transfers += kind == "behind"
            if kind in ("step", "end"):
                self.steps[int(fields[3])] = fields[4]
            if kind == "step":
                self.stepped_at, self.ranks = float(fields[0]), int(fields[2])

    def signal(self, number: int) -> None:
        self._popen.send_signal(number)

    def exclude(self) -> None:
        self.is_member = False

    def kill(self) -> float:
        self.exclude()
        self._popen.kill()
        return time.monotonic()


class Job:
    def __init__(self, program: Path, count: int, variables: dict[str, str]) -> None:
        self._temporary = tempfile.TemporaryDirectory(prefix="hocket-recovery-")
        self._folder = Path(self._temporary.name)
        self._program, self._count = program, count
        self._variables = {"HOCKET_JOB": self._folder.name, **variables}
        self._processes: list[Process] = []

    def __enter__(self) -> Job:
        return self

    def __exit__(self, kind: object, *error: object) -> None:
        if kind:
            print((self._folder / "log").read_text()[-6000:], self._variables, file=sys.stderr)
            for name, p in enumerate(self._processes):
                print(f"process {name + 1}:", p.is_member, p.last, p.ranks, p.code, file=sys.stderr)
        for process in self._processes:
            process.kill()
        self.wait(lambda: all(p.code is not None for p in self._processes), "killed ranks to end")
        self._temporary.cleanup()

    def _spawn(self, variables: dict[str, str], prefix: list[str], *arguments: str) -> Process:
        name = len(self._processes) + 1
        command = [*prefix, *map(str, (self._program, name, self._count, self._folder)), *arguments]
        self._processes.append(Process(command, self._variables | variables, self._folder / "log"))
        return self._processes[-1]

    def start(self, ranks: list[dict[str, str]], prefixes: list[list[str]] | None = None) -> None:
        for rank, variables in enumerate(ranks):
            place = {"HOCKET_RANK": str(rank), "HOCKET_RANKS": str(len(ranks))}
            self._spawn(variables | place, prefixes[rank] if prefixes else [])
        try:
            self.settle(0)
        except AssertionError as error:
            self.__exit__(error)
            raise

    def add(self) -> Process:
        return self._spawn({}, [], "new")

    def members(self) -> list[Process]:
        """Returns the processes that should be running, in rank order."""
        return [p for p in self._processes if p.is_member]

    def transfers(self) -> int:
        return max(p.transfers for p in self._processes)

    def poll(self, seconds: float) -> None:
        running = {p.output: p for p in self._processes if p.code is None}
        for output in select.select(list(running), [], [], seconds)[0]:
            running[output].read()

    def poll_until(self, done: Callable[[], object], seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while not done():
            if time.monotonic() > deadline:
                return False
            self.poll(0.01)
        return True

    def wait(self, done: Callable[[], object], what: str) -> None:
        require(self.poll_until(done, HANG_S), f"waited {HANG_S} s for {what}")

    def settle(self, since: float) -> None:
        """Waits until the members, and only they, have completed a step together."""

        def settled() -> bool:
            members = self.members()
            require(all(p.code is None for p in members), "a surviving rank has ended")
            return all(
                p.last == "step" and p.ranks == len(members) and p.stepped_at > since
                for p in members
            )

        self.wait(settled, "the next step")

    def finish_any(self) -> list[Process]:
        """Ends the job, and returns the ranks that reached its end: they form one communicator."""
        (self._folder / "stop").touch()
        self.wait(lambda: all(p.code is not None for p in self.members()), "the job to end")
        history: dict[int, str] = {}
        for process in self._processes:
            require(process.code != 1, "a rank has found a wrong result")
            for step, value in process.steps.items():
                require(history.setdefault(step, value) == value, f"ranks differ at step {step}")
        require(all(p.code in (0, NO_QUORUM) for p in self.members()), "a rank has failed")
        finished = [p for p in self._processes if p.last == "end"]
        require(len({max(p.steps) for p in finished}) <= 1, "ranks ended at different steps")
        require(all(p.ranks == len(finished) for p in finished), "two sides have continued")
        return finished

    def finish(self) -> None:
        require(self.finish_any() == self.members(), "a surviving rank has not finished")
