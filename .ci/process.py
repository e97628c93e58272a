# SPDX-License-Identifier: Apache-2.0
"""Runs one job, and judges its exit code and skips."""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from config import Job

LOGS = Path("build/ci")
TIMED_OUT = 124  # the exit code of timeout(1)
# With these a job could pass on fewer tests, or on another build.
IGNORED_VARIABLES = re.compile(
    r"ARGS|BUILD|GOAL|JAX|JAX_PROGRAMS|ROUNDS|MAKEFLAGS|C(MAKE|TEST)_FLAGS|PYTEST_ADDOPTS"
    r"|HOCKET_TORCH_BACKEND|HOCKET_TEST_(?!SAMPLE).*"
)


def lock_logs() -> None:
    """Keeps other runs out of this checkout until this process ends."""
    LOGS.mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(LOGS, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise ValueError("another run uses this checkout: wait, or use another clone") from None


def environment() -> dict[str, str]:
    kept = {name: os.environ[name] for name in os.environ if not IGNORED_VARIABLES.fullmatch(name)}
    ccache = {"CMAKE_C_COMPILER_LAUNCHER": shutil.which("ccache") or "", "CCACHE_NOHASHDIR": "1"}
    return kept | ccache | {"HOCKET_WERROR": "1"}


def unexpected_skips(stage: str, output: str) -> list[str]:
    """Finds those of a script, of pytest's summary and of tests/run."""
    skips = re.findall(r"^(?:SKIP:|SKIPPED \[\d+\]|XFAIL) (.*)", output, re.M)
    for block in re.findall(r"^Skipped:\n((?:.+\n?)*)", output, re.M):
        skips += re.findall(r"^  (.*)", block, re.M)
    allowed = re.findall(r"^[^#\n].*", Path(".ci/allowed-skips").read_text(), re.M)
    lines = (f"{stage}: {skip}" for skip in skips)
    return [line for line in lines if not any(re.search(pattern, line) for pattern in allowed)]


class Process:
    """A job in its own process group. It writes to a file: a leaked daemon would block a pipe."""

    def __init__(self, job: Job, timeout_s: int) -> None:
        self.job, self.timeout_s = job, timeout_s
        self.log = LOGS / f"{job.name}.log"
        self.result = ""  # "ok" or "FAILED...", once it has ended
        self.seconds = self._printed_bytes = 0
        self._began = time.monotonic()
        command = job.command
        if "alone" not in job.flags:
            # The build is up to date, and two processes must not check that at once.
            command = re.sub("^make ", "make -o all -o setup -o test-python ", command)
        print(f"=== {job.name}: {job.command}")
        # If this process is killed, timeout gets a signal and passes it to the group.
        timeout = ["setpriv", "--pdeathsig=TERM", "timeout", "--kill-after=10", str(timeout_s)]
        self.log.unlink(missing_ok=True)
        with self.log.open("ab") as log:
            self._child = subprocess.Popen(
                [*timeout, "bash", "-o", "pipefail", "-c", command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment(),
                preexec_fn=os.setpgrp,
            )

    def _signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._child.pid, number)

    def _print_output(self) -> None:
        with self.log.open("rb") as log:
            log.seek(self._printed_bytes)
            shutil.copyfileobj(log, sys.stdout.buffer)
            self._printed_bytes = log.tell()

    def cancel(self) -> None:
        self._signal(signal.SIGTERM)
        self._child.wait()
        self._signal(signal.SIGKILL)

    def poll(self) -> bool:
        """Returns whether it has ended. A job that shares the machine prints its output then."""
        self.seconds = round(time.monotonic() - self._began)
        cpu_before = sum(os.times()[2:4])
        code = self._child.poll()
        if code is not None or "alone" in self.job.flags:
            self._print_output()
        if code is None:
            return False
        self._signal(signal.SIGKILL)
        results = {0: "ok", TIMED_OUT: f"FAILED: not finished after {self.timeout_s} s"}
        self.result = results.get(code, "FAILED")
        if skips := unexpected_skips(self.job.stage, self.log.read_text("utf-8", "replace")):
            print("Skips that .ci/allowed-skips does not list:", *skips, sep="\n")
            self.result = self.result if code else "FAILED: unexpected skips"
        cpu_s = sum(os.times()[2:4]) - cpu_before
        print(f"=== {self.job.name}: {self.result}, {self.seconds} s, {cpu_s:.0f} CPU s")
        return True

    def print_cause(self) -> None:
        lines = self.log.read_text("utf-8", "replace").splitlines()
        errors = re.compile(r"^E  |FAIL|\[ +(ERROR|LINE) +\]|\*\*\*")
        print(f"=== {self.job.name} failed; from {self.log}:")
        for line in list(filter(errors.search, lines[:-8]))[:20] + lines[-8:]:
            print(line[:200])
