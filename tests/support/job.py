# SPDX-License-Identifier: Apache-2.0
"""Runs programs on a placement of hosts, for tests and benchmarks.

    with Job({"HOCKET_TRANSPORT": "tcp"}) as job:
        ranks = job.start_ranks([program], [local] * 4)
        wait_until(lambda: "ready" in ranks[1].output)
        ranks[1].signal(signal.SIGKILL)
        assert job.wait() == [3, -9, 3, 3]

A job's processes share a process group, which is killed when the job is closed or its creator
ends, even by SIGKILL.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

import testbed

T = TypeVar("T")
Variables = Mapping[str, object]
# Returns the command line that runs a command on the host, with additional environment variables.
Host = Callable[[Sequence[str], Mapping[str, str]], list[str]]

TIMEOUT_S = 60.0  # only guards against hangs
_testbed_ports = itertools.count(20000)  # below the ephemeral range


def wait_until(
    get: Callable[[], T],
    accept: Callable[[T], object] = bool,
    *,
    what: str = "a condition",
    timeout_s: float = TIMEOUT_S,
    interval_s: float = 0.01,
) -> T:
    """Returns the first value of get() that is accepted, or raises TimeoutError."""
    deadline = time.monotonic() + timeout_s
    while True:
        expired = time.monotonic() >= deadline
        if accept(value := get()):
            return value
        if expired:
            raise TimeoutError(f"waited {timeout_s:g} s for {what}; last value: {value!r}")
        time.sleep(interval_s)


def last_error(output: str) -> str:
    """Returns the text of the last uncaught exception, or else the end of the output."""
    parts = re.split(r"Traceback \(most recent call last\):\n(?: .*\n)*", output)
    return (parts[-1] if len(parts) > 1 else output[-500:]).strip()


def describe_failures(results: Sequence[tuple[int, str]]) -> str:
    """Summarizes the ranks' exit codes and outputs. Assertions lead, as they fail other ranks."""
    ranks: dict[str, list[int]] = {}
    for rank, (code, output) in enumerate(results):
        if code:
            ranks.setdefault(f"{last_error(output)} (exit code {code})", []).append(rank)
    errors = sorted(ranks, key=lambda error: not error.startswith("AssertionError"))
    return "\n".join(f"ranks {ranks[error]}: {error}" for error in errors)


def local(command: Sequence[str], variables: Mapping[str, str]) -> list[str]:
    """This machine."""
    return ["env", *(f"{name}={value}" for name, value in variables.items()), *command]


def emulated(number: int) -> Host:
    """A host of the testbed, with the host name hostN."""
    rename = ["unshare", "--uts", "sh", "-c", f'hostname host{number} && exec "$@"', "sh"]
    return lambda command, variables: testbed.on(number, *rename, *local(command, variables))


def remote(shell: Sequence[str], timeout_s: float = TIMEOUT_S) -> Host:
    """A host that has the current folder, and a shell such as `ssh HOST` or `sh -c`.

    Signals reach only the local shell, so the host ends the command itself after `timeout_s`,
    with exit code 124.
    """

    def wrap(command: Sequence[str], variables: Mapping[str, str]) -> list[str]:
        words = local(["timeout", "-k", "5", str(timeout_s), *command], variables)
        return [*shell, f"cd {shlex.quote(os.getcwd())} && exec {shlex.join(words)}"]

    return wrap


def libcrypto(state: str) -> dict[str, str]:
    """Returns the variables of hosts with it ("on"), or without ("off")."""
    return {"HOCKET_LIBCRYPTO": state, "HOCKET_SECURITY": state}


def bootstrap_on(number: int) -> dict[str, str]:
    """Returns the variables of a job whose rank 0 runs on that host of the testbed."""
    return {"HOCKET_ADDR": testbed.address(number), "HOCKET_PORT": str(next(_testbed_ports))}


class Process:
    """A child process. Its output goes to files, so it never blocks on a reader."""

    def __init__(self, pid: int, log: Path, child: subprocess.Popen[bytes] | None = None) -> None:
        self.pid, self._log, self._child = pid, log, child
        self._code: int | None = None
        self._bytes_read = 0

    @property
    def code(self) -> int | None:
        """The exit code, the negated number of a fatal signal, or None while it runs."""
        if self._child:
            return self._child.poll()
        if self._code is None and (ended := os.waitpid(self.pid, os.WNOHANG))[0]:
            self._code = os.waitstatus_to_exitcode(ended[1])
        return self._code

    @property
    def output(self) -> str:
        return self._log.read_text(errors="replace")

    @property
    def errors(self) -> str:
        """Standard error, if it was split from `output`."""
        file = self._log.with_suffix(".err")
        return file.read_text(errors="replace") if file.exists() else ""

    def new_lines(self) -> list[str]:
        """Returns the complete lines of output since the previous call."""
        with self._log.open("rb") as file:
            file.seek(self._bytes_read)
            *lines, _ = file.read().split(b"\n")
        self._bytes_read += sum(len(line) + 1 for line in lines)
        return [line.decode(errors="replace") for line in lines]

    def signal(self, number: int) -> None:
        if self.code is None:
            os.kill(self.pid, number)

    def wait(self, timeout_s: float = TIMEOUT_S) -> int:
        what = f"process {self.pid} to end"
        wait_until(lambda: self.code is not None, what=what, timeout_s=timeout_s, interval_s=0.005)
        return self.code or 0


def _descendants(pid: int) -> Iterator[int]:
    with contextlib.suppress(OSError):  # it has ended meanwhile
        for file in Path(f"/proc/{pid}/task").glob("*/children"):
            for child in map(int, file.read_text().split()):
                yield child
                yield from _descendants(child)


