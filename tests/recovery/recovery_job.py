# SPDX-License-Identifier: Apache-2.0
"""Starts processes of recovery_rank.c, follows their events and compares their histories."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable
from pathlib import Path

import job

FAILED, NO_QUORUM = 3, 4  # exit codes


def require(holds: bool, text: str) -> None:
    if not holds:
        raise AssertionError(text)


class Rank:
    """What a process has reported up to the last read()."""

    def __init__(self, process: job.Process, is_new: bool) -> None:
        self._process, self.is_new = process, is_new
        self.signal = process.signal
        self.code: int | None = None
        self.is_member = True  # it is expected to survive
        self.last = ""
        self.ranks = 0
        self.stepped_at = 0.0  # of its first step in the current communicator
        self.steps: dict[int, str] = {}  # the history hash after such steps, and after the last
        self.resources: list[int] = []
        self.transfers = 0

    def read(self) -> None:
        self.code = self._process.code  # first, so that no line follows it
        for line in self._process.new_lines():
            kind, *fields = line.split()
            if kind == "resources":
                self.resources = [int(field) for field in fields]
                continue
            self.last = kind
            self.transfers += kind == "behind"
            if kind in ("step", "end"):
                self.steps[int(fields[3])] = fields[4]
            if kind == "step":
                self.stepped_at, self.ranks = float(fields[0]), int(fields[2])
        # A new rank may fail to join because a member has died.
        if self.is_new and not self.steps and self.code in (FAILED, NO_QUORUM):
            self.exclude()

    def exclude(self) -> None:
        self.is_member = False

    def kill(self) -> float:
        self.exclude()
        self.signal(signal.SIGKILL)
        return time.monotonic()


class Job(job.Job):
    def __init__(self, program: Path, count: int, variables: job.Variables) -> None:
        super().__init__(variables)
        self.variables["HOCKET_JOB"] = self.name
        self._program, self._count = program, count
        self._ranks: list[Rank] = []

    def log(self) -> str:
        states = [(r.is_member, r.last, r.ranks) for r in self._ranks]
        return f"{super().log()}{self.variables}\nis a member, last event, ranks: {states}"

    def _spawn(self, variables: job.Variables, host: job.Host, *arguments: str) -> Rank:
        command = [self._program, len(self._ranks) + 1, self._count, self.folder, *arguments]
        process = self.start(command, variables, host, split_errors=True)
        self._ranks.append(Rank(process, is_new="new" in arguments))
        return self._ranks[-1]

    def launch(self, placement: list[job.Host], host_keys: int = 0) -> None:
        """With `host_keys`, ranks pretend to be on so many hosts, round-robin."""
        for rank, host in enumerate(placement):
            key = {"HOCKET_HOST_KEY": rank % host_keys} if host_keys else {}
            self._spawn(self.rank_variables(rank, len(placement)) | key, host)
        self.settle(0)

    def add(self, host: job.Host = job.local) -> Rank:
        return self._spawn({}, host, "new")

    def members(self) -> list[Rank]:
        """Returns the processes that should be running, in rank order."""
        return [p for p in self._ranks if p.is_member]

    def transfers(self) -> int:
        return max(p.transfers for p in self._ranks)

    def follow(self, done: Callable[[], object], what: str) -> None:
        """Reads the ranks' events until done()."""

        def read_and_check() -> object:
            for rank in self._ranks:
                if rank.code is None:
                    rank.read()
            return done()

        job.wait_until(read_and_check, what=what, interval_s=0.002)

    def settle(self, since: float) -> None:
        """Waits until the members, and only they, have completed a step together."""

        def settled() -> bool:
            members = self.members()
            require(all(p.code is None for p in members), "a surviving rank has ended")
            return all(
                p.last == "step" and p.ranks == len(members) and p.stepped_at > since
                for p in members
            )

        self.follow(settled, "the next step")

    def _binding_steps(self, process: Rank) -> dict[int, str]:
        """Leaves out a killed rank's last step if it failed on a peer: survivors may repeat it."""
        steps = dict(process.steps)
        if steps and (process.code or 0) < 0:
            last = max(steps)
            if sum(p.steps.get(last) == steps[last] for p in self._ranks) < process.ranks:
                del steps[last]
        return steps

    def finish_any(self) -> list[Rank]:
        """Ends the job, and returns the ranks that reached its end: they form one communicator."""
        (self.folder / "stop").touch()
        self.follow(lambda: all(p.code is not None for p in self.members()), "the job to end")
        history: dict[int, str] = {}
        for process in self._ranks:
            require(process.code != 1, "a rank has found a wrong result")
            for step, value in self._binding_steps(process).items():
                require(history.setdefault(step, value) == value, f"ranks differ at step {step}")
        require(all(p.code in (0, NO_QUORUM) for p in self.members()), "a rank has failed")
        finished = [p for p in self._ranks if p.last == "end"]
        require(len({max(p.steps) for p in finished}) <= 1, "ranks ended at different steps")
        require(all(p.ranks == len(finished) for p in finished), "two sides have continued")
        return finished

    def finish(self) -> None:
        require(self.finish_any() == self.members(), "a surviving rank has not finished")
