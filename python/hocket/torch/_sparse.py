# SPDX-License-Identifier: Apache-2.0
"""all_reduce of sparse COO tensors, which DDP needs for embeddings with sparse gradients: everyone
gathers all, padded, and adds up.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import torch
from torch import Tensor

from ._errors import Invalid, Unsupported

if TYPE_CHECKING:
    from ._collectives import Collectives

_DIMENSIONS = 64  # so many at most


def all_reduce(group: Collectives, t: Tensor, opts: Any) -> None:
    """``t`` becomes the sum over ranks, in place. Runs to its end.

    Raises Invalid, on all ranks, where shapes differ.
    """
    if int(opts.reduceOp.op) != 0:
        raise Unsupported("all_reduce: sparse tensors can be summed only")
    mine = t.coalesce()
    ranks, own = group._size, mine._nnz()
    n = _counts(group, mine)
    most = max(n)
    indices, values = mine.indices(), mine.values()
    # Both are contiguous by their entries: (entries, dimensions) and (entries, ...).
    here = torch.zeros((most, indices.shape[0]), dtype=torch.int64, device="cpu")
    here[:own] = indices.t()
    held = torch.zeros((most, *values.shape[1:]), dtype=values.dtype, device="cpu")
    held[:own] = values.detach()
    every_index = here.new_empty((ranks, *here.shape))
    every_value = held.new_empty((ranks, *held.shape))
    group.all_gather_single(every_index, here).wait()
    group.all_gather_single(every_value, held).wait()
    with torch.no_grad():
        total = torch.sparse_coo_tensor(
            torch.cat([every_index[r, : n[r]] for r in range(ranks)]).t(),
            torch.cat([every_value[r, : n[r]] for r in range(ranks)]),
            t.shape,
            device="cpu",
            check_invariants=True,  # the indices come from other ranks
        ).coalesce()
        # Not to t.detach(): that would get the new indices, and t would keep its own.
        t.copy_(total)


def _counts(group: Collectives, mine: Tensor) -> list[int]:
    """How many entries each rank's tensor has."""
    if mine.dim() > _DIMENSIONS:
        raise Unsupported(f"all_reduce: sparse tensors have at most {_DIMENSIONS} dimensions")
    about = torch.zeros(3 + _DIMENSIONS, dtype=torch.int64, device="cpu")
    about[:3] = about.new_tensor([mine._nnz(), mine.sparse_dim(), mine.dim()])
    about[3 : 3 + mine.dim()] = about.new_tensor(mine.shape)
    every = about.new_empty((group._size, len(about)))
    group.all_gather_single(every, about).wait()
    rows = every.tolist()
    for r, row in enumerate(rows):
        if row[1:] != rows[0][1:]:
            raise Invalid(
                "all_reduce: sparse tensors of different shapes: "
                f"rank 0 has {_shape(rows[0])}, rank {r} has {_shape(row)}"
            )
    return [row[0] for row in rows]


def _shape(row: list[int]) -> str:
    _, sparse, dimensions, *shape = row
    return f"{tuple(shape[:dimensions])} (sparse_dim {sparse})"
