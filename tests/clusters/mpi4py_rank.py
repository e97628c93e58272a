# SPDX-License-Identifier: Apache-2.0
"""Compares hocket.init_mpi's communicators with mpi4py's, and checks its errors."""

import numpy as np
import pytest
from mpi4py import MPI

import hocket


def compare(mpi: MPI.Intracomm) -> None:
    x = np.arange(1000.0) * (mpi.rank + 1)
    expected = np.empty_like(x)
    with hocket.init_mpi(mpi, timeout=60) as comm:
        assert (comm.rank, comm.ranks) == (mpi.rank, mpi.size)
        mpi.Allreduce(x, expected)
        assert np.array_equal(comm.all_reduce(x), expected)
        mpi.Scan(x, expected)
        assert np.array_equal(comm.scan(x), expected)
        mpi.Exscan(x, expected)
        before = comm.exscan(x)
        assert np.array_equal(before, expected) if mpi.rank else before is None


def main() -> None:
    MPI.pickle.__init__(None, lambda _: pytest.fail("unpickled a message"))
    world = MPI.COMM_WORLD
    half = world.Split(world.rank % 2, -world.rank)
    compare(world)
    compare(half)
    with pytest.raises(hocket.Invalid, match="is COMM_NULL"):
        hocket.init_mpi(MPI.COMM_NULL)
    other_leader = max(range(1 - world.rank % 2, world.size, 2))
    with pytest.raises(hocket.Invalid, match="is an intercommunicator"):
        hocket.init_mpi(half.Create_intercomm(0, world, other_leader))
    with pytest.raises(hocket.Invalid if world.rank == 1 else hocket.BootFailed, match="rank 1 of"):
        hocket.init_mpi(world, transport="pigeon" if world.rank == 1 else None)
    rank = world.rank
    with hocket.init_mpi(world) as comm:
        comm.barrier()  # for MPICH: see mpi_compare.c
        MPI.Finalize()
    with pytest.raises(hocket.Invalid, match="MPI is not initialized"):
        hocket.init_mpi(world)
    if rank == 0:
        print("mpi4py agrees")


main()
