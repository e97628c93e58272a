# SPDX-License-Identifier: Apache-2.0
"""Inputs, expected results and checks of the PyTorch workloads."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from rank_loop import DTYPES, PERIOD, Work

rank, ranks = dist.get_rank(), dist.get_world_size()
COMBINE = {
    **{"sum": "add", "avg": "add", "premul": "add", "product": "mul", "min": "minimum"},
    **{"max": "maximum", "band": "bitwise_and", "bor": "bitwise_or", "bxor": "bitwise_xor"},
}


def values(seed: int, size: int, kind: str = "f32") -> Any:
    """Small integers, whose sums are exact in every type."""
    dtype = getattr(torch, DTYPES[kind])
    count = max(size // dtype.itemsize, 1)
    period = torch.arange(min(count, PERIOD)) * (seed + 3) // 7 + seed
    period = (period % 2 if kind == "bool" else period % 11 + 1).to(dtype)
    return period.repeat(count // PERIOD + 1)[:count]


def total(size: int, kind: str = "f32", op: str = "sum") -> Any:
    inputs = (values(r, size, kind) for r in range(ranks))
    return functools.reduce(getattr(torch, COMBINE[op]), inputs)


def same(actual: Any, expected: Any) -> bool:
    if isinstance(actual, (list, tuple)):
        return len(actual) == len(expected) and all(map(same, actual, expected))
    if actual.dtype == torch.bool:  # Gloo's sum leaves bytes above 1
        actual = actual.view(torch.uint8) != 0
    elif actual.dtype.itemsize == 1:
        actual, expected = actual.view(torch.uint8), expected.view(torch.uint8)
    return bool(torch.equal(actual, expected))


def updating(call: Callable[[], Any], tensors: list[Any], expected: list[Any]) -> Work:
    initial = [tensor.clone() for tensor in tensors]
    return Work(
        call,
        lambda _: same(tensors, expected),
        lambda: torch._foreach_copy_(tensors, initial),
        True,
    )


def filling(call: Callable[[], Any], outputs: list[Any], expected: list[Any]) -> Work:
    return Work(call, lambda _: same(outputs, expected), lambda: [t.zero_() for t in outputs])


def blanks(tensors: list[Any]) -> list[Any]:
    return [torch.empty_like(tensor) for tensor in tensors]


def many(tensor: Any, count: int) -> list[Any]:
    return [tensor.clone() for _ in range(count)]
