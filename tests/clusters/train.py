# SPDX-License-Identifier: Apache-2.0
"""The training job of the cluster cases: DDP on fixed global batches, so any job size agrees."""

from __future__ import annotations

import os
import signal

import torch
import torch.distributed as dist

STEPS = 20
BATCH = 48


def train(kill_rank: int | None = None) -> list[float]:
    """Returns each step's global loss. Without a process group it is the local reference run."""
    distributed = dist.is_initialized()
    rank, ranks = (dist.get_rank(), dist.get_world_size()) if distributed else (0, 1)
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Linear(16, 32), torch.nn.Tanh(), torch.nn.Linear(32, 1))
    if distributed:
        model = torch.nn.parallel.DistributedDataParallel(model)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05)
    losses = []
    for step, batch in enumerate(torch.randn(STEPS, BATCH, 16)):
        if rank == kill_rank and step == STEPS // 2:
            os.kill(os.getpid(), signal.SIGKILL)
        inputs = batch[rank::ranks]
        loss = (model(inputs) - inputs.mean(1, keepdim=True)).square().mean()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        total = loss.detach()
        if distributed:
            dist.all_reduce(total)
        losses.append(total.item() / ranks)
    return losses
