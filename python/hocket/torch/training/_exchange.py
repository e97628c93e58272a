# SPDX-License-Identifier: Apache-2.0
"""Sums a CPU buffer of two ranks in fp8, in half a round trip.

A compressed all_reduce is a reduce_scatter and an all_gather, and takes a whole one. Two ranks send
no more if they gather both encoded buffers, and each adds them. Every operation is elementwise and
correctly rounded, so all CPUs get the same bits.
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor

from ._gradient_parts import BLOCKS

_FP8 = torch.float8_e4m3fn
_MIN_SCALE = 2.0**-90  # keeps all products and sums from being subnormal


class Exchange:
    """Stands in for a Work. ``coded`` has whole blocks, and ``exact`` is sent as it is."""

    def __init__(self, backend: Any, coded: Tensor, exact: Tensor) -> None:
        self._blocks, self._exact = coded.view(-1, BLOCKS["fp8"]), exact
        scales = self._blocks.abs().amax(1).div_(torch.finfo(_FP8).max).clamp_(min=_MIN_SCALE)
        parts = self._blocks.div_(scales[:, None]).to(_FP8).view(-1), scales, exact
        own = torch.cat([part.view(torch.uint8) for part in parts])
        self._sizes, self._both = [part.nbytes for part in parts], own.new_empty(2, len(own))
        self._work = backend.all_gather_single(self._both.view(-1), own)

    def wait(self) -> None:
        self._work.wait()

    def add(self) -> None:
        """Writes the sum. Call it after ``wait``."""
        codes, scales, exact = self._both.split(self._sizes, dim=1)
        values = codes.view(_FP8).float().view(2, *self._blocks.shape)
        torch.add(*values.mul_(scales.view(torch.float32)[:, :, None]), out=self._blocks)
        torch.add(*exact.view(torch.float32), out=self._exact)
