# SPDX-License-Identifier: Apache-2.0
"""Rank processes of one backend. They stay alive across programs, until one fails or exits."""

from __future__ import annotations

import contextlib
import itertools
import multiprocessing
import os
import tempfile
import time
import traceback
import warnings
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any

import torch
import torch._dynamo  # functional collectives import it, which would take each rank seconds
import torch.distributed as dist
from configurations import SETTINGS, Configuration
from ranks import LIMIT_S, Ranks  # type: ignore[import-not-found, unused-ignore]

import hocket.torch
from differential import tensors
from differential.checkpoints import Checkpoints
from differential.interpreter import Interpreter, Observations
from differential.operations.lifecycle import EXIT_CODES
from differential.program import Program
from hocket.torch.backend._group import backend_of

STARTUP_TIMEOUT_S = 600.0  # includes building the native backend


@dataclass(frozen=True)
class Backend:
    name: str
    reference: bool = False
    setup: Callable[[], None] | None = None  # runs in each rank, for example to plant a fault
    timeout_s: float = 20.0
    checkpoint_timeout_s: float = 25.0  # the backend's own error says more, so it comes first
    by_name: bool = False  # the ranks ask for "hocket", not for "gloo"
    settings: str = ""  # a Configuration
    placement: str = ""  # such as HOCKET_SITE=aab, with a character for each rank


class RankFailure(Exception):
    """A rank raised an exception, died or hung."""


def _detach_inherited_finalizers() -> None:
    """Keeps a rank that exits from deleting its parent's temporary directories."""
    for finalizer in list(weakref.finalize._registry):  # type: ignore[attr-defined]
        finalizer.detach()


def _registered(tensor: torch.Tensor) -> torch.Tensor:
    return (
        hocket.torch.empty_like(tensor).copy_(tensor) if dist.is_initialized() else tensor.clone()
    )


def _serve(
    pipe: Connection, backend: Backend, rank: int, ranks: int, store: str, checkpoints: Checkpoints
) -> None:
    # Programs draw their number of ranks, and with it that of the CPUs.
    cpus = list(SETTINGS["cpus"])[ranks % len(SETTINGS["cpus"])]
    settings = Configuration.parse(backend.settings or f"interface=gloo cpus={cpus}")
    os.environ.update(settings.variables(Path(store).parent, rank))
    os.environ.update({k: v[rank] for k, v in Configuration.parse(backend.placement).items()})
    if settings.get("buffers") == "registered":
        tensors.to_memory = _registered
    warnings.simplefilter("ignore")
    checkpoints.pids[rank] = os.getpid()
    _detach_inherited_finalizers()
    torch.set_num_threads(1)
    timeout = timedelta(seconds=backend.timeout_s)
    parent: Any = multiprocessing.parent_process()
    try:
        if not backend.by_name:
            hocket.torch.replace("gloo")
        name = "hocket" if backend.by_name else "gloo"
        is_gloo = backend.name == "gloo"
        stores = (f"file://{store}{number}" for number in itertools.count())

        def initialize(foreign: bool = False) -> Interpreter:
            with hocket.torch.original() if foreign else contextlib.nullcontext():
                default = "gloo" if foreign else name
                dist.init_process_group(default, next(stores), timeout, ranks, rank)
            assert (is_gloo or foreign) == (backend_of(dist.group.WORLD) is None)
            return Interpreter(backend.reference, timeout, checkpoints, name)

        with hocket.torch.original() if is_gloo else contextlib.nullcontext():
            interpreter, origin = initialize(), (False, False)
            if backend.setup:
                backend.setup()
            pipe.send(type(dist.group.WORLD) is dist.ProcessGroup)
            while pipe in wait([pipe, parent.sentinel]):
                program, expected = pipe.recv()
                if callable(program):
                    pipe.send(program(interpreter, expected))
                    continue
                # Groups last from one program to the next, if these create them alike.
                if origin != (program.foreign, program.from_stores) and dist.is_initialized():
                    dist.destroy_process_group()
                origin = program.foreign, program.from_stores
                if not dist.is_initialized():
                    del interpreter
                    interpreter = initialize(program.foreign)
                pipe.send(interpreter.run(program, expected))
                interpreter.exit_if_due()
    except Exception:
        pipe.send(RankFailure(f"rank {rank}: {traceback.format_exc()}"))
        parent.join()  # if this rank exited, its peers' errors could hide the cause


class Cluster:
    """Forks the ranks on demand. The calling process itself must never communicate."""

    def __init__(self, backend: Backend, ranks: int) -> None:
        self._backend = backend
        self._ranks = ranks
        self._job: Ranks | None = None
        self._checkpoints: Checkpoints  # set by start()
        self._cleanup = contextlib.ExitStack()
        self.native = False  # whether the backend is a C++ c10d::Backend; set by start()

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> Ranks:
        if not self._job:
            folder = tempfile.TemporaryDirectory(prefix="differential-")
            store = f"{self._cleanup.enter_context(folder)}/store"
            self._checkpoints = Checkpoints(self._ranks, self._backend.checkpoint_timeout_s)
            common = self._ranks, store, self._checkpoints
            job = Ranks(self._ranks, lambda pipe, rank: _serve(pipe, self._backend, rank, *common))
            self._job = self._cleanup.enter_context(job)
            self.native = all(self._receive(job, STARTUP_TIMEOUT_S, {}))
        return self._job

    def stop(self) -> None:
        self._job = None
        self._cleanup.close()

    def run(
        self, program: Program, expected: list[Observations] | None = None
    ) -> list[Observations]:
        """Returns each rank's observations. Stops the ranks and raises RankFailure on an error."""
        job = self.start()
        self._checkpoints.reset()
        for rank, pipe in enumerate(job.pipes):
            with contextlib.suppress(BrokenPipeError):  # _receive reports the dead rank
                pipe.send((program, expected[rank] if expected else None))
        leaving = {step.root: step.form for step in program.steps if step.kind == "leave"}
        observations = self._receive(job, 1.5 * self._backend.timeout_s, leaving)
        if any(form in EXIT_CODES for form in leaving.values()):
            self.stop()
        return observations

    def call(self, function: Callable[[Interpreter, Any], Any], argument: Any) -> list[Any]:
        """Like run, but each rank returns function(its interpreter, argument)."""
        job = self.start()
        self._checkpoints.reset()
        for pipe in job.pipes:
            with contextlib.suppress(BrokenPipeError):
                pipe.send((function, argument))
        return self._receive(job, 1.5 * self._backend.timeout_s, {})

    def _await_departure(self, job: Ranks, rank: int, form: str) -> None:
        if form in EXIT_CODES:
            job.processes[rank].join(self._backend.timeout_s)
            code = job.processes[rank].exitcode
            if code is None or (code != EXIT_CODES[form] and not self._backend.reference):
                raise RankFailure(f"rank {rank}: exit code {code} after leave.{form}")
        self._checkpoints.mark_gone(rank)

    def _receive(self, job: Ranks, timeout_s: float, leaving: dict[int, str]) -> list[Any]:
        replies: dict[int, Any] = {}
        deadline = time.monotonic() + timeout_s
        try:
            while missing := [rank for rank in range(self._ranks) if rank not in replies]:
                ready = wait([job.pipes[r] for r in missing], deadline - time.monotonic())
                if not ready:
                    raise RankFailure(f"ranks {missing}: no result after {timeout_s:g} s")
                for rank in (r for r in missing if job.pipes[r] in ready):
                    replies[rank] = _reply(job, rank)
                    if rank in leaving:
                        self._await_departure(job, rank, leaving[rank])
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
