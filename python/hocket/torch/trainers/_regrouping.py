# SPDX-License-Identifier: Apache-2.0
"""Deals the batches of each step of a run's first ranks to another number of ranks.

Every rank must accumulate equally many. So some get a filler, whose loss has the weight 0.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any


class Regrouping:
    """A batch sampler, once follow() has been called. ``accumulation`` is the script's own."""

    def __init__(self, first_ranks: int, accumulation: int, rank: int, ranks: int) -> None:
        self.first_ranks, self.first_accumulation = first_ranks, accumulation
        self._rank, self._ranks = rank, ranks
        self.accumulation = self.accumulation_on(ranks)

    def accumulation_on(self, ranks: int) -> int:
        return -(-self.first_ranks * self.first_accumulation // ranks)

    def follow(
        self, batches: Any, length: int, shards: Callable[[], Sequence[Iterable[Any]]]
    ) -> Regrouping:
        """``shards()`` returns this epoch's ``length`` batches for each of the first ranks."""
        self.sampler, self.batch_size = getattr(batches, "sampler", None), batches.batch_size
        self._length, self._shards = length, shards
        self.steps = -(-length // self.first_accumulation)  # of an epoch
        return self

    def __bool__(self) -> bool:
        return True

    def __len__(self) -> int:
        return self.steps * self.accumulation

    def __iter__(self) -> Iterator[Any]:
        shards = list(map(iter, self._shards()))
        for _ in range(self.steps):
            batches = [b for shard in shards for b in islice(shard, self.first_accumulation)]
            own = batches[self._rank :: self._ranks]
            yield from own + batches[:1] * (self.accumulation - len(own))

    def accumulated(self, index: int) -> int:
        """Returns how many batches each first rank has in the step of the epoch's batch `index`."""
        earlier = index // self.accumulation * self.first_accumulation
        return min(self.first_accumulation, self._length - earlier)

    def weight(self, index: int) -> float:
        """Returns the factor for a batch's loss, which DDP divides by the number of ranks."""
        place = self._rank + index % self.accumulation * self._ranks
        is_filler = place >= self.accumulated(index) * self.first_ranks
        return 0.0 if is_filler else self._ranks / self.first_ranks
