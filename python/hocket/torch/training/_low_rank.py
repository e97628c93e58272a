# SPDX-License-Identifier: Apache-2.0
"""Reduces DDP's buckets by PowerSGD, overlapped with the backward pass.

A bucket takes two all_reduces, and the second depends on the first. The hook issues the first, and
a Continuation the second. The results are written when DDP would wait for them.

Nothing hides the round trips of the last buckets. Between two ranks, _exchange.py halves them.

Beside NCCL, a host with several ranks sums in NCCL, which no other thread may call. There the
second all_reduces follow when the CPU has ended the backward pass, while the GPU is still in it.

A step with a non-finite gradient clears the residuals, because the program will skip it.
Under tensor parallelism it clears only that parameter's. A gradient that is ten times the recent
ones leaves no residual, so clipping limits it to one step.

Matrices, convolutions and tied embeddings are sent as factors. A lookup table or a masked matrix
sends its changed rows in fp8. An MLP of width 128 sends 1/13 of its gradients' bytes, and one of
width 512 sends 1/54. With HOCKET_SITE, a site sums its factors in f32, and only that sum crosses
the uplink.

DDP's default bucket size shrinks to an eighth of the model, but not below 1 MiB. So a small model
overlaps too. The program's own bucket_cap_mb is kept.
"""

from __future__ import annotations

import contextlib
import dataclasses
import math
import weakref
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor

from ..backend._group import Group, Part
from ._continuations import Continuation
from ._exchange import Exchange
from ._gradient_parts import BLOCKS
from ._power_sgd import Matrix, choose_rank
from ._sibling_groups import RANK_ORDER
from ._side_stream import SideStream
from ._structure import find_tables
from ._usage import Usage
from ._wire import _is_finite, is_small

CODEC = "fp8"

_MAX_EXCHANGE = 1 << 20  # elements. With more, the library's faster codec saves more time
_DEFAULT_BUCKETS, _MIN_BUCKET_BYTES = 8, 1 << 20


@contextlib.contextmanager
def overlapping_buckets(model: Any, parameters: list[Tensor]) -> Iterator[None]:
    """Shrinks the default buckets of a new reducer. A small model's only one overlaps nothing."""
    changes: dict[str, Any] = {}
    if getattr(model, "bucket_bytes_cap_default", False):
        share = sum(parameter.nbytes for parameter in parameters) // _DEFAULT_BUCKETS
        changes["bucket_bytes_cap"] = min(model.bucket_bytes_cap, max(share, _MIN_BUCKET_BYTES))
        if config := getattr(model, "_bucket_config", None):  # newer releases have both
            changes["_bucket_config"] = dataclasses.replace(config, **changes)
    originals = {name: getattr(model, name) for name in changes}  # for pickles
    vars(model).update(changes)
    try:
        yield
    finally:
        vars(model).update(originals)


class _Parameter:
    """The state of a parameter, which outlives a rebuild of the buckets."""

    def __init__(self, tensor: Tensor, matrix: Matrix | None, may_be_unused: bool) -> None:
        self.tensor, self.size = tensor, tensor.numel() * (1 + tensor.is_complex())
        self.matrix = matrix
        self.usage = Usage(tensor) if self.matrix and may_be_unused else None

    def clear_residual(self) -> None:
        if self.matrix:
            self.matrix.residual.zero_()


