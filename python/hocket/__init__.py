# SPDX-License-Identifier: Apache-2.0
"""hocket: collective communication between processes on CPUs.

    import hocket, numpy
    with hocket.init() as comm:                  # started by: hocket run -n 4 -- python program.py
        x = numpy.full(1000, comm.rank + 1.0)
        comm.all_reduce(x, out=x)                # the sum over ranks, on every rank

``import hocket.torch`` makes it a backend of torch.distributed. docs/guides/python.md and
docs/guides/pytorch.md explain both.
"""

from . import _library, _tables
from ._bootstrap import create_id, init
from ._comm import ANY_SOURCE, Comm, Work, wait_all, wait_any
from ._errors import (
    Aborted,
    BootFailed,
    Broken,
    Corrupt,
    Error,
    Forked,
    Invalid,
    Mismatch,
    NoQuorum,
    OutOfMemory,
    PeerLeft,
    PeerLost,
    SystemFailure,
    Timeout,
    Unsupported,
    WaitExpired,
)
from ._join import join
from ._local_sgd import DILOCO, LocalSGD
from ._oob import init_mpi, init_oob
from ._recovery import Agreement
from ._stats import LinkStats, Stats
from ._tables import *  # reductions

__all__ = [
    "ANY_SOURCE",
    "DILOCO",
    "Aborted",
    "Agreement",
    "BootFailed",
    "Broken",
    "Comm",
    "Corrupt",
    "Error",
    "Forked",
    "Invalid",
    "LinkStats",
    "LocalSGD",
    "Mismatch",
    "NoQuorum",
    "OutOfMemory",
    "PeerLeft",
    "PeerLost",
    "Stats",
    "SystemFailure",
    "Timeout",
    "Unsupported",
    "WaitExpired",
    "Work",
    "create_id",
    "init",
    "init_mpi",
    "init_oob",
    "join",
    "wait_all",
    "wait_any",
]
__all__ += _tables.__all__


__version__: str


def __getattr__(name: str) -> object:
    """``__version__``: that of the library, which is loaded for it."""
    if name != "__version__":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    number = _library.library().hold.hk_version()
    return f"{number // 10000}.{number // 100 % 100}.{number % 100}"
