# SPDX-License-Identifier: Apache-2.0
"""PowerSGD for one matrix (Vogels et al., arXiv:1905.13727), without its communication.

M is a rank's gradient plus its residual, with the longer side as its rows. A step has two sums:

    basis = orthonormalize(sum of warm_start M)    rank x shorter side
    weights = sum of basis M^T                     rank x longer side

The result is weights^T basis, and the weights are the next warm start. So each row is projected
by itself: one that is zero stays zero, where Adam would amplify any noise to a full step.

A rank's residual is the part of its own M outside the basis. M minus the result would save a
product, but the residuals would then drift apart without bound if the ranks' data differ.

If any rank finds a mask or a lookup table (_structure.py), the second sum has M's changed rows.

The products run where the gradient is. Only the summed factors visit the CPU, where all ranks
orthonormalize and round them alike. Rounded factors fit into bf16, so TF32 keeps them exact.
"""

from __future__ import annotations

import math

import torch
from torch import Tensor

from ..._library import library
from ._structure import is_masked, nonzero_rows
from ._wire import is_small

MAX_RANK = 256  # of hki_factor_round
_DEFAULT_RANKS = range(16, 33)
_SIDE_PER_RANK = 32
_MIN_ROWS = 64  # fewer are merged with the next dimension, as for stacked experts
_TALL_ASPECT = 4  # with more rows per column, the changed rows may be smaller than the factors
# Clipping limits a spike to one step, but its residual would dominate the next twenty. So weights
# this much larger than a decaying maximum of the earlier ones leave no residual.
_SPIKE_RATIO, _DECAY = 10, 0.99


def _shape(parameter: Tensor) -> tuple[int, int]:
    """Returns the rows and columns of its gradient in a bucket, which keeps its memory order."""
    sizes = [size for _, size in sorted(zip(parameter.stride(), parameter.shape)) if size > 1]
    rows = sizes.pop()
    while rows < _MIN_ROWS and len(sizes) > 1:
        rows *= sizes.pop()
    return rows, math.prod(sizes)


