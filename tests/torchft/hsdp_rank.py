# SPDX-License-Identifier: Apache-2.0
"""A rank of the kill campaign: trains with torchft's HSDP, and reports each committed step."""

from __future__ import annotations

import contextlib
import gc
import json
import logging
import os
import signal
import socket
import time
from datetime import timedelta
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
import torchft
from torch import nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torchft.checkpointing.pg_transport import PGTransport
from torchft.process_group import ManagedProcessGroup

import hocket.torchft
from hocket._handle import _handles

SHARDS = 2
REPORT = "report "  # starts a line of JSON
BOTH = "+"  # in a history, which otherwise has the number of the replica that made each step
LONG = timedelta(seconds=600)
# A survivor waits this long for a rank that died before a bootstrap. If it expires for another
# reason, torchft repeats the step.
GROUP_TIMEOUT = timedelta(seconds=5)


def create_model() -> Any:
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, 2)).double()


def create_optimizer(model: Any) -> Any:
    return torch.optim.SGD(model.parameters(), lr=0.02, momentum=0.5)


def loss_of(model: Any, step: int, replica: int, rank: int) -> Any:
    generator = torch.Generator().manual_seed((step * 2 + replica) * SHARDS + rank)
    x = torch.randn(4, 8, dtype=torch.float64, generator=generator)
    return nn.functional.mse_loss(model(x), x[:, :2].sin())


def resources() -> dict[str, int]:
    """Counts what a leaked communicator would hold."""
    gc.collect()  # the tracebacks of failures refer to stores, in cycles
    files = []
    for link in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(OSError):  # closed meanwhile
            files.append(os.readlink(link))
    mappings = [line.split() for line in Path("/proc/self/maps").read_text().splitlines()]
    return {
        "communicators": len(_handles),
        "memfds": sum("hocket" in file for file in files if file.startswith("/memfd:")),
        "segments": len({m[4] for m in mappings if m[5:] and m[5].startswith("/memfd:hocket")}),
        "files": len(files),
    }


def open_control_connections(store: Any, rank: int) -> None:
    """Over TCP, a rank's first long wait for a peer opens one, which would count as a leak."""
    for straggler in range(SHARDS):
        if rank == straggler:
            store.wait([f"waiting for {straggler}"])
            time.sleep(0.3)
        else:
            store.set(f"waiting for {straggler}", "")
        dist.barrier()


def die_in(owner: Any, method: str, when: Path) -> None:
    """Makes this process kill itself in that method, once the file exists."""
    original = getattr(owner, method)

    def die_if_told() -> None:
        if when.exists():
            os.kill(os.getpid(), signal.SIGKILL)

    def call(*arguments: Any, **keywords: Any) -> Any:
        if method == "_create_pg":  # the others only start an operation
            die_if_told()
        result = original(*arguments, **keywords)
        die_if_told()
        return result

    setattr(owner, method, call)


def main(replica: int, rank: int, listener: socket.socket, lighthouse: str, folder: Path) -> None:
    torch.set_num_threads(1)
    logging.basicConfig(force=True)  # pytest's handlers would keep each traceback, with its store
    port = listener.getsockname()[1]
    server = {"master_listen_fd": listener.fileno()} if rank == 0 else {}
    if rank:
        listener.close()
    store = dist.TCPStore("127.0.0.1", port, SHARDS, rank == 0, LONG, **server)
    dist.init_process_group("hocket", store=store, rank=rank, world_size=SHARDS, timeout=LONG)
    open_control_connections(store, rank)
    model, mesh = create_model(), init_device_mesh("cpu", (SHARDS,))
    sharded = model[0], model[2], model
    for module in sharded:
        fully_shard(module, mesh=mesh)
    inner, history = create_optimizer(model), ""

    def load_state_dict(state: Any) -> None:
        nonlocal history
        model.load_state_dict(state[0])
        inner.load_state_dict(state[1])
        history = state[2]

    group = hocket.torchft.ProcessGroupHocket(GROUP_TIMEOUT)
    for method in "_create_pg", "allreduce", "recv":
        die_in(group, method, folder / f"die-{replica}-{rank}-{method}")
    manager = torchft.Manager(
        pg=group,
        state_dict=lambda: (model.state_dict(), inner.state_dict(), history),
        load_state_dict=load_state_dict,
        min_replica_size=1,
        use_async_quorum=False,
        timeout=LONG,
        quorum_timeout=LONG,
        connect_timeout=timedelta(seconds=60),
        rank=rank,
        world_size=SHARDS,
        store_addr="127.0.0.1",
        store_port=port,
        lighthouse_addr=lighthouse,
        replica_id=f"replica_{replica}",
        hostname="127.0.0.1",
        checkpoint_transport=PGTransport(group, GROUP_TIMEOUT, torch.device("cpu")),
    )
    optimizer, replicas = torchft.Optimizer(manager, inner), ManagedProcessGroup(manager)
    for module in sharded:
        module.set_all_reduce_hook(lambda x: dist.all_reduce(x, dist.ReduceOp.AVG, replicas))

    gc.freeze()  # makes collections cheap
    while True:
        optimizer.zero_grad()
        step = manager.current_step()
        loss_of(model, step, replica, rank).backward()
        optimizer.step()
        if manager.current_step() > step:
            history += BOTH if manager.num_participants() == 2 else str(replica)
            report = {
                "history": history,
                "step": step,
                "quorum": manager._quorum_id,
                "replicas": manager.num_participants(),
                "weights": torch.cat([p.to_local().flatten() for p in model.parameters()]).tolist(),
                "resources": resources(),
            }
            os.write(1, f"\n{REPORT}{json.dumps(report)}\n".encode())