class _Message:
    """The f32 buffer of one all_reduce: pieces that are sent as fp8, and then an exact part."""

    def __init__(
        self, sizes: list[int], exact_size: int, has_replicas: bool, device: torch.device
    ) -> None:
        self._sizes, self._has_replicas = sizes, has_replicas
        size = sum(map(self._padded, sizes))
        self._buffer = torch.zeros(size + exact_size, dtype=torch.float32, device=device)
        self._coded, self.exact = self._buffer.split([size, exact_size])
        self.pieces = self._split(self._coded)

    @staticmethod
    def _padded(size: int) -> int:
        """Zeros follow each piece, so that no two share a scale. All pieces are aligned alike."""
        block = BLOCKS[CODEC]
        return size and (size + 2 * block - 2) // block * block

    def clear(self) -> None:
        self._buffer.zero_()

    def _split(self, coded: Tensor) -> list[Tensor]:
        pieces = coded.split(list(map(self._padded, self._sizes)))
        return [piece[:size] for piece, size in zip(pieces, self._sizes)]

    def start_sum(self, backend: Any, may_exchange: bool) -> None:
        if may_exchange and 0 < len(self._coded) <= _MAX_EXCHANGE:
            self._work: Any = Exchange(backend, self._coded, self.exact)
            return
        # A replica may be at another offset in a sibling group's message.
        coded = self.pieces if self._has_replicas else [self._coded]
        parts = [Part(piece, piece, CODEC) for piece in coded if len(piece)]
        if len(self.exact):
            order = RANK_ORDER if self._has_replicas else None
            parts.append(Part(self.exact, self.exact, algorithm=order))
        options = dist.AllreduceOptions()
        self._work = parts and backend._reduce_parts(parts, self._buffer, self._buffer, options)

    def wait(self) -> None:
        if self._work:
            self._work.wait()

    @contextlib.contextmanager
    def sum_on_cpu(self) -> Iterator[list[Tensor]]:
        """Waits for the sum, and yields its pieces on the CPU. Changes to them are copied back."""
        self.wait()
        if isinstance(self._work, Exchange):
            self._work.add()
        if self._coded.is_cpu:
            yield self.pieces
            return
        copy = torch.empty_like(self._coded, device="cpu", pin_memory=True).copy_(self._coded)
        yield self._split(copy)
        self._coded.copy_(copy, non_blocking=True)


class _Bucket:
    """The first message has each matrix's basis, and the whole of the other gradients.

    For each matrix, it also sums the ranks' votes on its structure, and counts those that have used
    it. One that none has used keeps its residual.
    """

    def __init__(
        self, parameters: list[_Parameter], has_replicas: bool, stream: SideStream
    ) -> None:
        self.parameters, self._has_replicas, self._stream = parameters, has_replicas, stream
        self.size = sum(p.size for p in parameters)
        self._matrices = {i: p.matrix for i, p in enumerate(parameters) if p.matrix}
        small = {i: p.size for i, p in enumerate(parameters) if is_small(p.tensor)}
        self._thin = [i for i, p in enumerate(parameters) if not p.matrix and i not in small]
        self._sizes = [parameters[i].size for i in self._thin]
        self._sizes += [size for m in self._matrices.values() for size in m.first_sizes]
        exact = [*small.values(), 3 * len(self._matrices)]
        self.device = device = parameters[0].tensor.device
        self._first = _Message(self._sizes, sum(exact), has_replicas, device)
        *pieces, votes = self._first.exact.split(exact)
        self._votes = votes.view(-1, 3)
        self._whole = dict(zip(small, pieces))

    def issue_first(self, backend: Any, buffer: Tensor, divisor: int, is_late: bool) -> None:
        """``is_late``: little of the backward pass is left to hide the round trips."""
        is_pair = isinstance(backend, Group) and backend._size == 2
        # A replica may be in an early bucket of a sibling group.
        self._may_exchange = is_late and is_pair and buffer.is_cpu and not self._has_replicas
        self._gradients = buffer.split([p.size for p in self.parameters])
        self._backend, self._buffer, self._divisor = backend, buffer, divisor
        self._first.clear()
        pieces = iter(self._first.pieces)
        self._whole.update(zip(self._thin, pieces))
        for i, piece in self._whole.items():
            piece.copy_(self._gradients[i]).div_(divisor)
        self._is_used: dict[int, bool] = {}
        for (i, matrix), votes in zip(self._matrices.items(), self._votes):
            usage = self.parameters[i].usage
            self._is_used[i] = not usage or usage.take(self._gradients[i])
            if self._is_used[i]:
                matrix.add(self._gradients[i], divisor)
            matrix.write_first(self._gradients[i], next(pieces), counts := next(pieces))
            if self._is_used[i]:
                votes[0].fill_(1)
                matrix.write_votes(counts, votes[1:])
        self._first.start_sum(backend, self._may_exchange)
        self._continuation = None
        if isinstance(backend, Group):
            duplicate = backend._duplicate()
            self._continuation = Continuation(duplicate, self._first.wait, self._issue_second)

    def end_backward(self) -> None:
        if not self._continuation:
            self._issue_second(self._backend)

    def _issue_second(self, backend: Any) -> None:
        with self._stream.enter(self.device, after_current=False) as self._used_stream:
            self._write_second()
            self._second.start_sum(backend, self._may_exchange)

    def _write_second(self) -> None:
        with self._first.sum_on_cpu() as pieces:
            votes, factors = self._votes.tolist(), iter(pieces[len(self._thin) :])
            self._used, sizes = {}, []
            for (i, matrix), (users, masks, tables) in zip(self._matrices.items(), votes):
                basis, counts = next(factors), next(factors)
                if users:
                    self._used[i] = matrix
                    sizes.append(matrix.read_first(basis, counts, masks, tables))
        self._second = _Message(sizes, 0, self._has_replicas, self.device)
        for (i, matrix), piece in zip(self._used.items(), self._second.pieces):
            if not self._is_used[i]:  # DDP may have filled in the gradient of earlier steps
                matrix.add(self._gradients[i], self._divisor)
            matrix.write_second(piece)

    def write_results(self) -> None:
        if self._continuation:
            self._continuation.result()
        if self._used_stream is not None:
            torch.accelerator.current_stream(self.device).wait_stream(self._used_stream)
        for matrix in self._used.values():  # while the sum is in flight
            matrix.update_residual()
        with self._second.sum_on_cpu() as pieces:
            for matrix, piece in zip(self._used.values(), pieces):
                matrix.read_second(piece)
        if self._whole:
            torch._foreach_copy_([self._gradients[i] for i in self._whole], [*self._whole.values()])
        for i, matrix in self._used.items():
            matrix.write_result(self._gradients[i])
        self._total = self._buffer.sum()

    def end_step(self) -> bool:
        """Returns whether the results are finite."""
        for matrix in self._used.values():
            matrix.end_step()
        if math.isfinite(self._total.item()):
            return True
        overflowed = [p for p, g in zip(self.parameters, self._gradients) if not _is_finite(g)]
        for parameter in overflowed:
            parameter.clear_residual()
        return not overflowed


