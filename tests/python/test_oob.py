# SPDX-License-Identifier: Apache-2.0
"""hocket.init_oob. tests/clusters/test_mpi.py runs init_mpi under real MPIs."""

import multiprocessing

import numpy as np
import pytest
from ranks import run

import hocket

RANKS = 3


def queues():
    """Returns a queue for each receiver and sender."""
    context = multiprocessing.get_context("fork")
    return [[context.SimpleQueue() for _ in range(RANKS)] for _ in range(RANKS)]


def all_gather_of(rank, inboxes):
    def all_gather(data):
        for inbox in inboxes:
            inbox[rank].put(data)
        return [queue.get() for queue in inboxes[rank]]

    return all_gather


def join(rank, ranks, place, inboxes):
    rank = ranks - 1 - rank  # not the launcher's
    with hocket.init_oob(rank, ranks, all_gather_of(rank, inboxes), timeout=30) as comm:
        return comm.rank, comm.all_gather(np.array(rank)).tolist()


def test_ranks_join(tmp_path):
    assert run(RANKS, tmp_path, join, queues()) == [(r, [0, 1, 2]) for r in (2, 1, 0)]


def one_fails(rank, ranks, place, inboxes):
    error = hocket.Invalid if rank == 1 else hocket.BootFailed
    with pytest.raises(error, match="rank 1 of 3: transport 'pigeon'"):
        hocket.init_oob(
            rank, ranks, all_gather_of(rank, inboxes), transport="pigeon" if rank == 1 else None
        )


def test_all_name_the_rank_that_cannot_start(tmp_path):
    run(RANKS, tmp_path, one_fails, queues())


def misuse(rank, ranks, place):
    with pytest.raises(ZeroDivisionError):
        hocket.init_oob(0, 1, lambda data: 1 / 0)
    for all_gather in (lambda data: [], lambda data: [data[1:]], lambda data: [None]):
        with pytest.raises(hocket.Invalid, match="must return 1 bytes objects"):
            hocket.init_oob(0, 1, all_gather)
    with pytest.raises(TypeError, match="time_out"):
        hocket.init_oob(0, 1, lambda data: [data], time_out=1)
    with pytest.raises(hocket.Invalid, match="pass an mpi4py communicator"):
        hocket.init_mpi(0)


def test_misuse(tmp_path):
    run(1, tmp_path, misuse)
