#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""The share of the training time that FaultTolerant's checkpoints take at the default interval.

    hocket run -n 2 -- python bench/training/checkpoint_cost.py [--checkpoints 2] [--width 2048]

Compares the steps before and after each checkpoint with the median step of the same run. Each rank
writes to its own folder, as a host would.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn

import hocket.torch


def train(folder: Path, width: int, checkpoints: int) -> tuple[list[float], dict[int, int]]:
    """Returns when each step began, and the bytes of each checkpoint by its step."""
    network = nn.Sequential(*(nn.Linear(width, width) for _ in range(6)))
    model = nn.parallel.DistributedDataParallel(network)
    optimizer = torch.optim.AdamW(model.parameters(), 1e-5)
    training = hocket.torch.FaultTolerant(model, optimizer, checkpoint=folder)
    begins: list[float] = []
    sizes: dict[int, int] = {}
    for step in training.steps(10**9):
        with training:
            begins.append(time.perf_counter())
            if len(sizes) == checkpoints:
                break
            for file in folder.glob(f"*-step-{step}.pt"):
                sizes[step] = file.stat().st_size
            optimizer.zero_grad()
            model(torch.randn(32, width)).square().mean().backward()
            optimizer.step()
    return begins, sizes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--checkpoints", type=int, default=2)
    parser.add_argument("--width", type=int, default=2048)
    args = parser.parse_args()
    dist.init_process_group("hocket")
    with tempfile.TemporaryDirectory() as folder:
        begins, sizes = train(Path(folder), args.width, args.checkpoints)
    median = statistics.median(b - a for a, b in zip(begins, begins[1:]))
    cost = sum(begins[step + 1] - begins[step - 1] - 2 * median for step in sizes)
    if not dist.get_rank():
        total = begins[-1] - begins[0]
        print(
            f"{len(sizes)} checkpoints of {max(sizes.values()) >> 20} MiB took {cost:.2f} s of "
            f"{total:.0f} s: {100 * cost / (total - cost):.2f} % of the training time"
        )
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
