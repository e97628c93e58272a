# SPDX-License-Identifier: Apache-2.0
"""One rank of bench/training/recovery.

Usage: recovery_job.py tolerant|restart|overhead|checks FOLDER
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import time
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.functional import cross_entropy, mse_loss

import hocket.torch
from hocket.bench._train import KINDS
from hocket.torch.diagnosis._divergence import _Check
from hocket.torch.recovery._comparison import Comparison

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from common import interleave

FOREVER = 10**9
OVERHEAD_ROUNDS, OVERHEAD_STEPS, OVERHEAD_ROWS = 11, 10, 8
CHECK_STEPS = 161  # two rotations


class Trainer:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        torch.manual_seed(0)
        hidden = [nn.Linear(64, 512), nn.ReLU(), nn.Linear(512, 512), nn.ReLU()]
        net = nn.Sequential(*hidden, nn.Linear(512, 10))
        self.model = nn.parallel.DistributedDataParallel(net)
        self.optimizer = torch.optim.SGD(net.parameters(), lr=1e-4, momentum=0.9)
        self.scheduler = torch.optim.lr_scheduler.ExponentialLR(self.optimizer, 0.9999)
        self.objects = (self.model, self.optimizer, self.scheduler)
        self.x, self.y = torch.rand(120, 64), torch.randint(10, (120,))
        self._reported_ranks = 0

    def update(self, loss: torch.Tensor) -> None:
        self.optimizer.zero_grad()
        loss.backward()
        self.optimizer.step()
        self.scheduler.step()

    def plain_step(self) -> None:
        share = slice(dist.get_rank(), None, dist.get_world_size())
        self.update(cross_entropy(self.model(self.x[share]), self.y[share]))

    def tolerant_step(self, training: hocket.torch.FaultTolerant) -> None:
        x, y = training.shard(self.x, self.y)
        self.update(cross_entropy(self.model(x), y) * training.weight)

    def report_and_await_turn(self) -> None:
        """Reports the first step of each group, and sleeps while another job is measured."""
        if self._reported_ranks != dist.get_world_size():
            self._reported_ranks = dist.get_world_size()
            with open(self.folder / "first-steps", "a") as log:
                log.write(f"{time.monotonic()} {dist.get_rank()} {os.getpid()}\n")
        while not (self.folder / "active").exists():
            time.sleep(0.05)


def tolerant(trainer: Trainer) -> None:
    training = hocket.torch.FaultTolerant(*trainer.objects)
    for _ in training.steps(FOREVER):
        with training:
            trainer.tolerant_step(training)
            trainer.report_and_await_turn()


def restart(trainer: Trainer) -> None:
    """Saves after every step, so that a restart repeats no more work than a recovery."""
    checkpoint, draft = trainer.folder / "checkpoint", trainer.folder / "draft"
    if checkpoint.exists():
        for target, state in zip(trainer.objects, torch.load(checkpoint)):
            target.load_state_dict(state)
    for _ in range(FOREVER):
        trainer.plain_step()
        trainer.report_and_await_turn()
        if dist.get_rank() == 0:
            torch.save([o.state_dict() for o in trainer.objects], draft)
            draft.replace(checkpoint)


def step_times(kind: str, optimizer_class: Any) -> dict[str, list[float]]:
    """Returns the milliseconds per step of a model of `python -m hocket.bench --train`."""
    make, shape = KINDS[kind]
    model = nn.parallel.DistributedDataParallel(make())
    optimizer = optimizer_class(model.parameters(), lr=1e-4)
    x, y = torch.randn(2, OVERHEAD_ROWS, *shape)

    def mean_step_ms(variant: str) -> float:
        training = hocket.torch.FaultTolerant(model, optimizer) if variant == "tolerant" else None
        starts = []
        for _ in (training.steps if training else range)(OVERHEAD_STEPS + 3):
            starts.append(time.perf_counter())
            with training or contextlib.nullcontext():
                optimizer.zero_grad()
                mse_loss(model(x), y).backward()
                optimizer.step()
        return 1000 * (starts[-1] - starts[2]) / OVERHEAD_STEPS  # after the buffers exist

    return interleave(["plain", "tolerant"], OVERHEAD_ROUNDS, mean_step_ms)


def overhead(trainer: Trainer) -> None:
    times = {
        f"{kind}, {optimizer.__name__}": step_times(kind, optimizer)
        for kind in ("ddp-transformer", "ddp-mlp")
        for optimizer in (torch.optim.SGD, torch.optim.AdamW)
    }
    if dist.get_rank() == 0:
        (trainer.folder / "overhead.json").write_text(json.dumps(times))


def checks(trainer: Trainer) -> None:
    """Times the comparison of replicas directly, since it is below the noise of a step."""
    seconds: list[float] = []

    def timed(function: Any) -> Any:
        def call(*arguments: Any) -> None:
            begin = time.perf_counter()
            function(*arguments)
            seconds.append(time.perf_counter() - begin)

        return call

    names = ["after_forward", "_in_backward", "_end_pass", "after_backward"]
    names += ["before_update", "after_update"]
    for owner, name in [(Comparison, "before_step"), *((_Check, name) for name in names)]:
        setattr(owner, name, timed(getattr(owner, name)))
    make, shape = KINDS["ddp-transformer"]
    x, y = torch.randn(2, OVERHEAD_ROWS, *shape)
    rows = []
    for name in ("FaultTolerant", "check_replicas"):
        model = nn.parallel.DistributedDataParallel(make())
        optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4)
        training = hocket.torch.FaultTolerant(model, optimizer) if name == "FaultTolerant" else None
        if not training:
            hocket.torch.check_replicas(model)
        seconds.clear()
        begin = time.perf_counter()
        for _ in (training.steps if training else range)(CHECK_STEPS):
            with training or contextlib.nullcontext():
                optimizer.zero_grad()
                mse_loss(model(x), y).backward()
                optimizer.step()
        step, check = (1000 * s / CHECK_STEPS for s in (time.perf_counter() - begin, sum(seconds)))
        rows.append([name, step, check, 100 * check / step])
    if dist.get_rank() == 0:
        (trainer.folder / "checks.json").write_text(json.dumps(rows))


if __name__ == "__main__":
    dist.init_process_group("hocket")
    modes = {"tolerant": tolerant, "restart": restart, "overhead": overhead, "checks": checks}
    modes[sys.argv[1]](Trainer(Path(sys.argv[2])))
    dist.destroy_process_group()
