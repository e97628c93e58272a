# SPDX-License-Identifier: Apache-2.0
"""Runs commands and jobs on one or two hosts that see this folder at the same path."""

from __future__ import annotations

import itertools
import os
import shlex
import subprocess
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

TIMEOUT_S = 240  # only guards against hangs
TIMED_OUT = 124
_ports = itertools.count(20000 + os.getpid() % 10000)


class Failure(Exception):
    pass


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def free_port() -> int:
    return next(_ports)


class Result(NamedTuple):
    code: int
    output: str

    def expect(self, code: int = 0, *texts: str) -> str:
        """Returns the output, which must contain all texts."""
        ended = "hung" if self.code == TIMED_OUT else f"exited with {self.code}"
        require(self.code == code, f"{ended}, expected {code}:\n{self.output}")
        for text in texts:
            require(text in self.output, f"no '{text}' in:\n{self.output}")
        return self.output


@dataclass(frozen=True)
class Host:
    shell: tuple[str, ...] = ("sh", "-c")  # takes a command line, as `ssh HOST` does

    def run(
        self, command: str, env: Mapping[str, object] | None = None, timeout_s: int = TIMEOUT_S
    ) -> Result:
        inherited = {k: v for k, v in os.environ.items() if k.startswith("HOCKET_")}
        settings = [f"{name}={value}" for name, value in {**inherited, **(env or {})}.items()]
        words = ["env", *settings, "timeout", "-k", "5", str(timeout_s), "sh", "-c", command]
        done = subprocess.run(
            [*self.shell, f"cd {shlex.quote(os.getcwd())} && {shlex.join(words)}"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
        )
        return Result(done.returncode, done.stdout)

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
    quick: bool

    @property
    def machines(self) -> list[Host]:
        return list(dict.fromkeys(self.hosts))

    def program(self, path: str) -> str:
        return shlex.quote(str(self.build / path))

    def job(
        self, command: str, placement: Sequence[int], *rank_env: Mapping[str, object]
    ) -> list[Result]:
        """Runs rank r on host placement[r], with rank_env[r] or else the last of them."""
        common = {"HOCKET_TRANSPORT": "ib", "HOCKET_INIT_TIMEOUT": TIMEOUT_S}
        common |= {"MASTER_ADDR": self.address, "MASTER_PORT": free_port()}
        common |= {"HOCKET_ADDR": self.address, "HOCKET_PORT": free_port()}
        common |= {"WORLD_SIZE": len(placement), "HOCKET_RANKS": len(placement)}

        def run_rank(rank: int) -> Result:
            own = {"RANK": rank, "HOCKET_RANK": rank, "HOCKET_HOST_KEY": placement[rank]}
            extra = rank_env[min(rank, len(rank_env) - 1)] if rank_env else {}
            return self.hosts[placement[rank]].run(command, {**common, **own, **extra})

        with ThreadPoolExecutor(len(placement)) as pool:
            return list(pool.map(run_rank, range(len(placement))))
