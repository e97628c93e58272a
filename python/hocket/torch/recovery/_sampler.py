# SPDX-License-Identifier: Apache-2.0
"""A batch sampler whose global batches do not depend on the number of ranks that are left."""

from __future__ import annotations

import copy
from collections.abc import Iterator, Sized
from typing import Any

import torch
import torch.distributed as dist
from torch.utils.data import Sampler, WeightedRandomSampler

from ..._recovery import check_unsigned
from .._errors import Invalid
from ..diagnosis._checksums import checksum

_WEIGHTED_DRAW = WeightedRandomSampler.__iter__


class ElasticBatchSampler(Sampler):  # type: ignore[misc]
    """Yields this rank's share of each global batch of ``batch_size`` samples.

        sampler = hocket.torch.ElasticBatchSampler(dataset, batch_size=256)
        loader = DataLoader(dataset, batch_sampler=sampler, num_workers=2)
        for step, (x, y) in training.batches(loader, epochs=10):
            ...

    Each sample appears once per epoch, on one rank. A last batch with fewer samples than the job
    may have ranks takes some from those before it. The order depends on ``seed`` and the epoch.
    A WeightedRandomSampler in place of ``dataset`` draws each epoch's samples, also by ``seed``.
    """

    def __init__(
        self,
        dataset: Sized,
        batch_size: int,
        *,
        shuffle: bool = True,
        seed: int = 0,
        drop_last: bool = False,
    ) -> None:
        check_unsigned("ElasticBatchSampler: batch_size", batch_size)
        check_unsigned("ElasticBatchSampler: seed", seed, 62)
        if not isinstance(dataset, Sized):
            raise Invalid("ElasticBatchSampler: dataset has no length: pass a map-style data set")
        self._weighted: Any = dataset if isinstance(dataset, Sampler) else None
        if isinstance(dataset, Sampler) and type(dataset).__iter__ is not _WEIGHTED_DRAW:
            raise Invalid(
                f"ElasticBatchSampler: the draws of a {type(dataset).__name__} cannot be repeated: "
                "pass a data set, such as a Subset, or a WeightedRandomSampler"
            )
        self._digest = checksum(getattr(self._weighted, "weights", None))
        self.batch_size, self.shuffle, self.seed = batch_size, shuffle, seed
        self.drop_last, self._total = drop_last, len(dataset)
        if not batch_size or not self._used:
            raise Invalid(
                f"ElasticBatchSampler: {self._total} samples make no batch of {batch_size}: pass a "
                "batch_size from 1 to the number of samples"
            )
        self._max_ranks = 1
        self.set_epoch(0)

    def set_epoch(self, epoch: int) -> None:
        """Chooses the order, as for a DistributedSampler. FaultTolerant.batches() calls it."""
        self.epoch, self._first = epoch, 0

    def __len__(self) -> int:
        return (self._used + self.batch_size - 1) // self.batch_size

    def __iter__(self) -> Iterator[list[int]]:
        rank, ranks = dist.get_rank(), dist.get_world_size()
        self._check(ranks)
        generator = torch.Generator().manual_seed(self.seed + self.epoch)
        if self._weighted is not None:
            weighted = copy.copy(self._weighted)
            weighted.generator = generator
            order = torch.tensor(list(weighted), device="cpu")
        elif self.shuffle:
            order = torch.randperm(self._total, generator=generator, device="cpu")
        else:
            order = torch.arange(self._total, device="cpu")
        batches = map(self._positions, range(self._first, len(self)))
        return (order[batch.start + rank : batch.stop : ranks].tolist() for batch in batches)

    @property
    def _used(self) -> int:
        return self._total - (self._total % self.batch_size if self.drop_last else 0)

    def _check(self, ranks: int) -> None:
        self._max_ranks = max(self._max_ranks, ranks)
        if self._used < len(self) * self._max_ranks:
            raise Invalid(
                f"rank {dist.get_rank()}: ElasticBatchSampler: batches of {self.batch_size} leave "
                f"one of {self._max_ranks} ranks without a sample: raise batch_size, which counts "
                "the samples of all ranks, or pass drop_last=True"
            )

    def _seek(self, step: int, max_ranks: int) -> None:
        """Makes iterators begin at this step."""
        self._max_ranks = max_ranks
        self.epoch, self._first = divmod(step, len(self))

    def _moves(self, step: int, *max_ranks: int) -> bool:
        """Returns whether the step's first sample depends on which of these is the limit."""
        starts = set()
        for ranks in max_ranks:
            self._seek(step, ranks)
            starts.add(self._positions(self._first).start)
        return len(starts) > 1

    def _positions(self, index: int) -> range:
        def begin(k: int) -> int:
            return min(k * self.batch_size, self._used - (len(self) - k) * self._max_ranks)

        return range(begin(index), begin(index + 1))
