# SPDX-License-Identifier: Apache-2.0
"""The statistics of a communicator. The fields are those of hk_stats_t, in its order."""

from __future__ import annotations

import ctypes
import struct
from typing import NamedTuple

from ._handle import Handle

_LINK = "P4Q"
LAYOUT = struct.Struct(f"N2Q{2 * _LINK}19Qd{_LINK}Q")


class LinkStats(NamedTuple):
    """The traffic of one transport, as in hk_link_stats."""

    transport: str | None
    messages_sent: int
    bytes_sent: int
    messages_received: int
    bytes_received: int


class Stats(NamedTuple):
    """The result of Comm.stats(), with the fields of hk_stats_t."""

    operations: int
    operation_bytes: int
    links: tuple[LinkStats, LinkStats]
    waits: int
    sleeps: int
    zero_copy_bytes: int
    elapsed_ns: int
    span_ns: int
    calls: int
    in_calls_ns: int
    waited_ns: int
    cpu_ns: int
    operation_ns: int
    timed: int
    skew_ns: int
    transfer_ns: int
    trace_events: int
    trace_dropped: int
    progress_cpu_ns: int
    plain_bytes: int
    encoded_bytes: int
    encoding_ns: int
    encoding_error: float
    saved_bytes: int


def _link(name: int, *counts: int) -> LinkStats:
    return LinkStats(ctypes.string_at(name).decode() if name else None, *counts)


def parse(record: bytes) -> Stats:
    fields = LAYOUT.unpack(record)
    links = _link(*fields[3:8]), _link(*fields[8:13])
    return Stats._make((*fields[1:3], links, *fields[13:-6], fields[-1]))  # without the reserved


def read(handle: Handle) -> Stats:
    record = ctypes.create_string_buffer(struct.pack("N", LAYOUT.size), LAYOUT.size)
    with handle._lock:  # keeps destroy() out
        if not handle.at:
            raise handle.gone()
        if status := handle.lib.free.hk_stats(handle.at, record):
            raise handle.error(status)
    return parse(record.raw)


def read_flat(handle: Handle) -> dict[str, float]:
    with handle._lock:
        blocked_ns = handle.at and handle.lib.hold.flight_blocked_ns(handle.at)
    fields = {"blocked_ns": blocked_ns, **read(handle)._asdict()}
    for path, link in zip(("shm", "net"), fields.pop("links")):
        fields |= {f"{path}_{name}": count for name, count in zip(link._fields[1:], link[1:])}
    # From elapsed_ns, timed and trace_events on: each range is counted only if its first field is.
    ranges = Stats._fields[6:19], Stats._fields[13:16], Stats._fields[16:18]
    absent = {name for names in ranges if not fields[names[0]] for name in names}
    return {name: float(value) for name, value in fields.items() if name not in absent}
