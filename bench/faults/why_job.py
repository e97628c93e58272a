# SPDX-License-Identifier: Apache-2.0
"""Runs the job of one fault of bench/faults/why until the moment at which a user would ask."""

from __future__ import annotations

import contextlib
import ctypes
import functools
import os
import resource
import signal
import struct
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path

import testbed
from why_faults import Fault

PR_SET_PDEATHSIG = 1
LIMIT_S = 60
POLL_S = 0.02


class NotInjected(Exception):
    """The job did not reach the state that the fault describes."""


def fork(function: Callable[[], object]) -> int:
    """Runs the function in a child process that cannot outlive this one."""
    sys.stdout.flush()
    if pid := os.fork():
        return pid
    try:
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        function()
        os._exit(0)
    except Exception:
        traceback.print_exc()
    finally:
        os._exit(1)


class Job:
    """Keeps scripts, logs and a folder of records per host in `folder`."""

    def __init__(self, fault: Fault, folder: Path, c_program: Path) -> None:
        self.fault, self.folder, self.c_program = fault, folder, c_program
        self.records = [folder / f"host{host}" for host in sorted(set(fault.hosts))]
        self.running: dict[int, int] = {}  # rank: pid
        self.exit_codes: dict[int, int] = {}

    def start(self) -> None:
        if self.fault.two_hosts:
            testbed.create(2)
        for folder in self.records:
            folder.mkdir(mode=0o700)
        for rank, lines in enumerate(self.fault.scripts):
            text = "".join(" ".join(map(str, line)) + "\n" for line in lines)
            (self.folder / f"script{rank}").write_text(text)
            (self.folder / f"position{rank}").write_bytes(struct.pack("i", -1))
            self.running[rank] = fork(functools.partial(self._run_rank, rank))

    def _enter(self, host: int) -> None:
        os.environ["HOCKET_FLIGHT_RECORDER"] = str(self.records[host])
        if self.fault.two_hosts:
            testbed.enter(host)

    def _run_rank(self, rank: int) -> None:
        fault, position = self.fault, self.folder / f"position{rank}"
        log = os.open(self.folder / f"log{rank}", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        os.dup2(log, 1)
        os.dup2(log, 2)
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        self._enter(fault.hosts[rank])
        os.environ.update(RANK=str(rank), WORLD_SIZE=str(len(fault.hosts)))
        if fault.two_hosts:
            os.environ.update(MASTER_ADDR=testbed.address(0), MASTER_PORT="29500")
        else:
            os.environ["HOCKET_JOB"] = f"why-{os.getppid()}"
        if fault.program == "c":
            os.execv(self.c_program, (self.c_program, self.folder / f"script{rank}", position))
        import why_torch

        store = "env://" if fault.two_hosts else f"file://{self.folder}/store"
        why_torch.main(fault.scripts[rank], position, store)

    def positions(self) -> list[int]:
        files = (self.folder / f"position{rank}" for rank in range(len(self.fault.hosts)))
        return [struct.unpack("i", file.read_bytes())[0] for file in files]

    def _poll(self, done: Callable[[], bool], limit_s: float) -> bool:
        deadline = time.monotonic() + limit_s
        while True:
            for rank, pid in list(self.running.items()):
                ended, status = os.waitpid(pid, os.WNOHANG)
                if ended:
                    del self.running[rank]
                    self.exit_codes[rank] = os.waitstatus_to_exitcode(status)
            if done() or time.monotonic() > deadline:
                return done()
            time.sleep(POLL_S)

    def _expect(self, what: str, done: Callable[[], bool]) -> None:
        if not self._poll(done, LIMIT_S):
            raise NotInjected(f"waited {LIMIT_S} s for {what}")

    def _await_hang(self) -> None:
        """Returns when no rank has advanced in its script for `wait_s`."""
        last, since = self.positions(), time.monotonic()

        def hangs() -> bool:
            nonlocal last, since
            if (now := self.positions()) != last:
                last, since = now, time.monotonic()
            return time.monotonic() - since > self.fault.wait_s

        self._expect("the job to hang", hangs)

    def kill(self, first: signal.Signals = signal.SIGKILL) -> None:
        """Ends the ranks one by one, as a launcher does. A stopped rank needs the SIGKILL."""
        for number, limit_s in (first, 0.5), (signal.SIGKILL, LIMIT_S):
            for pid in self.running.values():
                os.kill(pid, number)
            self._poll(lambda: not self.running, limit_s)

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
                os.kill(self.running[fault.victim], number)
        if fault.cause == "none":
            time.sleep(fault.wait_s)
        elif fault.ending == "failure":
            # An omitted call can also let all ranks finish, with a warning.
            self._expect("a failure", lambda: any(self.exit_codes.values()) or not self.running)
            self._poll(lambda: not self.running, fault.grace_s)
            self.kill(signal.SIGTERM)
        else:
            if fault.cause == "died":
                self._expect("the victim to end", lambda: fault.victim in self.exit_codes)
            self._await_hang()
            if fault.ending != "live":
                self.kill(signal.Signals[fault.ending])

    def ask(self, hocket: Path, *options: str) -> str:
        """Returns what `hocket why` prints on the observer's host, or its error."""
        fault = self.fault
        both = fault.two_hosts and not self.running and not fault.local_only
        with contextlib.suppress(subprocess.TimeoutExpired):
            done = subprocess.run(
                [str(hocket), "why", *options, *(map(str, self.records) if both else [])],
                preexec_fn=lambda: self._enter(fault.asked_on),
                capture_output=True,
                text=True,
                timeout=LIMIT_S,
            )
            return done.stderr if done.returncode else done.stdout
        return f"no answer within {LIMIT_S} s"