class ExactBucket(NamedTuple):
    """A bucket that stays uncompressed, but may overflow too."""

    work: Any
    buffer: Tensor

    def write_results(self) -> None:
        self.work.wait()

    def end_step(self) -> bool:
        return _is_finite(self.buffer)


class LowRank:
    """The state of one reducer. ``rank``: of the factors, or 0 to choose it by their shapes."""

    def __init__(self, model: Any, parameters: list[Tensor], rank: int, has_replicas: bool) -> None:
        self._model, self._rank, self._has_replicas = weakref.proxy(model), rank, has_replicas
        self._stream, self._tables = SideStream(), find_tables(model.module)
        self._size = sum(parameter.numel() for parameter in parameters)
        count = sum(bool(choose_rank(p, rank)) and not self._tables.get(p) for p in parameters)
        self.summary = f"low-rank factors for {count} of {len(parameters)} parameters, in {CODEC}"
        self._parameters: dict[Tensor, _Parameter] = {}
        self._buckets: dict[int, _Bucket] = {}
        self._overflow_task: int | None = None

    def _bucket(self, index: int, tensors: list[Tensor]) -> _Bucket:
        may_be_unused = self._model.find_unused_parameters or self._model.static_graph
        for tensor in tensors:
            if tensor not in self._parameters:
                rank = choose_rank(tensor, self._rank)
                matrix = Matrix(tensor, rank, self._tables.get(tensor)) if rank else None
                self._parameters[tensor] = _Parameter(tensor, matrix, may_be_unused)
        parameters = [self._parameters[tensor] for tensor in tensors]
        if index not in self._buckets or self._buckets[index].parameters != parameters:
            self._buckets[index] = _Bucket(parameters, self._has_replicas, self._stream)
        return self._buckets[index]

    def start(self, bucket: Any, backend: Any, divisor: int) -> _Bucket:
        """Starts the sum over ``divisor``, and returns what to pass to ``wait``."""
        own = self._bucket(bucket.index(), bucket.parameters())
        earlier = sum(b.size for index, b in self._buckets.items() if index < bucket.index())
        is_late = earlier > 0 and 2 * (earlier + own.size) > self._size
        own.issue_first(backend, bucket.buffer(), divisor, is_late)
        return own

    def wait(self, buckets: Sequence[_Bucket | ExactBucket]) -> None:
        """Writes the results of a backward pass."""
        for bucket in buckets:
            if isinstance(bucket, _Bucket):
                bucket.end_backward()
        for bucket in buckets:
            bucket.write_results()
        are_finite = [bucket.end_step() for bucket in buckets]
        task = torch._C._current_graph_task_id()  # a static graph's first pass gets here repeatedly
        overflows = not all(are_finite) or task == self._overflow_task
        self._overflow_task = task if overflows and task >= 0 else None
        # A sibling group may have seen no overflow, and its replicas must keep equal residuals.
        if overflows and not self._has_replicas:
            for parameter in self._parameters.values():
                parameter.clear_residual()