class Job:
    """Processes with common environment variables and a temporary folder.

    With `grace_s`, closing sends SIGTERM first, so that a launcher can clean up.
    """

    def __init__(
        self, variables: Variables | None = None, grace_s: float = 0, parent: str | None = None
    ) -> None:
        self.variables, self._grace_s = dict(variables or {}), grace_s
        self.folder = Path(tempfile.mkdtemp(prefix="hocket-job-", dir=parent))
        self.name = self.folder.name
        self.processes: list[Process] = []
        self._ports: list[socket.socket] = []
        # It keeps the group's id from being reused, and kills the group at the end of its input.
        self._leader = subprocess.Popen(
            ["sh", "-c", "trap '' HUP; read -r _; kill -s KILL 0"],
            stdin=subprocess.PIPE,
            preexec_fn=os.setpgrp,
        )

    def reserve_port(self) -> int:
        """Returns a TCP port of this machine that stays bound until the job is closed.

        The kernel assigns it to nobody else, but a server that sets SO_REUSEADDR can listen on it.
        """
        self._ports.append(holder := socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("", 0))
        return int(holder.getsockname()[1])

    def _with(self, variables: Variables | None) -> dict[str, str]:
        return {name: str(value) for name, value in {**self.variables, **(variables or {})}.items()}

    def _next_log(self) -> Path:
        (log := self.folder / f"process{len(self.processes)}.out").touch()
        return log

    def start(
        self,
        command: Sequence[object],
        variables: Variables | None = None,
        host: Host = local,
        *,
        split_errors: bool = False,
    ) -> Process:
        log = self._next_log()
        errors = log.with_suffix(".err") if split_errors else log
        with log.open("ab") as stdout, errors.open("ab") as stderr:
            child = subprocess.Popen(
                host([str(word) for word in command], self._with(variables)),
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
                preexec_fn=lambda: os.setpgid(0, self._leader.pid),
            )
        self.processes.append(Process(child.pid, log, child))
        return self.processes[-1]

    def fork(self, function: Callable[[], object], variables: Variables | None = None) -> Process:
        """Like start(), for a function. Its process inherits modules that are slow to import."""
        log = self._next_log()
        sys.stdout.flush()
        if pid := os.fork():
            self.processes.append(Process(pid, log))
            return self.processes[-1]
        code = 1
        try:
            os.setpgid(0, self._leader.pid)
            assert self._leader.stdin
            self._leader.stdin.close()
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            with log.open("ab") as file:
                os.dup2(file.fileno(), 1)
                os.dup2(file.fileno(), 2)
            os.environ.update(self._with(variables))
            function()
            code = 0
        except Exception:
            os.write(2, traceback.format_exc().encode())  # pytest has replaced sys.stderr
        finally:
            sys.stdout.flush()
            os._exit(code)

    def rank_variables(self, rank: int, ranks: int) -> dict[str, object]:
        return {"HOCKET_JOB": self.name, "HOCKET_RANK": rank, "HOCKET_RANKS": ranks}

    def start_ranks(
        self,
        command: Sequence[object],
        placement: Sequence[Host],
        variables: Callable[[int], Variables] = lambda rank: {},
    ) -> list[Process]:
        """Starts rank r on placement[r]. Several hosts also need HOCKET_ADDR and HOCKET_PORT."""
        return [
            self.start(command, {**self.rank_variables(r, len(placement)), **variables(r)}, host)
            for r, host in enumerate(placement)
        ]

    def running(self) -> list[Process]:
        return [process for process in self.processes if process.code is None]

    def wait(self, timeout_s: float = TIMEOUT_S) -> list[int]:
        """Returns the exit codes of all processes."""
        deadline = time.monotonic() + timeout_s
        return [process.wait(deadline - time.monotonic()) for process in self.processes]

    def kill(self, grace_s: float = 0) -> None:
        """Ends all processes and their descendants. With `grace_s`, SIGTERM comes first."""
        if grace_s:
            for process in self.running():
                process.signal(signal.SIGTERM)
            with contextlib.suppress(TimeoutError):
                self.wait(grace_s)
        pids = [process.pid for process in self.running()]
        pids += [child for parent in pids for child in _descendants(parent)]
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.wait()

    def log(self) -> str:
        """Returns the state and the last output of each process, for a failure report."""
        return "".join(
            f"--- process {number}, exit code {p.code}\n{p.output[-2000:]}{p.errors[-2000:]}"
            for number, p in enumerate(self.processes)
        )

    def close(self) -> None:
        try:
            self.kill(self._grace_s)
        finally:
            os.killpg(self._leader.pid, signal.SIGKILL)
            self._leader.communicate()
            for holder in self._ports:
                holder.close()
            shutil.rmtree(self.folder, ignore_errors=True)

    def __enter__(self: J) -> J:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind and issubclass(kind, Exception):
            print(self.log(), file=sys.stderr)
        self.close()


J = TypeVar("J", bound=Job)


def run(
    command: Sequence[object],
    variables: Variables | None = None,
    host: Host = local,
    *,
    split_errors: bool = False,
    timeout_s: float = TIMEOUT_S,
) -> subprocess.CompletedProcess[str]:
    """Runs one command to its end, and kills what it leaves behind."""
    with Job(variables) as job:
        process = job.start(command, host=host, split_errors=split_errors)
        code = process.wait(timeout_s)
        words = [str(word) for word in command]
        return subprocess.CompletedProcess(words, code, process.output, process.errors)
