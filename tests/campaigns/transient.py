# SPDX-License-Identifier: Apache-2.0
"""Rounds of tests/campaigns/run in which the fault ends after 1 to 30 s. The job runs at default
settings, and must finish with correct sums.
"""

from __future__ import annotations

import os
import pathlib
import random
import signal
import time
from typing import Any

import round_job
import rounds

# Short ones come first, for --quick. The length is coprime to the numbers of workloads and cuts.
SECONDS = [5, 1, 6, 2, 4, 3, 30, 8, 11, 14, 17, 20, 25]
BOOTSTRAP_SECONDS = 20  # the default timeout of a bootstrap is 30 s
WARNED_SECONDS = 5  # a fault this long must cause the warning that is due after 3 s
RECOVERY_SECONDS = 60  # TCP doubles its retransmission interval throughout an outage
DROPS = ["both directions", "to it", "from it"]


class Transient:
    """Injects a fault of rounds.py, undoes it, and expects the job to finish."""

    warning = ""

    def __init__(self, fault: Any, number: int) -> None:
        self.fault, self.seconds = fault, SECONDS[number % len(SECONDS)]
        fault.timeouts = {}
        fault.task["finishes"] = True
        if fault.task["act"] == "meet":
            self.seconds, self.warning = min(self.seconds, BOOTSTRAP_SECONDS), ""

    def disturb(self, running: Any) -> None:
        self.fault.strike(running)
        time.sleep(self.seconds)
        self.fault.undo(running)

    def run(self) -> tuple[list[Any], list[str]]:
        """Returns no reports, and the complaints."""
        everyone = set(range(self.fault.task["ranks"]))
        with round_job.Job(self.fault) as running:
            if not running.wait_for("goes_on", everyone, RECOVERY_SECONDS):
                return [], ["the job did not start", *self.fault.lines(running, 0)]
            time.sleep(self.fault.delay)
            begin = time.monotonic()
            self.disturb(running)
            pathlib.Path(running.folder, "finish").touch()
            running.wait_for("left", everyone, RECOVERY_SECONDS)
            complaint = self.judge(running, everyone)
            if not complaint:
                return [], []
            lines = [*self.fault.lines(running, begin), *running.log().splitlines()]
            return [], [f"{self.seconds} s: {complaint}", *lines]

    def judge(self, running: Any, everyone: set[int]) -> str:
        if running.said("wrong"):
            return "a sum is wrong"
        if running.said("told") or running.said("not_freed"):
            return "a call failed"
        if set(running.said("left")) != everyone:
            return "the job did not finish"
        if self.seconds >= WARNED_SECONDS and self.warning not in running.log():
            return f"no rank warned '{self.warning}'"
        return ""


class Paused(Transient):
    """One rank is stopped and continued."""

    warning = "is stopped: silent for"

    def __init__(self, number: int, *others: Any) -> None:
        super().__init__(rounds.Stopped(number, *others), number)


class Suspended(Paused):
    """A scheduler suspends all ranks and resumes them, one after another."""

    warning = ""

    def disturb(self, running: Any) -> None:
        chance = random.Random(self.fault.delay)
        for number, seconds in (signal.SIGSTOP, self.seconds), (signal.SIGCONT, 0):
            for rank in chance.sample(sorted(running.pids), len(running.pids)):
                os.kill(running.pids[rank], number)
                time.sleep(chance.uniform(0, 0.2))
            time.sleep(seconds)


class Outage(Transient):
    """The packets of one of three emulated hosts are dropped."""

    warning = "is not reachable: silent for"

    def __init__(self, number: int, *others: Any) -> None:
        super().__init__(rounds.Cut(number, *others), number)
        self.fault.how = DROPS[(number + number // len(rounds.ACTS)) % len(DROPS)]


FAULTS = {"paused": Paused, "suspended": Suspended, "outage": Outage}
