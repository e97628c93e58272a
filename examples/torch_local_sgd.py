#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Handwritten digits learnt by ranks that communicate every few steps only.

    torchrun --nproc-per-node 2 examples/torch_local_sgd.py              # averages every 5 steps
    hocket run -n 4 -- python examples/torch_local_sgd.py --diloco --lr 0.03

Each rank takes every n-th digit of a batch. Rank 0 prints the accuracy on digits that were held
out. With --check it trains once more in one process, and the exit code is 1 if that is clearly
better, or if the ranks end with different parameters. The outer optimizer of DiLoCo takes larger
steps and needs a smaller rate: docs/guides/local-sgd.md explains why.
"""

from __future__ import annotations

import sys

import torch
import torch.distributed as dist
from torch_digits import SGD, accuracy, alone, network, options, train_shared

import hocket.torch

NEAR = 0.03


def main() -> int:
    p = options(__doc__)
    p.add_argument("--every", type=int, default=5, help="steps from one meeting to the next")
    p.add_argument("--diloco", action="store_true", help="the outer optimizer of DiLoCo")
    p.add_argument("--lr", type=float, default=SGD["lr"], help="rate of the inner optimizer")
    a = p.parse_args()
    dist.init_process_group(a.backend)
    rank, ranks = dist.get_rank(), dist.get_world_size()
    model = network(a)
    optimizer = torch.optim.SGD(model.parameters(), **{**SGD, "lr": a.lr})
    outer = hocket.torch.LocalSGD(
        model.parameters(), every=a.every, **(hocket.DILOCO if a.diloco else {})
    )
    optimizer.register_step_post_hook(lambda *_: outer.step())

    train_shared(a, model, optimizer)
    outer.finish()

    mine = torch.cat([p.detach().flatten() for p in model.parameters()])
    first = mine.clone()
    dist.broadcast(first, 0)
    differ = (mine != first).sum()
    dist.all_reduce(differ)
    dist.destroy_process_group()
    if rank:
        return 0
    right = accuracy(model)
    print(f"{a.backend}, {ranks} ranks, a meeting every {a.every} steps: {100 * right:.2f} % right")
    if not a.check:
        return 0
    whole = network(a)
    alone(a, whole)
    print(f"one process: {100 * accuracy(whole):.2f} %; {differ} numbers differ between ranks")
    return int(differ > 0 or right < accuracy(whole) - NEAR)


if __name__ == "__main__":
    sys.exit(main())
