# SPDX-License-Identifier: Apache-2.0
"""Starts the ranks of each side of a case, and times them in turn.

Ranks sleep on a socket between their turns, and stay for the next cases.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import math
import os
import select
import socket
import sys
import sysconfig
import time
from argparse import Namespace
from collections.abc import Collection, Iterator
from importlib import import_module
from pathlib import Path
from statistics import mean

import job
import rank_loop
import testbed
from cases import PEERS, Case, Side
from common import ROOT, interleave, link, output, virtualenv
from peers import Peer

HERE = Path(__file__).resolve().parent
CFLAGS = ["-O3", "-march=native", "-D_GNU_SOURCE", f"-I{ROOT}/bench"]
JAX = "0.12.2" if sys.version_info >= (3, 12) else "0.10.2"
IDLE_JOBS = 3  # that stay, beside those of the current case
Key = tuple[str, str, str, str]  # the interface, the place, and a side's label and variables


@functools.cache
def c_program(name: str, build: Path, mpi: Peer | None = None) -> Path:
    if not mpi:
        return link(HERE / f"{name}.c", build, *CFLAGS)
    mpi.build(HERE / f"{name}.c", program := build / f"bench/{name}-{mpi.kind}", CFLAGS)
    return program


@functools.cache
def installed_mpi(kind: str, folder: Path) -> Peer:
    return Peer(kind, folder)


@functools.cache
def import_torch() -> None:
    """Ranks are forked afterwards, which saves seconds for each."""
    output([sys.executable, "-m", "hocket.torch", "build"])
    names = "tensor", "checkpoint", "_functional_collectives", "algorithms.ddp_comm_hooks"
    for name in *(f"torch.distributed.{name}" for name in names), "torch._dynamo":
        import_module(name)


class Ranks:
    """A running job. Its methods raise OSError if a rank ends or hangs."""

    def __init__(self, key: Key, args: Namespace) -> None:
        self.interface, place, self.label, variables = key
        self.args, self.size, self.is_tcp = args, int(place[3:] or 2), place.startswith("tcp")
        self.command = self.launch_command()
        self.connections: list[socket.socket] = []
        self.job = job.Job(dict(word.split("=") for word in variables.split()), grace_s=2)
        self.job.variables.update(TMPDIR=self.job.folder, HOCKET_FLIGHT_RECORDER=self.job.folder)
        if self.interface == "jax":
            self.job.variables["XDG_CACHE_HOME"] = args.peers / "cache"
        if self.label in PEERS:
            self.job.variables["SWEEP_PEER"] = 1

    def launch_command(self) -> list[object]:
        """Installs what it needs, or exits. PyTorch's ranks have no command."""
        args, mpi = self.args, None
        if self.interface == "torch":
            import_torch()
            return []
        hosts = ["--ranks-per-host=1"] * self.is_tcp
        launcher: list[object] = [args.build / "bin/hocket", "run", "-n", self.size, *hosts, "--"]
        if self.label in ("mpi", "intel"):
            mpi = installed_mpi(args.mpi if self.label == "mpi" else self.label, args.peers)
            launcher = [*mpi.launcher(self.size, self.is_tcp)]
        if self.interface == "c":
            return [*launcher, c_program("sweep_rank", args.build, mpi)]
        python = Path(sys.executable)
        if self.interface == "jax":
            shared = [sysconfig.get_path("purelib")]  # has the entry point of hocket's plugin
            folder = virtualenv(args.peers / f"jax-{JAX}", f"jax=={JAX}", "protobuf", shared=shared)
            python = folder / "bin/python"
        elif mpi:
            python = virtualenv(mpi.root, "mpi4py", "numpy") / "bin/python"
        return [*launcher, python, HERE / "rank_loop.py", self.interface]

    def run_process(self, rank: int, path: str, port: object) -> None:
        """Only PyTorch's ranks span emulated hosts. Other jobs use the loopback of one."""
        is_spread = self.is_tcp and not self.command
        os.environ["GLOO_SOCKET_IFNAME"] = "eth0" if is_spread else "lo"
        if self.args.has_hosts:
            testbed.enter(rank if is_spread else 0)
            if self.command:
                socket.sethostname("localhost")
        if self.command:
            os.execvp("env", ["env", *map(str, self.command), path])
        address = f"{testbed.address(0) if is_spread else '127.0.0.1'}:{port}"
        rank_loop.serve("torch", path, lambda: rank_loop.start_torch(address, rank, self.size))

    def start(self) -> float:
        """Returns the seconds until a first collective has ended."""
        path, has_hosts = str(self.job.folder / "socket"), self.args.has_hosts
        port = job.bootstrap_on(0)["HOCKET_PORT"] if has_hosts else self.job.reserve_port()
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(path)
            listener.listen()
            begin = time.perf_counter()
            for rank in range(1 if self.command else self.size):
                self.job.fork(functools.partial(self.run_process, rank, path, port))
            for _ in range(self.size):
                self.readable([listener])
                self.connections.append(listener.accept()[0])
        begin = begin if self.command else time.perf_counter()
        cpu = self.ask("start")
        return cpu if self.args.cpu_time else time.perf_counter() - begin

    def readable(self, sockets: list[socket.socket]) -> socket.socket:
        deadline = time.monotonic() + self.args.timeout
        while not (ready := select.select(sockets, [], [], 1)[0]):
            if not self.job.running() or time.monotonic() > deadline:
                raise OSError("the ranks do not answer")
        return ready[0]

    def ask(self, line: str) -> float:
        """Returns the time of the slowest rank, or the mean CPU time."""
        for connection in self.connections:
            connection.sendall(f"{line}\n".encode())
        answers, waiting = [], list(self.connections)
        while waiting:
            waiting.remove(connection := self.readable(waiting))
            if not (answer := connection.recv(200)):
                raise OSError("a rank has ended")
            answers.append(map(float, answer.split()))
        walls, cpus = zip(*answers)
        return float(mean(cpus) if self.args.cpu_time else max(walls))

    def close(self) -> str:
        """Returns the last error in the ranks' output."""
        for connection in self.connections:
            with connection, contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)  # later ranks have inherited the socket
        with self.job, contextlib.suppress(TimeoutError):
            try:
                self.job.wait(2)
            finally:
                error = job.last_error("".join(process.output for process in self.job.processes))
        return error