def choose_rank(parameter: Tensor, asked: int) -> int:
    """Returns 0 unless the factors are at most half of the gradient. ``asked`` may be 0 too."""
    if is_small(parameter) or parameter.is_complex():
        return 0
    shape = _shape(parameter)
    rank = asked or min(max(min(shape) // _SIDE_PER_RANK, _DEFAULT_RANKS[0]), _DEFAULT_RANKS[-1])
    return rank if 2 * rank * sum(shape) <= math.prod(shape) else 0


def _round(factor: Tensor) -> None:
    library().free.hki_factor_round(factor.data_ptr(), *factor.shape)


class Matrix:
    """One rank's state. The caller sums the flat f32 messages in place, between the calls.

    Only ``end_step`` waits for a GPU. ``read_first`` and ``read_second`` take a message on the CPU,
    and the caller copies it back.
    """

    def __init__(self, parameter: Tensor, rank: int, is_table: bool | None) -> None:
        """``is_table`` is False if that depends on the gradient, and None if it is none."""
        self._parameter, self._is_table, shape = parameter, is_table, _shape(parameter)
        self.residual = torch.zeros(shape, dtype=torch.float32, device=parameter.device)
        self._rank, (short, long) = rank, sorted(shape)
        self._warm_start = self.residual.new_empty(rank, long)
        self._random = torch.Generator("cpu").manual_seed(0)
        self._randomize(self._warm_start)
        self._rows: Tensor | None = None  # if they are sent in place of the weights
        self._usual_norm = 0.0  # of this rank's weights
        # The first message may also count the ranks that have a nonzero gradient in each row.
        self._is_tall = shape[0] > _TALL_ASPECT * shape[1]
        self.first_sizes = rank * short, shape[0] * (self._is_tall or is_table is not None)

    def _randomize(self, vectors: Tensor) -> None:
        values = torch.empty_like(vectors, device="cpu")
        vectors.copy_(values.normal_(std=vectors.shape[-1] ** -0.5, generator=self._random))

    def _tall(self, matrix: Tensor) -> Tensor:
        return matrix.T if matrix.shape[0] < matrix.shape[1] else matrix

    def add(self, gradient: Tensor, divisor: int) -> None:
        self.residual.view(-1).add_(gradient, alpha=1 / divisor)

    def write_first(self, gradient: Tensor, basis: Tensor, counts: Tensor) -> None:
        self._gradient = gradient.view_as(self.residual)
        self._basis = basis.view(self._rank, -1)
        torch.mm(self._warm_start, self._tall(self.residual), out=self._basis)
        if len(counts):
            counts.copy_(nonzero_rows(self._gradient))

    def write_votes(self, counts: Tensor, votes: Tensor) -> None:
        """Sets whether this rank's gradient has a mask, and whether it is that of a table."""
        votes[0].add_(is_masked(self._parameter, self._gradient, self.residual))
        if self._is_table:
            votes[1].fill_(1)
        elif self._is_table is not None:
            torch.sub(counts.amax(), counts.amin(), out=votes[1])

    def read_first(self, basis: Tensor, counts: Tensor, masks: float, tables: float) -> int:
        """Returns the second message's size. ``masks`` and ``tables`` are the summed votes."""
        rows, columns = map(int, self.residual.shape)
        size = self._rank * max(rows, columns)
        changed = counts.nonzero().view(-1) if len(counts) else torch.arange(rows, device="cpu")
        self._has_mask = bool(masks)
        if masks or tables or (self._is_tall and len(changed) * columns <= size):
            self._rows = changed.to(self.residual.device)
            return len(changed) * columns
        self._rows = None
        library().free.hki_factor_orthonormalize(basis.data_ptr(), *self._basis.shape)
        _round(basis.view_as(self._basis))
        return size

    def write_second(self, message: Tensor) -> None:
        if self._has_mask:  # which may be new
            self.residual.masked_fill_(self._gradient == 0, 0)
        if self._rows is not None:
            self._second = message.view(len(self._rows), self.residual.shape[1])
            torch.index_select(self.residual, 0, self._rows, out=self._second)
            return
        tall = self._tall(self.residual)
        self._second = torch.mm(self._basis, tall.T, out=message.view(self._rank, -1))
        self._warm_start.copy_(self._second)  # until write_result

    def update_residual(self) -> None:
        """Takes from it what ``write_second`` has written."""
        if self._rows is not None:
            self.residual.index_fill_(0, self._rows, 0)
            return
        self._norm = torch.linalg.vector_norm(self._warm_start)
        self._tall(self.residual).addmm_(self._warm_start.T, self._basis, alpha=-1)

    def read_second(self, message: Tensor) -> None:
        if self._rows is None:
            _round(message.view_as(self._second))

    def write_result(self, gradient: Tensor) -> None:
        """Equal messages give equal bits on any CPU or GPU."""
        result, weights = gradient.view_as(self.residual), self._second
        if self._rows is not None:
            result.zero_().index_copy_(0, self._rows, weights.to(result.dtype))
            return
        product = result if result.dtype is torch.float32 else torch.empty_like(self.residual)
        torch.mm(weights.T, self._basis, out=self._tall(product))  # `out` keeps autocast away
        if product is not result:
            result.copy_(product)
        self._lengths = torch.linalg.vector_norm(weights, dim=1, keepdim=True)
        torch.div(weights, self._lengths, out=self._warm_start)

    def end_step(self) -> None:
        if self._rows is not None:
            return
        norm, limit = float(self._norm), _SPIKE_RATIO * self._usual_norm or math.inf
        if not norm < limit:
            self.residual.zero_()
        if math.isfinite(norm):
            self._usual_norm = max(_DECAY * self._usual_norm, min(norm, limit))
        for index, length in enumerate(self._lengths.view(-1).tolist()):
            if not 0 < length < math.inf:  # the iteration would never recover
                self._randomize(self._warm_start[index])
