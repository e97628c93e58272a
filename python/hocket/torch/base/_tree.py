# SPDX-License-Identifier: Apache-2.0
"""Collectives for a group's creation.

They use sends and receives in a binary tree, so that the program's first collective is number 1.
"""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from typing import Any

from ..._handle import Handle
from ..._library import Options
from ..._tables import CODES


def minimum(handle: Handle, values: Sequence[int], timeout_us: int = 0) -> list[int]:
    """Returns the minimum over all ranks of each value. Timeout 0 is the communicator's."""
    array = ctypes.c_int32 * len(values)
    least = array(*values)
    options = Options(ctypes.sizeof(Options), timeout_us)

    def transfer(function: Any, data: Any, peer: int) -> None:
        arguments = ctypes.addressof(data), len(data), CODES["i32"], peer
        handle.call(function, *arguments, options=ctypes.addressof(options), keep=data)

    send, recv = handle.lib.hold.hk_send, handle.lib.hold.hk_recv
    children = range(2 * handle.rank + 1, min(2 * handle.rank + 3, handle.ranks))
    for child in children:
        transfer(recv, theirs := array(), child)
        least = array(*map(min, least, theirs))
    if handle.rank:
        transfer(send, least, (handle.rank - 1) // 2)
        transfer(recv, least, (handle.rank - 1) // 2)
    for child in children:
        transfer(send, least, child)
    return list(least)


def first_ranks(handle: Handle, facts: dict[str, bool], timeout_us: int = 0) -> dict[str, int]:
    """Returns, for each fact that holds on some rank, the lowest such rank."""
    own = [handle.rank if holds else handle.ranks for holds in facts.values()]
    first = minimum(handle, own, timeout_us)
    return {fact: rank for fact, rank in zip(facts, first) if rank < handle.ranks}


def barrier(handle: Handle) -> None:
    minimum(handle, [0])
