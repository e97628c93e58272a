# SPDX-License-Identifier: Apache-2.0
"""Finds the ranks whose named values differ, by checksums, in a process group of any backend."""

from __future__ import annotations

import ctypes
import hashlib
import json
import zlib
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor, nn

Values = Iterable[tuple[str, Any]]
SCALARS = (bool, int, float, complex, str, bytes, type(None))
INTERVAL_STEPS = 10  # between two comparisons during training
_PARTS = 8  # so each value is compared every 80 steps
_SMALL_ELEMENTS = 256
_NAMES_SHOWN = 3


class Difference(NamedTuple):
    root: int  # a rank with the most common state
    ranks: list[int]  # those with another
    names: str  # of values that differ on the first of them


def is_plain(tensor: Tensor) -> bool:
    """Returns whether it is a dense array in memory, and no subclass with data of its own."""
    is_dense = tensor.layout == torch.strided and not (tensor.is_quantized or tensor.is_nested)
    return type(tensor) in (Tensor, nn.Parameter) and is_dense and not tensor.is_meta


def part_of(values: Values, turn: int) -> Iterator[tuple[str, Any]]:
    """Yields the small values, and a rotating part of the others."""
    for name, value in values:
        is_small = not isinstance(value, Tensor) or value.numel() <= _SMALL_ELEMENTS
        if is_small or zlib.crc32(name.encode()) % _PARTS == turn % _PARTS:
            yield name, value


def checksum(value: Any) -> int:
    """Objects of unknown types count as equal."""
    if isinstance(value, Tensor) and value.is_sparse:
        value = value.detach().coalesce()
        return checksum(value.indices()) ^ checksum(value.values())
    if isinstance(value, Tensor) and is_plain(value):
        dense = value.detach().cpu().resolve_conj().contiguous()
        return zlib.crc32((ctypes.c_char * dense.nbytes).from_address(dense.data_ptr()))
    if type(value).__module__ == "numpy" and hasattr(value, "shape"):
        return 0 if value.dtype.hasobject else zlib.crc32(value.tobytes())
    return zlib.crc32(repr(value).encode()) if isinstance(value, SCALARS) else 0


class Ranks(NamedTuple):
    """The members of a group. All methods are collectives, and ranks are those of the group."""

    group: Any
    device: Any = "cpu"  # one that the group's backend supports

    def gather(self, number: int) -> list[int]:
        own = torch.tensor([number], dtype=torch.int64, device=self.device)
        table = own.repeat(self.group.size(), 1)
        dist.all_gather(list(table), own, self.group)
        return list(table.flatten().tolist())

    def _broadcast(self, text: str, root: int) -> str:
        size = self.gather(len(data := text.encode()))[root]
        own = list(data) if self.group.rank() == root else [0] * size
        tensor = torch.tensor(own, dtype=torch.uint8, device=self.device)
        dist.all_reduce(tensor, group=self.group)  # a broadcast would need the root's global rank
        return bytes(tensor.tolist()).decode()

    def compare(self, values: Values, preferred: int = 0, trusted: int = 0) -> Difference | None:
        """The most common state of the first ``trusted`` ranks wins.

        A tie goes to the most common one of all ranks, and then to that of rank ``preferred``.
        """
        if self.group.size() == 1:
            return None
        checksums: Counter[str] = Counter()
        for name, value in values:
            checksums[name] += 1 + checksum(value)  # two optimizers may give the same name
        table = json.dumps(checksums, sort_keys=True)
        digests = self.gather(int(hashlib.blake2b(table.encode(), digest_size=7).hexdigest(), 16))
        votes, trusted_votes = Counter(digests), Counter(digests[:trusted])
        if len(votes) == 1:
            return None
        scores = [(trusted_votes[d], votes[d], rank == preferred) for rank, d in enumerate(digests)]
        root = scores.index(max(scores))
        ranks = [rank for rank, digest in enumerate(digests) if digest != digests[root]]
        expected = json.loads(self._broadcast(table, root))
        names = [n for n in {**checksums, **expected} if checksums[n] != expected.get(n)]
        text = ", ".join(names[:_NAMES_SHOWN])
        if len(names) > _NAMES_SHOWN:
            text += f" and {len(names) - _NAMES_SHOWN} more"
        return Difference(root, ranks, self._broadcast(text, ranks[0]))
