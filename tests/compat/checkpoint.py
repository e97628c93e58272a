# SPDX-License-Identifier: Apache-2.0
"""Trains for 10 steps and prints digests. "save" stores step 5, and "load" resumes from there.

Inputs are small integers and rates powers of two, so that the results are the same on every CPU.
"""

from __future__ import annotations

import hashlib
import sys
from typing import Any

import numpy as np
import torch
import torch.distributed as dist

import hocket
import hocket.torch

comm = hocket.init()
dist.init_process_group("hocket")
layer = torch.nn.Linear(64, 16, bias=False)
layer.weight.data = torch.arange(1024.0).view(16, 64) % 5 - 2
model = torch.nn.parallel.DistributedDataParallel(layer)
feedback = hocket.torch.WireState(wire="int4")
model.register_comm_hook(feedback, hocket.torch.wire_hook)
array, tensor = np.zeros(64, np.float32), torch.zeros(64, requires_grad=True)
optimizers: list[Any] = [
    hocket.LocalSGD(comm, [array], 3, lr=0.5, momentum=0.5),
    hocket.torch.LocalSGD([tensor], 3, lr=0.5, momentum=0.5),
]
stateful = [feedback, *optimizers]
path, resume = f"state{comm.rank}.pt", sys.argv[1] == "load"
if resume:
    for owner, state in zip(stateful, torch.load(path, weights_only=False)):
        owner.load_state_dict(state)

for step in range(5 if resume else 0, 10):
    if step == 5 and not resume:
        torch.save([owner.state_dict() for owner in stateful], path)
    batch = (torch.arange(64.0) * (step + 1) + comm.rank) % 23 - 11
    model.zero_grad()
    model(batch).square().sum().backward()
    array += batch.numpy()
    tensor.data += batch
    for optimizer in optimizers:
        optimizer.step()

if comm.rank == 0:
    for result in model.module.weight.grad.numpy(), array, tensor.data.numpy():
        print(hashlib.sha256(result.tobytes()).hexdigest())
dist.destroy_process_group()
