# SPDX-License-Identifier: Apache-2.0
"""One rank of a job on preemptible hosts. Usage: spot_rank.py numpy|torch FOLDER

It logs its steps to FOLDER/steps-PID, and is slow until FOLDER/hurry exists.
"""

import os
import signal
import sys
import time
from pathlib import Path

import numpy

STEPS, BATCH, FEATURES, RATE, MAX_RANKS = 150, 24, 4, 0.005, 8


def batch(step):
    x = numpy.random.default_rng(step).normal(size=(BATCH, FEATURES))
    return x, numpy.sin(x).sum(1)


def gradient(weights, step, rank=0, ranks=1):
    x, y = (part[rank::ranks] for part in batch(step))
    return 2 * (x @ weights - y) @ x / BATCH


def undisturbed():
    weights = numpy.zeros(FEATURES)
    for step in range(STEPS):
        weights -= RATE * gradient(weights, step)
    return weights


def begin_step(step, pids):
    with (FOLDER / f"steps-{os.getpid()}").open("a") as log:
        print(step, *pids, file=log)
    if not (FOLDER / "hurry").exists():
        time.sleep(0.2)


def train_numpy():
    import hocket

    notices = []
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    comm, state = hocket.init(), numpy.zeros(1 + FEATURES)
    signal.signal(signal.SIGTERM, lambda *_: notices.append(1))
    failed, finished, pids = False, False, None
    while not notices:
        try:
            if failed:
                comm, failed, pids = comm.shrink(int(state[0]))[0], False, None
            if pids is None:
                own = numpy.array([int(state[0]), os.getpid()])
                steps, pids = comm.all_gather(own).reshape(-1, 2).T
                state = comm.broadcast(state.copy(), int(steps.argmax()))
            if state[0] == STEPS:
                comm.barrier()
                finished = True
                comm.barrier()
                break
            if larger := comm.admit(MAX_RANKS):
                comm, pids = larger, None
                continue
            begin_step(int(state[0]), pids)
            own = gradient(state[1:], int(state[0]), comm.rank, comm.ranks)
            state[1:] -= RATE * comm.all_reduce(own)
            state[0] += 1
        except hocket.NoQuorum:
            if not finished:
                raise
            break
        except hocket.Broken:
            failed = True
    rank = comm.rank
    comm.destroy()
    return (rank, state[1:]) if finished else sys.exit(143)


def train_torch():
    import torch
    import torch.distributed as dist

    import hocket.torch

    dist.init_process_group("hocket")
    linear = torch.nn.Linear(FEATURES, 1, bias=False, dtype=torch.float64)
    torch.nn.init.zeros_(linear.weight)
    model = torch.nn.parallel.DistributedDataParallel(linear)
    optimizer = torch.optim.SGD(model.parameters(), RATE)
    training = hocket.torch.FaultTolerant(model, optimizer, max_ranks=MAX_RANKS)
    for step in training.steps(STEPS):
        with training:
            pids = torch.zeros(dist.get_world_size(), dtype=torch.int64)
            dist.all_gather_into_tensor(pids, torch.tensor([os.getpid()]))
            begin_step(step, pids.tolist())
            x, y = training.shard(*map(torch.from_numpy, batch(step)))
            optimizer.zero_grad()
            ((model(x)[:, 0] - y).square().mean() * training.weight).backward()
            optimizer.step()
    return dist.get_rank(), linear.weight.detach().numpy()[0]


if __name__ == "__main__":
    FOLDER = Path(sys.argv[2])
    print("pid", os.getpid(), flush=True)
    rank, weights = {"numpy": train_numpy, "torch": train_torch}[sys.argv[1]]()
    if rank == 0:
        numpy.save(FOLDER / f"model-{os.getpid()}", weights)
