# SPDX-License-Identifier: Apache-2.0
"""Small training runs with prescribed gradients, for tests of stored state.

Run as a program with hocket 0.2 (13db3b5), it wrote tests/training/train_state_0.2/python.tar.gz.
"""

import os
import pickle
import shutil
import tempfile
from pathlib import Path

import numpy as np
import torch
import torch.distributed as dist
from ranks import run
from torch import nn
from torch.distributed import checkpoint

import hocket.torch

ARCHIVE = Path(__file__).resolve().parents[2] / "tests/training/train_state_0.2/python.tar.gz"
OUTER = {"every": 3, "lr": 0.5, "momentum": 0.5, "nesterov": True}


def init(rank, ranks, place):
    """Over TCP each rank counts as a host, so gradients are compressed."""
    os.environ["HOCKET_TRANSPORT"] = "tcp"
    dist.init_process_group("hocket", init_method=f"file://{place}", rank=rank, world_size=ranks)


def finalize():
    dist.barrier()
    dist.destroy_process_group()


def model():
    return Prescribed([torch.zeros(32, 33), torch.zeros(5), torch.zeros(33, 32)])


class Prescribed(nn.Module):
    """Its gradients are the arguments of forward. None leaves a parameter unused."""

    def __init__(self, values):
        super().__init__()
        self.weights = nn.ParameterList(values)

    def forward(self, wanted):
        return sum((p * g).sum() for p, g in zip(self.weights, wanted) if g is not None)


def gradients(module, rank):
    return [
        (torch.arange(p.numel()) % 23 * (37.0 + 2 * rank + 4 * i)).view_as(p)
        for i, p in enumerate(module.parameters())
    ]


def hooked(state, module=None, **options):
    options = {"find_unused_parameters": True, "bucket_cap_mb": 0.001, **options}
    ddp = nn.parallel.DistributedDataParallel(module or model(), **options)
    ddp.register_comm_hook(state, hocket.torch.wire_hook)
    return ddp


def reduce(ddp):
    """Returns the averaged gradients of one step."""
    ddp.zero_grad()
    ddp(gradients(ddp, dist.get_rank())).backward()
    return torch.cat([p.grad.flatten() for p in ddp.parameters()])


def local_sgd(group=None):
    module = model()
    return module, hocket.torch.LocalSGD(module.parameters(), group=group, **OUTER)


def train(module, outer):
    """Returns the weights after five steps, which end between two synchronizations."""
    for _ in range(5):
        module.zero_grad()
        module(gradients(module, dist.get_rank())).backward()
        for p in module.parameters():
            p.data -= p.grad
        outer.step()
    return torch.cat([p.detach().flatten() for p in module.parameters()])


def train_numpy(comm, state=None):
    weights = np.zeros(3)
    outer = hocket.LocalSGD(comm, [weights], **OUTER)
    if state:
        outer.load_state_dict(state)
    for _ in range(5):
        weights += comm.rank + 1
        outer.step()
    return outer.state_dict()


def write(rank, ranks, place):
    init(rank, ranks, place)
    state, (module, outer) = hocket.torch.WireState("bf16"), local_sgd()
    reduce(hooked(state))
    train(module, outer)
    torch.save([state.state_dict(), outer.state_dict()], f"dicts{rank}.pt")
    Path(f"objects{rank}.pickle").write_bytes(pickle.dumps([state, list(module.weights), outer]))
    checkpoint.save({f"wire{rank}": state, f"outer{rank}": outer}, checkpoint_id="distributed")
    with hocket.init() as comm:
        Path(f"numpy{rank}.pickle").write_bytes(pickle.dumps(train_numpy(comm)))
    finalize()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as store, tempfile.TemporaryDirectory() as output:
        os.chdir(output)
        run(2, Path(store), write)
        shutil.make_archive(str(ARCHIVE).removesuffix(".tar.gz"), "gztar", output)
