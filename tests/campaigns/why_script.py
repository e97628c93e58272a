# SPDX-License-Identifier: Apache-2.0
"""Random training loops for the why campaign, as scripts for scripted_rank.c and why_torch.py."""

from __future__ import annotations

from random import Random
from typing import NamedTuple

BLOCKING, NONBLOCKING, BACKGROUND = range(3)
DTYPE_BYTES = 4, 4, 8, 8
DTYPES, REDUCTIONS = len(DTYPE_BYTES), 3
WORLD, COPY, SUBGROUP = range(3)
SYNCHRONIZING = ("all_reduce", "all_gather", "reduce_scatter", "all_to_all", "barrier")
ROOTED = ("broadcast", "reduce")
COLLECTIVES = SYNCHRONIZING + ROOTED
REDUCING = ("all_reduce", "reduce_scatter", "reduce")
POINT_TO_POINT = ("send", "recv")
CALLS = (*COLLECTIVES, *POINT_TO_POINT, "ddp")


class Line(NamedTuple):
    """An instruction. Besides CALLS and the faults, there are:

    group     creates communicator `comm` from the ranks in the bit mask `size`
    wait      waits for the NONBLOCKING calls; a BACKGROUND call lasts until the script ends
    compute   sleeps for `size` ms
    timeout   sets the timeout of all communicators to `size` ms
    linger    after an error, the process stays alive, as if it saved a checkpoint
    repeat    goes back `size` lines
    defer     runs the next line in the middle of DDP's backward pass
    """

    name: str
    comm: int = WORLD
    size: int = 0
    dtype: int = 0
    reduction: int = 0
    peer: int = 0  # or root; a rank of `comm`
    tag: int = 0
    mode: int = BLOCKING

    def argument(self) -> str:
        """Returns the line as scripted_rank.c takes it."""
        numbers = zip(self._fields[1:], self[1:])
        return " ".join([self.name, *(f"{field}={value}" for field, value in numbers if value)])


class Loop:
    """The communicators of a correct job, and the lines of one step on each rank."""

    def __init__(self, rng: Random, ranks: int) -> None:
        self.rng, self.ranks = rng, ranks
        everyone = list(range(ranks))
        shuffled = rng.sample(everyone, ranks)
        split = rng.randint(2, max(2, ranks - 1))
        parts = [sorted(part) for part in (shuffled[:split], shuffled[split:]) if len(part) > 1]
        self.members = [everyone, everyone, *parts]
        self.step: list[list[Line]] = [[] for _ in everyone]

    def setup(self) -> list[Line]:
        masks = [sum(1 << rank for rank in ranks) for ranks in self.members]
        return [Line("group", comm, mask) for comm, mask in enumerate(masks) if comm != WORLD]

    def add(self, line: Line) -> None:
        for rank in self.members[line.comm]:
            self.step[rank].append(line)

    def _comms(self, kind: int) -> range:
        return range(kind, len(self.members) if kind == SUBGROUP else kind + 1)

    def _line(self, name: str, mode: int) -> Line:
        size = self.rng.choice([1, 10, 100, 1000, 4096, 50000])
        dtype, reduction = self.rng.randrange(DTYPES), self.rng.randrange(REDUCTIONS)
        return Line(name, WORLD, size, dtype, reduction, mode=mode)

    def add_collective(self, name: str, kind: int, mode: int) -> None:
        line = self._line(name, mode)
        for comm in self._comms(kind):
            self.add(line._replace(comm=comm, peer=self.rng.randrange(len(self.members[comm]))))

    def add_exchange(self, pattern: str, kind: int) -> None:
        """Adds a nonblocking ring, a pipeline, or pairs whose lower rank sends first."""
        line = self._line("", NONBLOCKING if pattern == "ring" else BLOCKING)
        line = line._replace(tag=self.rng.choice([0, 0, 5]))
        for comm in self._comms(kind):
            n = len(self.members[comm])
            for i, rank in enumerate(self.members[comm]):
                calls = {
                    "ring": [("recv", (i - 1) % n), ("send", (i + 1) % n)],
                    "pipeline": [
                        ("recv", i - 1),
                        ("send", i + 1),
                        ("recv", i + 1),
                        ("send", i - 1),
                    ],
                    "pairs": [("send", i ^ 1), ("recv", i ^ 1)][:: -1 if i & 1 else 1],
                }[pattern]
                self.step[rank] += [
                    line._replace(name=name, comm=comm, peer=peer)
                    for name, peer in calls
                    if 0 <= peer < n
                ]


def random_loop(rng: Random, ranks: int, ddp: bool) -> Loop:
    """Returns 1 to 4 collectives, perhaps an exchange and DDP, and then the loss's all_reduce."""
    loop = Loop(rng, ranks)
    kinds = rng.choice([[WORLD], [WORLD, SUBGROUP], [WORLD, COPY, SUBGROUP]])
    modes = rng.choice([[BLOCKING], [BLOCKING, NONBLOCKING], [NONBLOCKING]])
    parts = rng.choices((*COLLECTIVES, "all_reduce"), k=rng.randint(1, 4))
    parts += rng.choice([[], [], ["ring"], ["pipeline"], ["pairs"]]) + ["ddp"] * ddp
    rng.shuffle(parts)
    for part in parts:
        if part == "ddp":
            loop.add(Line("ddp"))
        elif part in COLLECTIVES:
            loop.add_collective(part, rng.choice(kinds), rng.choice(modes))
        else:
            loop.add_exchange(part, rng.choice(kinds))
        if rng.random() < 0.5:
            loop.add(Line("wait"))
    loop.add(Line("wait"))
    loop.add(Line("all_reduce", size=1))
    return loop
