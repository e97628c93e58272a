# SPDX-License-Identifier: Apache-2.0
"""Suspensions, early exits and slow links do not end a healthy Python job."""

import os
import pickle
import signal
import time

import numpy as np
import pytest
from ranks import run, say, start, wait_until

import hocket


def suspended(rank, ranks, place):
    with hocket.init() as comm:
        pids = comm.all_gather(np.array([os.getpid()])).ravel()
        if rank == 1:
            time.sleep(0.2)
            os.kill(pids[0], signal.SIGSTOP)
            time.sleep(2.1)
            os.kill(pids[0], signal.SIGCONT)
            time.sleep(0.3)
        assert comm.all_reduce(np.ones(1), async_op=True).wait(2.0)[0] == ranks


def fails_fast(rank, ranks, place):
    with hocket.init(heartbeat_timeout=0.3) as comm:
        pids = comm.all_gather(np.array([os.getpid()])).ravel()
        if rank == 1:
            os.kill(pids[1], signal.SIGSTOP)
            return
        with pytest.raises(hocket.PeerLost, match=r"rank 1 .* is stopped"):
            comm.barrier()
        os.kill(pids[1], signal.SIGCONT)


def exits_early(rank, ranks, place):
    """Rank 1 is reaped at once, so only its announcement shows that it did not crash."""
    if rank == 1 and (child := os.fork()):
        assert os.waitpid(child, 0)[1] == 0
        say(place)
        return
    with hocket.init(transport="tcp") as comm:
        comm.barrier()
        if rank == 1:
            pickle.loads(pickle.dumps(os._exit))(0)
        wait_until(place)
        if rank == 2:
            time.sleep(0.7)
            comm.send(np.ones(1), 0)
        else:
            assert comm.recv(np.zeros(1)) == 2


def destroys_during_transfer(rank, ranks, place):
    import torch
    import torch.distributed as dist

    os.environ.update(HOCKET_TRANSPORT="tcp", HOCKET_PACE="8mbit", HOCKET_LOSSLESS="off")
    start(rank, ranks, place, 60)
    x = torch.full((400_000,), float(rank == 0))
    dist.barrier()
    dist.broadcast(x, 0, async_op=rank == 0)
    dist.destroy_process_group()
    assert x.all()


@pytest.mark.parametrize(("body", "ranks"), [(suspended, 2), (fails_fast, 2), (exits_early, 3)])
def test_numpy(body, ranks, tmp_path):
    run(ranks, tmp_path, body)


def test_destroy_during_transfer(tmp_path, with_torch):
    run(2, tmp_path, destroys_during_transfer)
