# SPDX-License-Identifier: Apache-2.0
"""all_reduce of sparse COO tensors, which DDP needs for embeddings with sparse gradients.

An all_gather of the sizes takes the call's place among the group's collectives. Each rank then
sends its entries to all others in one round, which needs no place there, and sums those of all.
"""

from __future__ import annotations

import itertools
import struct
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

from ... import _threads
from ..._handle import Handle
from .._errors import Invalid, Unsupported
from ..base._messages import SPARSE_ALL_REDUCE, Messages

_DIMENSIONS = 64  # so many at most
_TYPE_NAME = struct.Struct("3q")
_LATER = -1  # the number of entries of a tensor that an earlier call has yet to write
_calls = itertools.count()  # all ranks use rank 0's number


class _End(_threads.Event):
    """The end of a call. It replaces a tensor's memory, so later calls find it by the tensor."""

    error: Exception | None = None

    def wait(self, seconds: float | None = None) -> bool:
        is_set = super().wait(seconds)
        if self.error:
            raise self.error
        return is_set


_last_calls: dict[tuple[Handle, int], _End] = {}  # unfinished ones, by group and tensor


def start(group: Any, tensors: list[Tensor], opts: Any) -> tuple[Callable[[], None], list[Tensor]]:
    """Issues the first step. Returns the rest, which any thread may run, and what that reads.

    Each tensor becomes the sum of all, in place. The rest raises Invalid where shapes or types
    differ.
    """
    first = tensors[0]
    if int(opts.reduceOp.op) != 0:
        raise Unsupported("all_reduce: sparse tensors can be summed only")
    if first.dim() > _DIMENSIONS:
        raise Unsupported(f"all_reduce: sparse tensors have at most {_DIMENSIONS} dimensions")
    handle, outputs, end = group._handle, list(tensors), _End()
    keys = [(handle, tensor._cdata) for tensor in outputs]
    ends = [_last_calls.get(key) for key in keys]
    inputs = [x for t, last in zip(outputs, ends) if not last for x in (t._indices(), t._values())]
    earlier = [*filter(None, ends), *group._pending_writers(inputs)]
    own = None if earlier else _local_sum(outputs)
    name = _TYPE_NAME.unpack(str(first.dtype).encode().ljust(_TYPE_NAME.size))
    about = [next(_calls), _LATER if own is None else own._nnz(), *name]
    about += [first.sparse_dim(), first.dim(), *first.shape]
    row = torch.tensor(about + [0] * (_DIMENSIONS - first.dim()), device="cpu")
    rows = row.new_empty((group._size, len(row)))
    gathering = group.all_gather_single(rows, row)
    in_inference_mode = torch.is_inference_mode_enabled()
    _last_calls.update(dict.fromkeys(keys, end))

    def finish() -> None:
        try:
            for work in (*earlier, gathering):
                work.wait()
            with torch.inference_mode(in_inference_mode), torch.no_grad():
                total = _sum(handle, _local_sum(outputs) if own is None else own, rows.tolist())
                for tensor in outputs:
                    # Not to tensor.detach(), which would get the new indices in its place.
                    tensor.copy_(total)
        except Exception as error:
            end.error = error
            raise
        finally:
            for key in keys:
                if _last_calls.get(key) is end:
                    _last_calls.pop(key, None)
            end.set()

    return finish, inputs


def _local_sum(tensors: list[Tensor]) -> Tensor:
    with torch.no_grad():
        # A copy between the CPU and a GPU blocks, so every stream sees the result.
        return sum(tensors[1:], tensors[0]).to("cpu", tensors[0].dtype).coalesce()


def _sum(handle: Handle, mine: Tensor, rows: list[list[int]]) -> Tensor:
    counts = [row[1] for row in rows]
    for r, row in enumerate(rows):
        for what, describe in ("shapes", _shape), ("types", _type if any(counts) else _shape):
            if describe(row) != describe(rows[0]):
                raise Invalid(
                    f"all_reduce: sparse tensors of different {what}: "
                    f"rank 0 has {describe(rows[0])}, rank {r} has {describe(row)}"
                )
    messages = Messages(handle, SPARSE_ALL_REDUCE, rows[0][0])
    if _LATER in counts:
        count = torch.tensor([mine._nnz()], device="cpu")
        counts = _gather(handle, messages, [count], [1] * len(rows))[0].tolist()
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


def _type(row: list[int]) -> str:
    return _TYPE_NAME.pack(*row[2:5]).decode(errors="replace").strip()


def _shape(row: list[int]) -> str:
    sparse, dimensions, *shape = row[5:]
    return f"{tuple(shape[:dimensions])} (sparse_dim {sparse})"
