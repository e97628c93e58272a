# SPDX-License-Identifier: Apache-2.0
"""Collectives for a group's creation.

They use sends and receives in a binary tree, so that the program's first collective is number 1.
A small group with a high latency sends directly instead: each level of a tree would wait for its
own connections.
"""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from typing import Any

from ..._handle import Handle
from ..._library import Options
from ..._tables import CODES

_MAX_DIRECT_RANKS = 16  # each peer costs file descriptors in each group


def _minimum_directly(handle: Handle, own: Any, options: Options) -> list[int]:
    rows = {r: type(own)() for r in range(handle.ranks) if r != handle.rank}
    hold, count, at = handle.lib.hold, len(own), ctypes.addressof(options)
    calls = [
        (function, ctypes.addressof(data), count, CODES["i32"], peer, at)
        for peer, row in rows.items()
        for function, data in ((hold.hk_recv, row), (hold.hk_send, own))
    ]
    handle.submit_group(calls, keep=(rows, own)).wait()
    return [min(column) for column in zip(own, *rows.values())]


def minimum(handle: Handle, values: Sequence[int], timeout_us: int = 0) -> list[int]:
    """Returns the minimum over all ranks of each value. Timeout 0 is the communicator's."""
    array = ctypes.c_int32 * len(values)
    least = array(*values)
    options = Options(ctypes.sizeof(Options), timeout_us)
    if handle.ranks <= _MAX_DIRECT_RANKS and handle.routes().has_high_latency:
        return _minimum_directly(handle, least, options)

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
