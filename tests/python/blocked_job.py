# SPDX-License-Identifier: Apache-2.0
"""blocked_job.py SCENARIO: a rank of a job that blocks forever, for test_status.py."""

import ctypes
import os
import signal
import sys
import time
from array import array

import hocket
from hocket._library import library

VALUES = array("f", [0] * 7)


def block(comm):
    """The last rank never joins the second operation."""
    comm.barrier()
    if comm.rank < comm.ranks - 1:
        comm.all_reduce(VALUES)


def from_env():
    block(hocket.init())


def from_id():
    block(hocket.init(int(os.environ["RANK"]), 2, "store"))


def split():
    world = hocket.init()
    half = world.split(world.rank % 2, -world.rank)
    world.dup().barrier()
    block(half)


def recreated():
    for _ in range(3):
        with hocket.init() as world:
            world.dup().destroy()
    from_env()


def forked():
    comm = hocket.init()
    if os.fork() == 0:
        hocket.init(0, 1).destroy()
        os._exit(0)
    assert os.wait()[1] == 0
    block(comm)


def requests():
    world = hocket.init()
    other = world.dup()
    if world.rank == 0:
        world.recv(VALUES, 1)
        world.recv(array("d", [0]), 1, async_op=True)
        other.all_reduce(VALUES, async_op=True)
        other.barrier(async_op=True)
    else:
        world.send(VALUES, 0)


def threads():
    comms = (ctypes.c_void_p * 2)()
    assert ctypes.CDLL(library().path).hk_comm_create_local(comms, 2) == 0
    ctypes.CDLL(library().path).hk_barrier(ctypes.c_void_p(comms[0]), None, None)


def dump():
    """Rank 1 prints hk_comm_dump, and joins rank 0 in a barrier once the file `go` exists."""
    comm = hocket.init()
    comm.barrier()
    if comm.rank == 0:
        comm.barrier()
    while comm.rank == 1:
        ctypes.CDLL(library().path).hk_comm_dump(ctypes.c_void_p(comm._handle.at), 1)
        if os.path.exists("go"):
            os.remove("go")
            comm.barrier()
        time.sleep(0.05)


def pytorch():
    import torch
    import torch.distributed as dist

    import hocket.torch  # noqa: F401

    dist.init_process_group("hocket")
    group = dist.new_group([1, 2])
    dist.barrier()
    if dist.get_rank() < 2:
        dist.all_reduce(torch.zeros(7), group=group if dist.get_rank() else None)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
    signal.pause()
