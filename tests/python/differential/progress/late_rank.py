# SPDX-License-Identifier: Apache-2.0
"""One rank enters a collective late. Whoever returns without it on Gloo must do so on hocket."""

from __future__ import annotations

import contextlib
import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import torch.distributed as dist

from differential import values
from differential.call import Call
from differential.checkpoints import poll
from differential.interpreter import Interpreter
from differential.operations import OPERATIONS
from differential.program import Step, World

ROOTED = """
    broadcast.dist gather.dist scatter.dist reduce.dist objects.broadcast objects.gather
    objects.scatter""".split()
UNROOTED = """
    all_reduce.dist all_reduce_coalesced.dist all_reduce_sparse.dist all_gather.dist
    all_gather_single.dist all_gather_coalesced.dist all_gather_single_coalesced.manager
    reduce_scatter.dist reduce_scatter.uneven reduce_scatter_single.dist
    reduce_scatter_single_coalesced.manager all_to_all.dist all_to_all_single.dist
    all_to_all_single.uneven all_to_all_single_mixed.idle objects.all_gather barrier.dist""".split()
ELEMENTS = 0, 1, 2, 5, 20 << 10, 64 << 10, 1 << 20  # of 4 bytes
HUGE_ELEMENTS = 5 << 20  # more than the socket buffers hold
IDLE_POLLS = 3
ENTERED, RETURNED = 1, 2  # checkpoints


def _is_running(pid: int) -> bool:
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if (thread / "stat").read_text().rpartition(") ")[2][0] != "S":
                return True
    return False


@dataclass(frozen=True)
class LateRank:
    ranks: int
    late: int
    step: Step
    fresh: bool  # the call is its group's first

    @property
    def name(self) -> str:
        step = self.step
        return f"{step.operation}/ranks={self.ranks}/bytes={4 * step.shape[0]}/root={step.root}"

    def __str__(self) -> str:
        return f"rank {self.late} is late, completion={self.step.completion}, fresh={self.fresh}"

    def __call__(self, interpreter: Interpreter, gloo: list[Any] | None) -> tuple[list[int], Any]:
        """Returns the rank's results, and before them, from the late rank, who has returned."""
        rank, checkpoints, returned = dist.get_rank(), interpreter.checkpoints, []
        operation = OPERATIONS[self.step.operation]
        with interpreter.group((), self.fresh) as group:
            call = Call(self.step, 0, group, World(self.ranks), gloo is None, [])
            call.reduces = operation.reduces
            checkpoints.arrive(rank)
            if rank == self.late:
                returned = self._hold_back(interpreter, gloo)
            started = operation.start(call)
            for work in filter(None, started if isinstance(started, list) else [started]):
                work.wait()
            checkpoints.arrive(rank)
        call.finish()
        return returned, values.digest([call.written, list(call.observed.values())])

    def _hold_back(self, interpreter: Interpreter, gloo: list[Any] | None) -> list[int]:
        """On Gloo, waits until the others sleep. If that ends early, it only loses coverage."""
        checkpoints, others = interpreter.checkpoints, set(range(self.ranks)) - {self.late}
        awaited = gloo[self.late][0] if gloo else others
        pids = [checkpoints.pids[rank] for rank in others]
        idle_polls = 0

        def is_settled() -> bool:
            nonlocal idle_polls
            if not gloo and not checkpoints.late(others, ENTERED):
                idle_polls = 0 if any(map(_is_running, pids)) else idle_polls + 1
            return idle_polls == IDLE_POLLS or not checkpoints.late(awaited, RETURNED)

        poll(is_settled, checkpoints.timeout_s)
        return sorted(others - set(checkpoints.late(others, RETURNED)))

    def applies(self, gloo: list[Any]) -> bool:
        return bool(gloo[self.late][0])

    def difference(self, gloo: list[Any], actual: list[Any]) -> str:
        expected, returned = gloo[self.late][0], actual[self.late][0]
        if not set(expected) <= set(returned):
            return f"ranks {expected} return on Gloo, but here only {returned}"
        wrong = [rank for rank in range(self.ranks) if gloo[rank][1] != actual[rank][1]]
        return f"ranks {wrong} have other values than on Gloo" if wrong else ""


def cases(ranks: int) -> Iterator[LateRank]:
    for operation in ROOTED + UNROOTED:
        roots, sizes = sorted({0, ranks // 2, ranks - 1}), list(ELEMENTS)
        if operation in UNROOTED:  # these have a share for each two ranks
            roots, sizes[-1] = [0], sizes[-1] // ranks
        elif ranks <= 4:
            sizes.append(HUGE_ELEMENTS)
        for size, root, late in itertools.product(sizes, roots, range(ranks)):
            rng = random.Random(f"{operation} {ranks} {size} {root} {late}")
            completion = "sync" if OPERATIONS[operation].blocking else rng.choice(("sync", "wait"))
            step = Step(operation, (), "int32", "SUM", (size,), root=root, completion=completion)
            yield LateRank(ranks, late, replace(step, seed=rng.randrange(99)), rng.random() < 0.1)
