# SPDX-License-Identifier: Apache-2.0
"""Rank processes of one backend. They stay alive across programs, until one fails."""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import tempfile
import time
import traceback
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from multiprocessing.connection import Connection, wait
from typing import Any

import torch
import torch._dynamo  # functional collectives import it, which would take each rank seconds
import torch.distributed as dist
from ranks import LIMIT_S, Ranks  # type: ignore[import-not-found, unused-ignore]

import hocket.torch
from differential.interpreter import Interpreter, Observations
from differential.program import Program
from hocket.torch._group import backend_of

STARTUP_TIMEOUT_S = 600.0  # includes building the native backend


@dataclass(frozen=True)
class Backend:
    name: str
    reference: bool = False
    setup: Callable[[], None] | None = None  # runs in each rank, for example to plant a fault
    timeout_s: float = 20.0


class RankFailure(Exception):
    """A rank raised an exception, died or hung."""


def _serve(pipe: Connection, backend: Backend, rank: int, ranks: int, store: str) -> None:
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    warnings.simplefilter("ignore")
    torch.set_num_threads(1)
    timeout = timedelta(seconds=backend.timeout_s)
    parent: Any = multiprocessing.parent_process()
    try:
        # Only as Gloo's replacement does hocket give the values of futures Gloo's form.
        hocket.torch.replace("gloo")
        is_gloo = backend.name == "gloo"
        with hocket.torch.original() if is_gloo else contextlib.nullcontext():
            dist.init_process_group("gloo", f"file://{store}", timeout, ranks, rank)
            assert is_gloo == (backend_of(dist.group.WORLD) is None)
            if backend.setup:
                backend.setup()
            interpreter = Interpreter(backend.reference, timeout)
            pipe.send(type(dist.group.WORLD) is dist.ProcessGroup)
            while pipe in wait([pipe, parent.sentinel]):
                pipe.send(interpreter.run(pipe.recv()))
    except Exception:
        pipe.send(RankFailure(f"rank {rank}: {traceback.format_exc()}"))
        parent.join()  # if this rank exited, its peers' errors could hide the cause


class Cluster:
    """Forks the ranks on demand. The calling process itself must never communicate."""

    def __init__(self, backend: Backend, ranks: int) -> None:
        self._backend = backend
        self._ranks = ranks
        self._job: Ranks | None = None
        self._cleanup = contextlib.ExitStack()
        self.native = False  # whether the backend is a C++ c10d::Backend; set by start()

    def start(self) -> Ranks:
        if not self._job:
            folder = tempfile.TemporaryDirectory(prefix="differential-")
            store = f"{self._cleanup.enter_context(folder)}/store"
            job = Ranks(
                self._ranks,
                lambda pipe, rank: _serve(pipe, self._backend, rank, self._ranks, store),
            )
            self._job = self._cleanup.enter_context(job)
            self.native = all(self._receive(job, STARTUP_TIMEOUT_S))
        return self._job

    def stop(self) -> None:
        self._job = None
        self._cleanup.close()

    def run(self, program: Program) -> list[Observations]:
        """Returns each rank's observations. Stops the ranks and raises RankFailure on an error."""
        job = self.start()
        for pipe in job.pipes:
            with contextlib.suppress(BrokenPipeError):  # _receive reports the dead rank
                pipe.send(program)
        return self._receive(job, 1.5 * self._backend.timeout_s)

    def _receive(self, job: Ranks, timeout_s: float) -> list[Any]:
        replies: dict[int, Any] = {}
        deadline = time.monotonic() + timeout_s
        try:
            while missing := [rank for rank in range(self._ranks) if rank not in replies]:
                ready = wait([job.pipes[r] for r in missing], deadline - time.monotonic())
                if not ready:
                    raise RankFailure(f"ranks {missing}: no result after {timeout_s:g} s")
                replies.update({r: _reply(job, r) for r in missing if job.pipes[r] in ready})
        except BaseException:
            self.stop()
            raise
        return [replies[rank] for rank in range(self._ranks)]


def _reply(job: Ranks, rank: int) -> Any:
    try:
        reply = job.pipes[rank].recv()
    except (EOFError, ConnectionError):
        job.processes[rank].join(LIMIT_S)
        raise RankFailure(f"rank {rank}: exit code {job.processes[rank].exitcode}") from None
    if isinstance(reply, RankFailure):
        raise reply
    return reply
