#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Trains with torchft's HSDP: FSDP2 within each replica, and torchft between replicas.

    torchft_lighthouse --bind 127.0.0.1:29510 --min_replicas 1 &
    export TORCHFT_LIGHTHOUSE=http://127.0.0.1:29510
    torchrun --standalone --nproc-per-node 2 examples/torchft_hsdp.py --replica 0 &
    torchrun --standalone --nproc-per-node 2 examples/torchft_hsdp.py --replica 1

Kill either replica, and the other continues. Start it again, and it receives the other's state.
"""

from __future__ import annotations

import argparse
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist
import torchft
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch_digits import HELD_OUT, SGD, accuracy, digits
from torchft.checkpointing.pg_transport import PGTransport

import hocket.torchft

BATCH = 32  # per rank
TIMEOUT = timedelta(seconds=60)


def create_manager(a: argparse.Namespace, model: Any, optimizer: Any) -> Any:
    """Returns torchft's manager, which also transfers the state to a replica that is behind."""

    def state_dict() -> dict[str, Any]:
        return {"model": model.state_dict(), "optimizer": optimizer.state_dict()}

    def load_state_dict(state: dict[str, Any]) -> None:
        model.load_state_dict(state["model"])
        optimizer.load_state_dict(state["optimizer"])

    group = hocket.torchft.ProcessGroupHocket(TIMEOUT)
    return torchft.Manager(
        pg=group,
        state_dict=state_dict,
        load_state_dict=load_state_dict,
        min_replica_size=a.min_replicas,
        replica_id=f"digits_{a.replica}",
        checkpoint_transport=PGTransport(group, TIMEOUT, torch.device("cpu")),
        use_async_quorum=False,  # FSDP's state_dict must not overlap with its forward pass
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--replica", type=int, required=True, help="a number of its own")
    parser.add_argument("--min-replicas", type=int, default=1, help="needed for a step")
    parser.add_argument("--steps", type=int, default=2000)
    a = parser.parse_args()

    dist.init_process_group("hocket")  # the ranks of this replica
    rank, ranks = dist.get_rank(), dist.get_world_size()
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(64, 128), nn.ReLU(), nn.Linear(128, 10))
    sharded = model[0], model[2], model
    mesh = init_device_mesh("cpu", (ranks,))
    for module in sharded:
        fully_shard(module, mesh=mesh)
    inner = torch.optim.SGD(model.parameters(), **SGD)
    manager = create_manager(a, model, inner)
    optimizer = torchft.Optimizer(manager, inner)
    for module in sharded:  # averages each gradient shard over the replicas
        module.set_all_reduce_hook(lambda shard: manager.allreduce(shard).wait())

    x, y = digits()
    torch.manual_seed(1 + a.replica * ranks + rank)
    while manager.current_step() < a.steps:
        optimizer.zero_grad()  # joins the quorum
        batch = torch.randint(len(x) - HELD_OUT, (BATCH,))
        loss = nn.functional.cross_entropy(model(x[batch]), y[batch])
        loss.backward()
        optimizer.step()  # does nothing if the step has failed
        if rank == 0 and manager.current_step() % 100 == 0:
            step, replicas = manager.current_step(), manager.num_participants()
            print(f"step {step}  replicas {replicas}  loss {loss.item():.4f}", flush=True)

    result = accuracy(model)
    if rank == 0:
        print(f"accuracy {result:.4f}")
    manager.shutdown()
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
