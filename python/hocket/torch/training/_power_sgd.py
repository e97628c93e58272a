# SPDX-License-Identifier: Apache-2.0
"""PowerSGD for one matrix (Vogels et al., arXiv:1905.13727), without its communication.

M is a rank's gradient plus its residual, with the longer side as its rows. A step has two sums:

    basis = orthonormalize(sum of warm_start M)    rank x shorter side
    weights = sum of basis M^T                     rank x longer side

The result is weights^T basis, and the weights are the next warm start. So each row is projected
by itself: one that is zero stays zero, where Adam would amplify any noise to a full step.

A rank's residual is the part of its own M outside the basis. M minus the result would save a
product, but the residuals would then drift apart without bound if the ranks' data differ.
"""

from __future__ import annotations

import math

import torch
from torch import Tensor

from ..._library import library
from ._wire import is_small

MAX_RANK = 256  # of hk_tool_factor_round
_DEFAULT_RANKS = range(16, 33)
_SIDE_PER_RANK = 32
_MIN_ROWS = 64  # fewer are merged with the next dimension, as for stacked experts
_TABLE_ASPECT = 4  # a matrix with more rows per column may be an embedding table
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
    library().free.hk_tool_factor_round(factor.data_ptr(), *factor.shape)


class Matrix:
    """One rank's state. The caller sums the flat f32 messages in place, between the calls."""

    def __init__(self, parameter: Tensor, rank: int) -> None:
        self.residual = torch.zeros(shape := _shape(parameter), dtype=torch.float32, device="cpu")
        self._rank, (short, long) = rank, sorted(shape)
        self._warm_start = self.residual.new_empty(rank, long)
        self._random = torch.Generator("cpu").manual_seed(0)
        self._warm_start.normal_(std=long**-0.5, generator=self._random)
        self._rows: Tensor | None = None  # of a table, if they are sent in place of the weights
        self._usual_norm = 0.0  # of this rank's weights
        is_table = shape[0] > _TABLE_ASPECT * shape[1]
        # A table's first message also counts the ranks that have a nonzero gradient in each row.
        self.first_sizes = rank * short, long * is_table
        self.max_second_size = rank * long

    def _tall(self, matrix: Tensor) -> Tensor:
        return matrix.T if matrix.shape[0] < matrix.shape[1] else matrix

    def add(self, gradient: Tensor, divisor: int) -> None:
        self.residual.view(-1).add_(gradient, alpha=1 / divisor)

    def write_first(self, gradient: Tensor, basis: Tensor, counts: Tensor) -> None:
        self._basis, self._counts = basis.view(self._rank, -1), counts
        torch.mm(self._warm_start, self._tall(self.residual), out=self._basis)
        if len(counts):
            rows = gradient.view_as(self.residual)
            torch.linalg.vector_norm(rows, dim=1, dtype=torch.float32, out=counts).ne_(0)

    def second_size(self) -> int:
        """Selects a table's changed rows if they are no larger than its weights."""
        size = self.residual.shape[1] * int(self._counts.count_nonzero())
        is_sparse = len(self._counts) > 0 and size <= self.max_second_size
        self._rows = self._counts.nonzero().view(-1) if is_sparse else None
        return size if is_sparse else self.max_second_size

    def write_second(self, message: Tensor) -> None:
        """Takes from the residual what it writes."""
        if self._rows is not None:
            self._second = message.view(len(self._rows), self.residual.shape[1])
            torch.index_select(self.residual, 0, self._rows, out=self._second)
            self.residual.index_fill_(0, self._rows, 0)
            return
        basis, tall = self._basis, self._tall(self.residual)
        library().free.hk_tool_factor_orthonormalize(basis.data_ptr(), *basis.shape)
        _round(basis)
        self._second = torch.mm(basis, tall.T, out=message.view(self._rank, -1))
        norm = float(torch.linalg.vector_norm(self._second))
        limit = _SPIKE_RATIO * self._usual_norm or math.inf
        if norm < limit:
            tall.addmm_(self._second.T, basis, alpha=-1)
        else:
            self.residual.zero_()
        if math.isfinite(norm):
            self._usual_norm = max(_DECAY * self._usual_norm, min(norm, limit))

    def write_result(self, gradient: Tensor) -> None:
        """Equal messages give equal bits on any CPU."""
        result = gradient.view_as(self.residual)
        if self._rows is not None:
            result.zero_().index_copy_(0, self._rows, self._second.to(result.dtype))
            return
        _round(weights := self._second)
        product = result if result.dtype is torch.float32 else torch.empty_like(self.residual)
        torch.mm(weights.T, self._basis, out=self._tall(product))  # `out` keeps autocast away
        if product is not result:
            result.copy_(product)
        self._keep_warm_start(weights)

    def _keep_warm_start(self, weights: Tensor) -> None:
        lengths = torch.linalg.vector_norm(weights, dim=1, keepdim=True)
        torch.div(weights, lengths, out=self._warm_start)
        for index, length in enumerate(lengths.view(-1).tolist()):
            if not 0 < length < math.inf:  # the iteration would never recover
                vector = self._warm_start[index]
                vector.normal_(std=len(vector) ** -0.5, generator=self._random)
