# SPDX-License-Identifier: Apache-2.0
"""Starts jobs in order, as the CPUs and the time budget allow, and stores their verdicts."""

from __future__ import annotations

import os
import signal
import time

from config import BUILD, Job
from history import Verdicts
from process import Process

SHARD_LIMIT_S = 20 * 60
MARGIN = 1.25  # on the expected time of an optional job


class Scheduler:
    def __init__(self, verdicts: Verdicts, full: bool, budget_s: float) -> None:
        self.verdicts, self.full, self.budget_s = verdicts, full, budget_s
        self.began = time.monotonic()
        self.running: list[Process] = []
        self.ended: dict[str, Process] = {}
        self.not_run: dict[str, str] = {}  # the reasons
        self.is_interrupted = False
        for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
            if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
                signal.signal(number, self._interrupt)

    def _interrupt(self, *_: object) -> None:
        self.is_interrupted = True

    def elapsed_s(self) -> float:
        return time.monotonic() - self.began

    def _expected_s(self, job: Job) -> float:
        """Scales the job's time if the jobs so far took longer than theirs."""
        took = sum(process.seconds for process in self.ended.values())
        listed = sum(process.job.seconds for process in self.ended.values())
        return MARGIN * job.seconds * max(1, took / max(1, listed))

    def _must_wait(self, job: Job) -> bool:
        others = [process.job for process in self.running]
        slots = len(os.sched_getaffinity(0)) + (not self.full)  # sampled stages often wait
        return len(others) >= slots or any("alone" in job.flags | other.flags for other in others)

    def _lack_of_time(self, job: Job) -> str:
        left_s, needed_s = self.budget_s - self.elapsed_s(), self._expected_s(job)
        if "alone" in job.flags:
            left_s -= max([0, *(self._expected_s(p.job) - p.seconds for p in self.running)])
        return f"needs {needed_s:.0f} s, {max(0, left_s):.0f} left" if needed_s > left_s else ""

    def _collect(self) -> None:
        for process in [process for process in self.running if process.poll()]:
            self.running.remove(process)
            self.ended[process.job.name] = process
            if process.job.name != BUILD:
                self.verdicts.store(process.job, process.result == "ok", process.seconds)

    def _stop_reason(self) -> str:
        if self.is_interrupted:
            return "interrupted"
        build = self.ended.get(BUILD)
        return "the build failed" if build and build.result != "ok" else ""

    def run(self, required: list[Job], optional: list[Job]) -> None:
        queue = required + optional
        try:
            while (queue or self.running) and not self._stop_reason():
                # The shards of a stage share its folders, so they run one at a time.
                busy = {process.job.stage for process in self.running}
                job = next((job for job in queue if job.stage not in busy), None)
                if job and job in optional and (reason := self._lack_of_time(job)):
                    self.not_run[job.name] = f"no recent change; {reason}"
                    queue.remove(job)
                elif job and not self._must_wait(job):
                    # Timeouts only guard against hangs.
                    timeout_s = 3 * SHARD_LIMIT_S if self.full else 10 * max(1, job.seconds)
                    self.running.append(Process(job, timeout_s))
                    queue.remove(job)
                else:
                    time.sleep(0.05)
                    self._collect()
        finally:
            for process in self.running:
                process.cancel()
        for job in queue + [process.job for process in self.running]:
            self.not_run[job.name] = self._stop_reason()
