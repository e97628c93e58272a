# SPDX-License-Identifier: Apache-2.0
"""One rank of bench/training/recovery.

Usage: recovery_job.py tolerant|restart|overhead|checks|transfer|spot|spot-restart FOLDER
"""

from __future__ import annotations

import contextlib
import json
import mmap
import os
import re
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
from hocket.torch.extension import _build
from hocket.torch.recovery._comparison import Comparison
from hocket.torch.recovery._default_group import default_backend

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from common import interleave

FOREVER = 10**9
OVERHEAD_ROUNDS, OVERHEAD_STEPS, OVERHEAD_ROWS = 11, 10, 8
CHECK_STEPS = 161  # two rotations
TRANSFER_ROUNDS = 7
TRANSFER_LAYERS = (24, 1024), (504, 16)  # their number and width
SPOT_ROWS, CHECKPOINT_STEPS = 24, 5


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


def tolerant(folder: Path) -> None:
    trainer = Trainer(folder)
    training = hocket.torch.FaultTolerant(*trainer.objects)
    for _ in training.steps(FOREVER):
        with training:
            trainer.tolerant_step(training)
            trainer.report_and_await_turn()


def save(objects: Any, folder: Path, step: int = 0) -> None:
    if dist.get_rank() == 0:
        torch.save((step, [o.state_dict() for o in objects]), folder / "draft")
        (folder / "draft").replace(folder / "checkpoint")


def load(objects: Any, folder: Path) -> int:
    """Returns the step of the checkpoint, or 0."""
    if not (folder / "checkpoint").exists():
        return 0
    step, states = torch.load(folder / "checkpoint")
    for target, state in zip(objects, states):
        target.load_state_dict(state)
    return int(step)


def restart(folder: Path) -> None:
    """Saves after every step, so that a restart repeats no more work than a recovery."""
    trainer = Trainer(folder)
    load(trainer.objects, folder)
    for _ in range(FOREVER):
        trainer.plain_step()
        trainer.report_and_await_turn()
        save(trainer.objects, folder)


def spot(folder: Path, is_tolerant: bool = True) -> None:
    """Prints the time, the number of ranks, and the samples that the model has learned from."""
    make, shape = KINDS["ddp-transformer"]
    torch.manual_seed(0)
    model = nn.parallel.DistributedDataParallel(make())
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4)
    x, y = torch.randn(2, SPOT_ROWS, *shape)
    objects = model, optimizer
    training = hocket.torch.FaultTolerant(*objects) if is_tolerant else None
    for step in training.steps(FOREVER) if training else range(load(objects, folder), FOREVER):
        with training or contextlib.nullcontext():
            share = slice(dist.get_rank(), None, dist.get_world_size())  # equal for 1 to 3 ranks
            optimizer.zero_grad()
            mse_loss(model(x[share]), y[share]).backward()
            optimizer.step()
            if not training and (step + 1) % CHECKPOINT_STEPS == 0:
                save(objects, folder, step + 1)
            samples = (step + 1) * SPOT_ROWS
            print("trained", time.monotonic(), dist.get_world_size(), samples, flush=True)


def status_bytes(name: str) -> int:
    found = re.findall(rf"{name}:\s*(\d+)", Path("/proc/self/status").read_text())
    return int(found[0]) << 10


def seconds_and_extra_bytes(comm: hocket.Comm, function: Any, *arguments: Any) -> list[float]:
    """Returns the maxima of the ranks. Extra memory is the peak above both start and end."""
    Path("/proc/self/clear_refs").write_text("5")
    before = status_bytes("VmRSS")
    comm.barrier()
    begin = time.perf_counter()
    function(*arguments)
    comm.barrier()
    seconds = time.perf_counter() - begin
    extra = status_bytes("VmHWM") - max(before, status_bytes("VmRSS"))
    found = comm.all_reduce(torch.tensor([seconds, extra]), "max")
    return list(found.tolist())


def transfer_times(layers: int, width: int, is_new: bool) -> tuple[str, Any]:
    """Rank 1 receives the state, loads it and takes a snapshot.

    A new rank has no gradients and moments yet. So its broadcast goes to new memory too.
    """
    blocks = ([nn.Linear(width, width) for _ in range(12)] for _ in range(layers // 12))
    net = nn.Sequential(*(nn.Sequential(*block) for block in blocks))
    model = nn.parallel.DistributedDataParallel(net)
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4)
    training = hocket.torch.FaultTolerant(model, optimizer)
    comm = hocket.Comm(default_backend()._handle)
    state_bytes = 4 * sum(p.nbytes for p in model.parameters())
    data, is_receiver = bytearray(b"1") * state_bytes, comm.rank == 1
    steps = training.steps(TRANSFER_ROUNDS + 1)

    def measure(variant: str) -> list[float]:
        if variant == "broadcast":
            is_fresh = is_new and is_receiver
            buffer = mmap.mmap(-1, state_bytes, mmap.MAP_PRIVATE) if is_fresh else data
            return seconds_and_extra_bytes(comm, comm.broadcast, buffer, 0)
        next(steps)
        with training:
            optimizer.zero_grad()
            model(torch.ones(1, width)).sum().backward()
            optimizer.step()
        if is_new and is_receiver:
            optimizer.zero_grad()
            optimizer.state.clear()
            training._replica.snapshot()
            _build.loaded().release_cached_memory()
        training._is_past_snapshot = False
        return seconds_and_extra_bytes(comm, training._transfer, 0, is_receiver)

    measure("transfer")
    times = interleave(["broadcast", "transfer"], TRANSFER_ROUNDS, measure)
    next(steps, None)
    size = f"{state_bytes / 1e6:.0f} MB in {10 * layers} tensors"
    return f"{size}, {'new' if is_new else 'lagging'} rank", times


def transfer(folder: Path) -> None:
    times = dict(transfer_times(*s, is_new) for s in TRANSFER_LAYERS for is_new in (False, True))
    if dist.get_rank() == 0:
        (folder / "transfer.json").write_text(json.dumps(times))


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


def overhead(folder: Path) -> None:
    times = {
        f"{kind}, {optimizer.__name__}": step_times(kind, optimizer)
        for kind in ("ddp-transformer", "ddp-mlp")
        for optimizer in (torch.optim.SGD, torch.optim.AdamW)
    }
    if dist.get_rank() == 0:
        (folder / "overhead.json").write_text(json.dumps(times))


def checks(folder: Path) -> None:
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
        (folder / "checks.json").write_text(json.dumps(rows))


if __name__ == "__main__":
    mode, where = sys.argv[1], Path(sys.argv[2])
    dist.init_process_group("gloo" if mode == "spot-restart" else "hocket")
    modes = {f.__name__: f for f in (tolerant, restart, overhead, checks, transfer)}
    if mode in modes:
        modes[mode](where)
    else:
        spot(where, is_tolerant=mode == "spot")
    dist.destroy_process_group()
