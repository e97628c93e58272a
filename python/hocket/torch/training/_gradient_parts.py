# SPDX-License-Identifier: Apache-2.0
"""Divides a buffer of gradients into compressed and exact reductions.

``source`` is the input of a reduce_scatter, which may be overwritten, or the ``output`` of an
all_reduce.

No two parameters share a quantization scale.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import torch
from torch import Tensor

from ..._weak import WeakTable
from ..backend._group import Part
from ._sibling_groups import RANK_ORDER
from ._wire import is_small

BLOCKS = {"fp8": 128, "int8": 128, "bf16": 1}  # consecutive elements that share a scale
CHECKED_STEPS, CHECKED_BLOCKS = 5, 512  # of each parameter, for underflow

_checks = WeakTable()  # by parameter


class Gradient(NamedTuple):
    parameter: Tensor
    elements: int  # in the output
    has_replicas: bool  # possibly, in a sibling group


def _ranges(layout: Sequence[Gradient]) -> Iterator[tuple[Gradient, slice]]:
    at = 0
    for gradient in layout:
        if gradient.elements:
            yield gradient, slice(at, at := at + gradient.elements)


def _exact_ranges(layout: Sequence[Gradient], block: int) -> list[slice]:
    """Returns the small parameters, and the first elements of each large one that follows another.

    So two parameters never share a scale, wherever the algorithm starts its blocks.
    """
    ranges, start, at, free = [], 0, 0, 0  # a block from `free` on has no earlier parameter
    for parameter, count, _ in layout:
        first, at = max(at, free), at + count
        if first < at and not is_small(parameter):
            ranges.append(slice(start, first))
            start, free = at, at + block - 1
    return [part for part in (*ranges, slice(start, at)) if part.start < part.stop]


def _exact_part(output: Tensor, source: Tensor, ranges: list[slice], rank: int) -> Part:
    shards = source.view(-1, len(output))
    exact = torch.cat([shards[:, part] for part in ranges], dim=1)
    own = exact[0 if source is output else rank]
    return Part(own, exact.view(-1), targets=[output[part] for part in ranges])


def fused(
    output: Tensor, source: Tensor, layout: Sequence[Gradient], codec: str, rank: int
) -> list[Part]:
    """Compresses the whole buffer, with zeros in place of the exact elements."""
    ranges = _exact_ranges(layout, BLOCKS[codec])
    if 2 * sum(part.stop - part.start for part in ranges) >= len(output):
        return [Part(output, source)]  # the zeros would cost what the codec saves
    parts = [Part(output, source, codec)]
    if ranges:
        parts.append(_exact_part(output, source, ranges, rank))
        shards = source.view(-1, len(output))
        torch._foreach_zero_([shards[:, part] for part in ranges])
    return parts


def by_parameter(
    output: Tensor,
    source: Tensor,
    layout: Sequence[Gradient],
    codec: str | None,
    rank: int,
    exact_replicas: bool,
) -> list[Part]:
    """Gives each gradient bits that do not depend on the rest of the buffer."""
    shards, parts, exact = source.view(-1, len(output)), [], []
    for gradient, part in _ranges(layout):
        if not codec or is_small(gradient.parameter) or (exact_replicas and gradient.has_replicas):
            exact.append(part)
        else:
            parts.append(Part(output[part], shards[:, part].contiguous().view(-1), codec))
    if exact:
        parts.append(_exact_part(output, source, exact, rank)._replace(algorithm=RANK_ORDER))
    return parts


def int8_underflow(output: Tensor, source: Tensor, layout: Sequence[Gradient]) -> Tensor | None:
    """In early steps, returns a parameter most of whose nonzero gradients int8 rounds to zero."""
    for (parameter, elements, _), part in _ranges(layout):
        checks = _checks.get(parameter) or 0
        if checks >= CHECKED_STEPS or is_small(parameter):
            continue
        _checks.add(parameter, checks + 1)
        block = min(elements, BLOCKS["int8"])
        blocks = source.view(-1, len(output))[:, part].unfold(1, block, block)
        sample = blocks[:, :: blocks.numel() // (block * CHECKED_BLOCKS) | 1].abs().float()
        largest = sample.amax(2, keepdim=True)
        lost = (sample > 0) & (254 * sample < largest) & largest.isfinite()
        if 2 * lost.sum() > sample.count_nonzero():
            return parameter
    return None
