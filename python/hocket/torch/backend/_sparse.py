# SPDX-License-Identifier: Apache-2.0
"""all_reduce of sparse COO tensors, which DDP needs for embeddings with sparse gradients.

An all_gather of the sizes takes the call's place among the group's collectives. Each rank then
sends its entries to all others in one round, which needs no place there, and sums those of all.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

from ..._handle import Handle
from .._errors import Invalid, Unsupported
from ..base._messages import SPARSE_ALL_REDUCE, Messages

_DIMENSIONS = 64  # so many at most
_calls = itertools.count()  # all ranks use rank 0's number


def start(group: Any, tensors: list[Tensor], opts: Any) -> Callable[[], None]:
    """Issues the first step, and returns the rest, which any thread may run.

    Each tensor becomes the sum of all, in place. The rest raises Invalid where shapes differ.
    """
    if int(opts.reduceOp.op) != 0:
        raise Unsupported("all_reduce: sparse tensors can be summed only")
    if tensors[0].dim() > _DIMENSIONS:
        raise Unsupported(f"all_reduce: sparse tensors have at most {_DIMENSIONS} dimensions")
    with torch.no_grad():
        # A copy between the CPU and a GPU blocks, so every stream sees the result.
        mine = sum(tensors[1:], tensors[0]).cpu().coalesce()
    about = [next(_calls), mine._nnz(), mine.sparse_dim(), mine.dim(), *mine.shape]
    row = torch.tensor(about + [0] * (_DIMENSIONS - mine.dim()), device="cpu")
    rows = row.new_empty((group._size, len(row)))
    gathering = group.all_gather_single(rows, row)
    handle, outputs = group._handle, list(tensors)
    in_inference_mode = torch.is_inference_mode_enabled()

    def finish() -> None:
        gathering.wait()
        with torch.inference_mode(in_inference_mode), torch.no_grad():
            total = _sum(handle, mine, rows.tolist())
            for tensor in outputs:
                # Not to tensor.detach(), which would get the new indices in its place.
                tensor.copy_(total)

    return finish


def _sum(handle: Handle, mine: Tensor, rows: list[list[int]]) -> Tensor:
    for r, row in enumerate(rows):
        if row[2:] != rows[0][2:]:
            raise Invalid(
                "all_reduce: sparse tensors of different shapes: "
                f"rank 0 has {_shape(rows[0])}, rank {r} has {_shape(row)}"
            )
    counts = [row[1] for row in rows]
    messages = Messages(handle, SPARSE_ALL_REDUCE, rows[0][0])
    indices, values = _gather(handle, messages, [mine._indices().t(), mine._values()], counts)
    # The indices come from other ranks, so they are checked.
    return torch.sparse_coo_tensor(
        indices.t(), values, mine.shape, device="cpu", check_invariants=True
    ).coalesce()


def _gather(
    handle: Handle, messages: Messages, parts: list[Tensor], counts: list[int]
) -> list[Tensor]:
    """Returns the rows of all ranks in their order, for each of this rank's parts."""
    rank, ranks = handle.rank, handle.ranks
    wholes = [own.new_empty((sum(counts), *own.shape[1:])) for own in parts]
    requests = []
    for own, whole in zip(parts, wholes):
        blocks = whole.split(counts)
        blocks[rank].copy_(own)
        for distance in range(1, ranks):
            source = (rank - distance) % ranks
            requests.append(messages.receive(blocks[source], source))
            requests.append(messages.send(blocks[rank], (rank + distance) % ranks))
    for request in requests:
        request.wait()
    return wholes


def _shape(row: list[int]) -> str:
    _, _, sparse, dimensions, *shape = row
    return f"{tuple(shape[:dimensions])} (sparse_dim {sparse})"
