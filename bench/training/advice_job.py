# SPDX-License-Identifier: Apache-2.0
"""Times the training of an MLP in several configurations, interleaved, for ./advice."""

from __future__ import annotations

import contextlib
import json
import multiprocessing
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import common
import testbed
import torch
import torch._dynamo  # optimizers import it, which would take each rank seconds
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel

import hocket.torch

HOSTS, LAYERS = 2, 16


class Config(NamedTuple):
    width: int = 512  # gives 1 MiB of parameters per layer
    sleep_ms: float = 0  # of each layer in forward, and twice that in backward
    batch: int = 256  # samples of a rank's micro-batch
    ddp: bool = True  # otherwise one blocking all_reduce per parameter, after backward
    bucket_cap_mb: float | None = None
    bucket_views: bool = False
    algorithm: str | None = None  # as HOCKET_ALGO, for all_reduce
    wire: str | None = None  # as HOCKET_WIRE
    micro_batches: int = 1
    delay_ms: float = 0  # of rank 1, for each micro-batch


class Trainer:
    def __init__(self, config: Config) -> None:
        self.config = config
        algorithm = config.algorithm and f"all_reduce:{config.algorithm}"
        options = hocket.torch.Options(algorithm=algorithm, wire=config.wire)
        self.group = dist.new_group(backend="hocket", pg_options=options)
        torch.manual_seed(0)
        layers = [
            (nn.Linear(config.width, config.width), nn.LayerNorm(config.width))
            for _ in range(LAYERS)
        ]
        self.model = nn.Sequential(*(module for layer in layers for module in layer))
        for linear, _ in layers if config.sleep_ms else ():
            linear.register_forward_hook(lambda *_: time.sleep(config.sleep_ms / 1e3))
            linear.weight.register_hook(lambda _: time.sleep(2 * config.sleep_ms / 1e3))
        if config.ddp:
            self.model = DistributedDataParallel(
                self.model,
                process_group=self.group,
                bucket_cap_mb=config.bucket_cap_mb,
                gradient_as_bucket_view=config.bucket_views,
            )
        self.optimizer = torch.optim.SGD(self.model.parameters(), lr=0.01)
        torch.manual_seed(dist.get_rank())
        self.inputs, self.targets = torch.randn(2, config.batch, config.width)
        for _ in range(2):  # DDP rebuilds its buckets after the first step
            self.step(1)

    def step(self, micro_batches: int) -> None:
        self.optimizer.zero_grad()
        for left in reversed(range(micro_batches)):
            if dist.get_rank() == 1:
                time.sleep(self.config.delay_ms / 1e3)
            with self.model.no_sync() if left and self.config.ddp else contextlib.nullcontext():
                nn.functional.mse_loss(self.model(self.inputs), self.targets).backward()
        if not self.config.ddp:
            for parameter in self.model.parameters():
                dist.all_reduce(parameter.grad, dist.ReduceOp.AVG, group=self.group)
        self.optimizer.step()

    def seconds_per_micro_batch(self, micro_batches: int) -> float:
        steps = max(micro_batches // self.config.micro_batches, 1)
        dist.barrier()
        begin = time.perf_counter()
        for _ in range(steps):
            self.step(self.config.micro_batches)
        dist.barrier()
        return (time.perf_counter() - begin) / (steps * self.config.micro_batches)


def run_rank(
    rank: int, ranks: int, folder: Path, configs: dict[str, Config], rounds: int, steps: int
) -> None:
    testbed.enter(rank * HOSTS // ranks)
    if not any(config.sleep_ms for config in configs.values()):
        # Otherwise each emulated host takes the other's CPU for an idle one of its own.
        cpus = sorted(os.sched_getaffinity(0))
        os.sched_setaffinity(0, [cpus[rank % len(cpus)]])
    dist.init_process_group("hocket", f"file://{folder}/store", rank=rank, world_size=ranks)
    trainers = {name: Trainer(config) for name, config in configs.items()}
    times = common.interleave(
        trainers, rounds, lambda name: trainers[name].seconds_per_micro_batch(steps)
    )
    if rank == 0:
        (folder / "times.json").write_text(json.dumps(times))
    dist.destroy_process_group()


def run(
    per_host: int, configs: dict[str, Config], rounds: int, steps: int
) -> dict[str, list[float]]:
    """Returns each configuration's seconds per micro-batch, by round."""
    ranks, fork = HOSTS * per_host, multiprocessing.get_context("fork")
    with tempfile.TemporaryDirectory() as folder:
        shared = ranks, Path(folder), configs, rounds, steps
        processes = [fork.Process(target=run_rank, args=(r, *shared)) for r in range(ranks)]
        for process in processes:
            process.start()
        for process in processes:
            process.join()
        if any(process.exitcode for process in processes):
            sys.exit("advice: a rank failed")
        times: dict[str, list[float]] = json.loads(Path(folder, "times.json").read_text())
    return times
