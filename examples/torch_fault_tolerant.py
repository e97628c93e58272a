#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""DistributedDataParallel that continues when ranks die, and takes in their replacements.

    hocket run -n 4 --min-ranks 2 -- python examples/torch_fault_tolerant.py --kill 0 --check
    hocket run -n 4 --min-ranks 2 --respawn -- python examples/torch_fault_tolerant.py --epochs 400

In the second job, kill any rank from another terminal. Each step trains on the same global batch
however many ranks there are, so the result is that of one process, up to rounding.
"""

from __future__ import annotations

import os
import signal
import sys

import torch
import torch.distributed as dist
from torch.nn.functional import cross_entropy
from torch.nn.parallel import DistributedDataParallel
from torch_digits import NEAR, SGD, accuracy, alone, batches, digits, network, options

import hocket.torch


def total_loss(model: torch.nn.Module) -> float:
    x, y = digits()
    with torch.no_grad():
        return float(cross_entropy(model(x), y))


def main() -> int:
    parser = options(__doc__)
    parser.add_argument("--kill", type=int, metavar="RANK", help="this rank kills itself halfway")
    args = parser.parse_args()
    dist.init_process_group(args.backend)
    is_victim = dist.get_rank() == args.kill and "HOCKET_JOIN" not in os.environ
    data = list(batches(args))
    model = DistributedDataParallel(network(args))
    optimizer = torch.optim.SGD(model.parameters(), **SGD)

    training = hocket.torch.FaultTolerant(model, optimizer)
    for step in training.steps(len(data)):
        with training:
            if is_victim and step == len(data) // 2:
                os.kill(os.getpid(), signal.SIGKILL)
            x, y = training.shard(*data[step])
            loss = cross_entropy(model(x), y) * training.weight
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()

    rank, ranks = dist.get_rank(), dist.get_world_size()  # a recovery changes both
    dist.destroy_process_group()
    if rank:
        return 0
    final = total_loss(model.module)
    print(f"{len(data)} steps, finished by {ranks} ranks: loss {final:.6f}")
    print(f"held-out accuracy {100 * accuracy(model.module):.2f} %")
    if not args.check:
        return 0
    alone(args, reference := network(args))
    difference = abs(final - total_loss(reference))
    print(f"{difference:.1e} from the loss of one process")
    return 0 if difference <= NEAR else 1


if __name__ == "__main__":
    sys.exit(main())
