# SPDX-License-Identifier: Apache-2.0
"""Collectives for a group's creation.

They use sends and receives, so that the program's first collective is number 1. All but barrier()
use only pairs with rank 0, since a firewall may separate ranks that never communicate.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable, Iterable
from typing import Any

from ..._handle import Handle
from ..._library import Options
from ..._tables import CODES

_MAX_DIRECT_RANKS = 16  # each peer costs file descriptors in each group


def _transfer(
    handle: Handle,
    sources: Iterable[int] = (),
    targets: Iterable[int] = (),
    data: bytes = b"\0",
    timeout_us: int = 0,
) -> list[bytes]:
    """Sends ``data`` to each target, and returns as many bytes from each source."""
    hold, options = handle.lib.hold, Options(ctypes.sizeof(Options), timeout_us)
    array = ctypes.c_char * len(data)
    own, rows = array.from_buffer_copy(data), {peer: array() for peer in sources}
    moves: list[tuple[Any, Any, int]] = [(hold.hk_recv, row, peer) for peer, row in rows.items()]
    moves += [(hold.hk_send, own, peer) for peer in targets]
    calls = [
        (move, ctypes.addressof(buffer), len(data), CODES["u8"], peer, ctypes.addressof(options))
        for move, buffer, peer in moves
    ]
    if len(calls) == 1:
        handle.call(*calls[0][:-1], options=calls[0][-1], keep=moves)
    elif calls:
        handle.submit_group(calls, keep=moves).wait()
    return [row.raw for row in rows.values()]


def ask_root(
    handle: Handle, own: bytes, answer: Callable[[list[bytes]], bytes], timeout_us: int = 0
) -> bytes:
    """Returns what ``answer`` makes of the bytes of all ranks, on rank 0. All lengths are equal."""
    if handle.rank:
        return _transfer(handle, [0], [0], own, timeout_us)[0]
    others = range(1, handle.ranks)
    result = answer([own, *_transfer(handle, others, (), own, timeout_us)])
    _transfer(handle, (), others, result, timeout_us)
    return result


def first_ranks(handle: Handle, facts: dict[str, bool], timeout_us: int = 0) -> dict[str, int]:
    """Returns, for each fact that holds on some rank, the lowest such rank.

    Timeout 0 is the communicator's.
    """
    array = ctypes.c_int32 * len(facts)

    def minimum(rows: list[bytes]) -> bytes:
        return bytes(array(*map(min, zip(*map(array.from_buffer_copy, rows)))))

    own = array(*(handle.rank if holds else handle.ranks for holds in facts.values()))
    first = array.from_buffer_copy(ask_root(handle, bytes(own), minimum, timeout_us))
    return {fact: rank for fact, rank in zip(facts, first) if rank < handle.ranks}


def barrier(handle: Handle) -> None:
    """Uses pairs that the library's barrier and small all_reduce connect anyway."""
    rank, ranks = handle.rank, handle.ranks
    # With a high latency, each level of a tree would wait for its own connections.
    if ranks <= _MAX_DIRECT_RANKS and handle.routes().has_high_latency:
        others = [peer for peer in range(ranks) if peer != rank]
        _transfer(handle, others, others)
        return
    span = rank & -rank or ranks  # of this rank's subtree in a binomial tree
    children = [rank + (1 << i) for i in range((min(span, ranks - rank) - 1).bit_length())]
    parent = [rank - span] if rank else []
    _transfer(handle, sources=children)
    _transfer(handle, parent, parent)
    _transfer(handle, targets=children)
