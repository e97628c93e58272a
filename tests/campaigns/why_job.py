# SPDX-License-Identifier: Apache-2.0
"""Runs the job of one fault of tests/campaigns/why until the moment at which a user would ask."""

from __future__ import annotations

import contextlib
import ctypes
import functools
import math
import os
import resource
import signal
import struct
import time
from collections.abc import Callable
from pathlib import Path

import job
import testbed
from why_faults import Fault

ASK_INTERVAL_S = 0.3
GRACE_S = 0.5  # between a launcher's SIGTERM and its SIGKILL
NOBODY, PR_SET_DUMPABLE = 65534, 4
AS_NOBODY = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]


def drop_root(home: Path) -> None:
    """Root only sets the hosts up."""
    if not os.getuid():
        os.environ["HOME"] = str(home)
        os.setgroups([])
        os.setgid(NOBODY)
        os.setuid(NOBODY)
        ctypes.CDLL(None).prctl(PR_SET_DUMPABLE, 1, 0, 0, 0)  # as after an exec


class NotInjected(Exception):
    """The job did not reach the state that the fault describes."""


class Job(job.Job):
    """Keeps scripts, logs and a folder of records per host in its folder."""

    def __init__(self, fault: Fault, parent: Path, c_program: Path, hocket: Path) -> None:
        super().__init__(parent=str(parent))
        self.fault, self.c_program, self.hocket = fault, c_program, hocket
        self.earlier_answers: list[str] = []
        self._ask_at = math.inf
        self.records = [self.folder / f"host{host}" for host in sorted(set(fault.hosts))]

    def launch(self) -> None:
        fault = self.fault
        if fault.two_hosts:
            testbed.create(2)
            self.variables |= {"MASTER_ADDR": testbed.address(0), "MASTER_PORT": 29500}
        else:
            self.variables["HOCKET_JOB"] = self.name
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        for folder in self.records:
            folder.mkdir(mode=0o700)
        for rank, lines in enumerate(fault.scripts):
            script = [line.argument() for line in lines]
            (self.folder / f"script{rank}").write_text("\n".join(script) + "\n")
            (position := self.folder / f"position{rank}").write_bytes(struct.pack("i", -1))
            for path in (
                () if os.getuid() else (self.folder.parent, self.folder, position, *self.records)
            ):
                os.chown(path, NOBODY, NOBODY)
            variables = {"RANK": rank, "WORLD_SIZE": len(fault.hosts)}
            self.fork(functools.partial(self._run_rank, rank, position, script), variables)

    def _run_rank(self, rank: int, position: Path, script: list[str]) -> None:
        fault = self.fault
        os.environ["HOCKET_FLIGHT_RECORDER"] = str(self.records[fault.hosts[rank]])
        if fault.two_hosts:
            testbed.enter(fault.hosts[rank])
        else:
            os.environ.update(LOCAL_RANK=str(rank), LOCAL_WORLD_SIZE=str(len(fault.hosts)))
        drop_root(self.folder)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        if fault.variant == "before_init" and rank == fault.victim:
            others = len(fault.hosts) - 1
            job.wait_until(lambda: len(list(self.records[0].glob("*.hkflight"))) == others)
            os.write(os.open(position, os.O_WRONLY), struct.pack("i", fault.line))
            signal.pause()
        if fault.program == "c":
            os.execv(self.c_program, [str(self.c_program), "--position", str(position), *script])
        import why_torch

        store = "env://" if fault.two_hosts else f"file://{self.folder}/store"
        os.environ["GLOO_SOCKET_IFNAME"] = "eth0" if fault.two_hosts else "lo"
        why_torch.main(fault, position, store)

    def positions(self) -> list[int]:
        files = (self.folder / f"position{rank}" for rank in range(len(self.fault.hosts)))
        return [struct.unpack("i", file.read_bytes())[0] for file in files]

    def exit_codes(self) -> list[int | None]:
        return [process.code for process in self.processes]

    def _expect(self, what: str, done: Callable[[], bool]) -> None:
        def check() -> bool:
            if done():
                return True
            if time.monotonic() >= self._ask_at:
                self.earlier_answers.append(self.ask("--json"))
                self._ask_at = time.monotonic() + ASK_INTERVAL_S
            return False

        try:
            job.wait_until(check, what=what, interval_s=0.005)
        except TimeoutError as error:
            raise NotInjected(str(error)) from None

    def _await_hang(self) -> None:
        """Returns when no rank has advanced in its script for `wait_s`."""
        last, since = self.positions(), time.monotonic()

        def hangs() -> bool:
            nonlocal last, since
            if (now := self.positions()) != last:
                last, since = now, time.monotonic()
            return time.monotonic() - since > self.fault.wait_s

        self._expect("the job to hang", hangs)

    def inject(self) -> None:
        """Waits for the fault or causes it, and then brings the job to the fault's ending."""
        fault = self.fault
        self._expect("the fault's line", lambda: self.positions()[fault.victim] >= fault.line)
        if fault.variant.endswith("_running") or fault.cause == "unreachable":
            time.sleep(0.1)
            if fault.cause == "unreachable":
                testbed.cut(fault.hosts[fault.victim], fault.variant)
            else:
                number = signal.SIGKILL if fault.cause == "died" else signal.SIGSTOP
                self.processes[fault.victim].signal(number)
        self._ask_at = time.monotonic() + ASK_INTERVAL_S
        if fault.cause == "none":
            until = time.monotonic() + fault.wait_s
            self._expect("a healthy period", lambda: time.monotonic() > until)
        elif fault.ending == "failure":
            # An omitted call can also let all ranks finish, with a warning.
            self._expect("a failure", lambda: any(self.exit_codes()) or not self.running())
            with contextlib.suppress(TimeoutError):
                self.wait(fault.grace_s)
            self.kill(GRACE_S)
        else:
            if fault.cause == "died":
                victim = self.processes[fault.victim]
                self._expect("the victim to end", lambda: victim.code is not None)
            self._await_hang()
        if fault.ending in ("SIGINT", "SIGSEGV"):
            for process in self.running():
                process.signal(signal.Signals[fault.ending])
            with contextlib.suppress(TimeoutError):
                self.wait(4 * GRACE_S)
        if fault.ending.startswith("SIG"):
            self.kill(GRACE_S if fault.ending == "SIGTERM" else 0)

    def ask(self, *options: str) -> str:
        """Returns what `hocket why` prints on the observer's host, or its error."""
        fault = self.fault
        both = fault.two_hosts and not self.running() and not fault.local_only
        command = [self.hocket, "why", *options, *(self.records if both else [])]
        variables = {"HOCKET_FLIGHT_RECORDER": self.records[fault.asked_on]}
        host = job.emulated(fault.asked_on) if fault.two_hosts else job.local
        try:
            done = job.run(
                [*AS_NOBODY * (not os.getuid()), *command], variables, host, split_errors=True
            )
        except TimeoutError:
            return f"no answer within {job.TIMEOUT_S:g} s"
        return done.stderr if done.returncode else done.stdout