class Timer:
    def __init__(self, args: Namespace) -> None:
        self.args = args
        self.jobs: dict[Key, Ranks] = {}

    def close(self, keep: Collection[Key] = ()) -> None:
        for key in [key for key in self.jobs if key not in keep]:
            self.jobs.pop(key).close()

    def rounds(self, key: Key, workload: str) -> Iterator[float]:
        """Yields the seconds of a call for each round."""
        while workload == "start" or key not in self.jobs:
            self.jobs[key] = Ranks(key, self.args)
            seconds = self.jobs[key].start()
            if workload == "start":
                self.jobs.pop(key).close()
                yield seconds
        ranks = self.jobs[key]
        ranks.ask(f"load {workload}")
        calls, seconds = 1, ranks.ask("time 1")
        if seconds > 1:  # too slow to repeat
            yield from itertools.repeat(seconds)
        for growth in 8, 1000:
            if seconds * calls < self.args.batch / 2:
                calls = min(math.ceil(self.args.batch / seconds), growth * calls)
                seconds = ranks.ask(f"time {calls}") / calls
        while True:
            yield ranks.ask(f"time {calls}") / calls

    def compare(self, case: Case) -> dict[str, list[float]]:
        """Returns the times of each side by its label, or none if it has failed."""
        keys = {side: (case.interface, case.place, *side[:2]) for side in case.sides}
        is_fresh = case.needs_own_jobs or case.workload == "start"
        self.close(keep=[] if is_fresh else [*keys.values(), *list(self.jobs)[-IDLE_JOBS:]])
        rounds = {side: self.rounds(keys[side], side.workload or case.workload) for side in keys}

        def run(side: Side) -> float:
            try:
                return next(rounds[side], math.nan)
            except (OSError, SystemExit) as error:  # the latter if it cannot be installed or built
                log = self.jobs.pop(keys[side]).close() if keys[side] in self.jobs else ""
                print(f"sweep: {case.name}, {side.label}: {error}\n{log}".strip(), file=sys.stderr)
                return math.nan

        times = interleave(case.sides, self.args.rounds, run)
        if is_fresh:
            self.close()
        return {side.label: [] if math.isnan(sum(t)) else t for side, t in times.items()}
