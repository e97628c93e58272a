# SPDX-License-Identifier: Apache-2.0
"""Tensor contents: random values whose reductions are exact in any order, and their digests."""

from __future__ import annotations

import functools
import math
import random
import zlib
from collections.abc import Sequence
from typing import Any

import torch

NOISE_BYTES = 1 << 22
MAX_OPERANDS = 8  # 4 ranks with 2 tensors each
PREVIEW_ELEMENTS = 24


@functools.cache
def _noise() -> torch.Tensor:
    """In parts, many words are zeros, negative zeros and NaNs, which lossless compression takes."""
    data = torch.frombuffer(bytearray(random.Random(0).randbytes(NOISE_BYTES)), dtype=torch.uint8)
    words = data.view(torch.int32).view(16, 4, -1)[:, 1:]
    keys = words & 7
    for key, value in enumerate((0, -(1 << 31), 0x7FC00000)):
        words[keys == key] = value
    return data


def _random_bytes(count: int, rng: random.Random) -> torch.Tensor:
    noise = _noise() if count <= NOISE_BYTES // 2 else _noise().repeat(count // NOISE_BYTES + 2)
    start = rng.randrange(0, len(noise) - count, 4)
    return noise[start : start + count].clone()


def _bytes_of(tensor: torch.Tensor) -> torch.Tensor:
    flat = torch.empty(tensor.numel(), dtype=tensor.dtype)
    with torch.no_grad():
        flat.view(tensor.shape).copy_(tensor)
    return flat.view(torch.uint8)


@functools.cache
def _exact_operands(dtype: torch.dtype, op: str, ranks: int) -> torch.Tensor:
    """Returns 256 values. Partial sums, products and means of them need no rounding."""
    rng = random.Random(0)
    if op == "PRODUCT":
        return torch.tensor(rng.choices([-2, -1, -0.5, 0.5, 1, 2], k=256)).to(dtype)
    factor = ranks if op == "AVG" else 1
    limit = int(2 / torch.finfo(dtype).eps) // (MAX_OPERANDS * factor)
    parts = [[factor * rng.randint(-limit, limit) for _ in range(256)] for _ in range(2)]
    real, imaginary = torch.tensor(parts, dtype=torch.float64)
    return (torch.complex(real, imaginary) if dtype.is_complex else real).to(dtype)


def random_bits(shape: Sequence[int], dtype: torch.dtype, rng: random.Random) -> torch.Tensor:
    """Returns any valid bit patterns, NaNs included."""
    data = _random_bytes(max(1, math.prod(shape)) * dtype.itemsize, rng)
    if dtype == torch.bool:
        data &= 1
    return data.view(dtype)[: math.prod(shape)].view(tuple(shape))


def operands(bits: torch.Tensor, op: str, ranks: int) -> torch.Tensor:
    """Maps each element to an operand of `op`. Integers wrap around, so any value is exact."""
    if not (bits.dtype.is_floating_point or bits.dtype.is_complex):
        return bits
    keys = _bytes_of(bits).view(-1, bits.dtype.itemsize)
    index = (keys[:, 0] ^ keys[:, -2] ^ (keys[:, -1] >> 1)).int()
    return _exact_operands(bits.dtype, op, ranks).index_select(0, index).view(bits.shape)


def digest(value: Any) -> Any:
    """Returns a small, comparable summary that covers every bit of the tensors in `value`."""
    if isinstance(value, (list, tuple)):
        return [digest(item) for item in value]
    if not isinstance(value, torch.Tensor):
        return value
    if value.is_sparse:
        merged = value.coalesce()
        return ["sparse", tuple(value.shape), digest(merged.indices()), digest(merged.values())]
    data = _bytes_of(value)
    head = data[: PREVIEW_ELEMENTS * value.dtype.itemsize]
    preview = head.view(value.dtype).tolist() if len(head) else []
    return f"{value.dtype}{list(value.shape)} crc {zlib.crc32(data.numpy()):08x} {preview}"
