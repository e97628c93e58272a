# SPDX-License-Identifier: Apache-2.0
"""Runs commands and jobs on one or two hosts that see this folder at the same path."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from job import Job, Process, remote

TIMEOUT_S = 600  # only guards against hangs
TIMED_OUT = 124
TRAINING = "--data examples/data/digits.csv.gz --epochs 8 --losses"  # as in examples/demo
MPI_PROGRAM = "tests/rdma_stream_mpi"


def python_command(build: Path, arguments: str) -> str:
    """Returns a shell command that runs Python on this build."""
    variables = f"source=$PWD build={shlex.quote(str(build))}"
    return f'{variables} && . scripts/python_env.sh && "$build/venv/bin/python" {arguments}'


class Result(NamedTuple):
    code: int
    output: str

    def expect(self, code: int = 0, *texts: str) -> str:
        """Returns the output, which must contain all texts."""
        ended = "hung" if self.code == TIMED_OUT else f"exited with {self.code}"
        assert self.code == code, f"{ended}, expected {code}:\n{self.output}"
        for text in texts:
            assert text in self.output, f"no '{text}' in:\n{self.output}"
        return self.output


def result_of(process: Process, timeout_s: int = TIMEOUT_S) -> Result:
    return Result(process.wait(timeout_s + 60), process.output)  # its host ends it sooner


@dataclass(frozen=True)
class Host:
    shell: tuple[str, ...] = ("sh", "-c")  # takes a command line, as `ssh HOST` does

    def start(
        self, job: Job, command: str, env: Mapping[str, object], timeout_s: int = TIMEOUT_S
    ) -> Process:
        inherited = {k: v for k, v in os.environ.items() if k.startswith("HOCKET_")}
        return job.start(["sh", "-c", command], {**inherited, **env}, remote(self.shell, timeout_s))

    def run(
        self, command: str, env: Mapping[str, object] | None = None, timeout_s: int = TIMEOUT_S
    ) -> Result:
        with Job() as job:
            return result_of(self.start(job, command, env or {}, timeout_s), timeout_s)

    def counters(self) -> dict[str, int]:
        """Returns the RDMA counters, summed over all ports."""
        totals: dict[str, int] = {}
        listing = self.run("grep -sH '^[0-9]*$' /sys/class/infiniband/*/ports/*/hw_counters/*")
        for line in listing.output.splitlines():
            name, _, value = line.rpartition("/")[2].partition(":")
            if value.isdigit():
                totals[name] = totals.get(name, 0) + int(value)
        return totals


@dataclass(frozen=True)
class Cluster:
    """Two hosts. If they are the same machine, HOCKET_HOST_KEY sets them apart."""

    hosts: tuple[Host, Host]
    address: str  # of the first
    build: Path

    @property
    def machines(self) -> list[Host]:
        return list(dict.fromkeys(self.hosts))

    def program(self, path: str) -> str:
        return shlex.quote(str(self.build / path))

    def job(
        self, command: str, placement: Sequence[int], *rank_env: Mapping[str, object]
    ) -> list[Result]:
        """Runs rank r on host placement[r], with rank_env[r] or else the last of them."""
        with Job() as job:
            common = {"HOCKET_TRANSPORT": "ib", "HOCKET_INIT_TIMEOUT": TIMEOUT_S}
            common |= {"MASTER_ADDR": self.address, "MASTER_PORT": job.reserve_port()}
            common |= {"HOCKET_ADDR": self.address, "HOCKET_PORT": job.reserve_port()}
            common |= {"WORLD_SIZE": len(placement), "HOCKET_RANKS": len(placement)}
            for rank, host in enumerate(placement):
                own = {"RANK": rank, "HOCKET_RANK": rank, "HOCKET_HOST_KEY": host}
                extra = rank_env[min(rank, len(rank_env) - 1)] if rank_env else {}
                self.hosts[host].start(job, command, {**common, **own, **extra})
            return [result_of(process) for process in job.processes]
