# SPDX-License-Identifier: Apache-2.0
"""Writes trace files with chosen events, in the format of src/diag/trace_form.h. Times are ms."""

from __future__ import annotations

import struct
from pathlib import Path

OPERATION, SPAN, CALL, ISSUE, WAIT, SENT, PHASE, COUNTER, END = 1, 2, 3, 4, 5, 6, 7, 8, 0x7F
OPS = {"all_reduce": 0, "broadcast": 3, "send": 14, "recv": 15}
MAIN = 100  # the process id, and so that of its main thread
MASK = (1 << 64) - 1


def mix(h: int, value: int) -> int:
    h = ((h + 0x9E3779B97F4A7C15) * 0xD1342543DE82EF95 + value) & MASK
    h = (h ^ h >> 30) * 0xBF58476D1CE4E5B9 & MASK
    h = (h ^ h >> 27) * 0x94D049BB133111EB & MASK
    return h ^ h >> 31


def sealed(record: bytes) -> bytes:
    h = mix(96, len(record))
    for (word,) in struct.iter_unpack("<Q", record + bytes(4)):
        h = mix(h, word)
    return record + struct.pack("<I", h & 0xFFFFFFFF)


class Rank:
    """The events of one rank of one communicator."""

    def __init__(self, host: bytes = b"node", clock: int = 1) -> None:
        self.host, self.clock = host, clock
        self.events: list[bytes] = []
        self.numbers = {True: 0, False: 0}  # of collectives, and of sends and receives

    def event(
        self,
        kind: int,
        name: bytes,
        times: tuple[float, float],
        *,
        thread: int = MAIN,
        seq: int = 0,
        size: int = 0,
        op: int = 0,
        peer: int = 0,
        cpu_ms: float = 0,
    ) -> None:
        begin, end = (round(1e6 * time) for time in times)
        fields = (
            kind,
            op,
            thread,
            peer,
            begin,
            min(begin + round(1e6 * cpu_ms), end),
            end,
            seq,
            size,
            name,
        )
        self.events.append(sealed(struct.pack("<BB6xIi5Q36s", *fields)))

    def operation(
        self,
        op: str,
        begin: float,
        end: float,
        *,
        blocks: bool = True,
        size: int = 8,
        peer: int = 0,
        thread: int = MAIN,
    ) -> int:
        """Adds an operation and the call that issued it, and returns its number."""
        collective = op not in ("send", "recv")
        self.numbers[collective] += 1
        seq = self.numbers[collective]
        call = (begin, end) if blocks else (begin, begin + 2e-6)
        self.event(CALL if blocks else ISSUE, op.encode(), call, thread=thread, seq=seq)
        name, times = b"ring" if collective else b"p2p", (begin + 1e-6, end)
        self.event(OPERATION, name, times, thread=thread, seq=seq, size=size, op=OPS[op], peer=peer)
        return seq

    def wait(self, seq: int, begin: float, end: float, thread: int = MAIN) -> None:
        self.event(CALL, b"wait", (begin, end), thread=thread, seq=seq)


def write(folder: Path, ranks: list[Rank], end: float) -> list[Path]:
    """Writes the files of a job that runs from 0 to `end`, and returns their paths."""
    folder.mkdir()
    paths = [folder / f"1-rank{number}.hktrace" for number in range(len(ranks))]
    for number, rank in enumerate(ranks):
        fields = b"hktrace1", 128, 96, 1, number, rank.clock, 0, number, len(ranks), MAIN, rank.host
        head, tail = sealed(struct.pack("<8sII4QIIi48s16x", *fields)), Rank()
        tail.event(END, b"", (0, end), seq=len(rank.events))
        paths[number].write_bytes(b"".join([head, *rank.events, *tail.events]))
    return paths
