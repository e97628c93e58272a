# SPDX-License-Identifier: Apache-2.0
"""The new rank's side of Comm.grow."""

from __future__ import annotations

from typing import Any

from . import _bootstrap
from ._comm import Comm
from ._library import library
from ._recovery import check_unsigned, parse_id


def join(rank: int, ranks: int, id: bytes, **settings: Any) -> Comm:
    """Joins a communicator whose members call ``grow(ranks, id)``. New ranks come after them.

    ``settings`` are the keyword arguments of init(). Raises BootFailed; Invalid.
    """
    check_unsigned("join: rank", rank)
    check_unsigned("join: ranks", ranks)
    given = parse_id("join: id", id)
    config = _bootstrap.config(**settings)
    grow = library().free.hk_comm_grow
    return Comm(_bootstrap.meet(lambda at: grow(None, ranks, given, rank, at, config)))
