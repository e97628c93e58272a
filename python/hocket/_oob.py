# SPDX-License-Identifier: Apache-2.0
"""Creates a communicator through an out-of-band all-gather: the caller's own, or that of mpi4py."""

from __future__ import annotations

import ctypes
import importlib
from collections.abc import Callable, Iterable
from typing import Any

from . import _bootstrap, _errors
from ._comm import Comm
from ._handle import Handle
from ._library import check, library


def init_oob(
    rank: int, ranks: int, all_gather: Callable[[bytes], Iterable[bytes]], **settings: Any
) -> Comm:
    """Creates a communicator by calling ``all_gather(data)``, which returns every rank's ``data``
    in rank order.

    It runs on this thread, carries the job's key and needs its own timeout. ``settings`` are the
    keyword arguments of init(). If one rank cannot start, the others raise BootFailed and name it.
    An exception from ``all_gather`` is raised unchanged.
    """

    def callback(send: bytes, recv: memoryview) -> None:
        with recv:  # a traceback could keep it beyond the call
            blocks, size = list(all_gather(send)), len(send)
            if len(blocks) != ranks or any(
                not isinstance(block, (bytes, bytearray)) or len(block) != size for block in blocks
            ):
                raise _errors.Invalid(
                    f"rank {rank}: init_oob: all_gather must return {ranks} bytes objects of "
                    f"length {size}, one from each rank"
                )
            recv[:] = b"".join(blocks)

    at = ctypes.c_void_p()
    check(library().hold.create_oob(at, ranks, rank, callback, _bootstrap.config(**settings)))
    assert at.value is not None
    return Comm(Handle(at.value))


def init_mpi(mpi_comm: Any, **settings: Any) -> Comm:
    """Creates a communicator with the ranks of an mpi4py intracommunicator, all of which call it.

    ``settings`` are the keyword arguments of init(). MPI is used only during this call.
    """
    if not hasattr(mpi_comm, "Is_inter"):
        raise _errors.Invalid(
            f"init_mpi: mpi_comm has type {type(mpi_comm).__name__}: pass an mpi4py communicator, "
            "such as MPI.COMM_WORLD"
        )
    mpi = importlib.import_module("mpi4py.MPI")  # an optional dependency
    if not mpi.Is_initialized() or mpi.Is_finalized():
        raise _errors.Invalid(
            "init_mpi: MPI is not initialized: call this between MPI.Init and MPI.Finalize"
        )
    if mpi_comm == mpi.COMM_NULL:
        raise _errors.Invalid("init_mpi: mpi_comm is COMM_NULL: only members may call this")
    if mpi_comm.Is_inter():
        raise _errors.Invalid("init_mpi: mpi_comm is an intercommunicator: pass mpi_comm.Merge()")

    def all_gather(data: bytes) -> list[bytes]:
        """mpi4py's lowercase allgather would unpickle what the other ranks send."""
        blocks = bytearray(len(data) * mpi_comm.Get_size())
        mpi_comm.Allgather(data, blocks)
        return [bytes(blocks[at : at + len(data)]) for at in range(0, len(blocks), len(data))]

    return init_oob(mpi_comm.Get_rank(), mpi_comm.Get_size(), all_gather, **settings)
