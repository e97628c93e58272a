# SPDX-License-Identifier: Apache-2.0
"""Tensors with a given layout and subclass, inside a base tensor that shows stray writes."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import torch
import torch.distributed._functional_collectives as funcol

from differential import values

GUARD_ELEMENTS = 3

PlainSubclass: Any = type("PlainSubclass", (torch.Tensor,), {})
to_memory: Callable[[torch.Tensor], torch.Tensor] = torch.clone  # of a contiguous buffer


@dataclass
class Buffer:
    base: torch.Tensor  # the whole allocation
    view: torch.Tensor  # the elements that the operation may access


def strides_of(shape: Sequence[int], layout: str) -> list[int]:
    order = list(reversed(range(len(shape))))  # innermost dimension first
    if layout == "transposed":
        order.reverse()
    elif layout == "channels_last" and len(shape) > 2:
        order = [1] + [dim for dim in order if dim != 1]
    strides = [0] * len(shape)
    stride = 2 if layout == "sliced" else 1
    for dim in order:
        strides[dim] = stride
        stride *= max(1, shape[dim]) + (layout == "narrowed")
    if layout == "expanded" and shape:
        strides[0] = 0
    return strides


def extent(shape: Sequence[int], strides: Sequence[int]) -> int:
    return 1 + sum(max(0, shape[dim] - 1) * strides[dim] for dim in range(len(shape)))


def allocate(content: torch.Tensor, layout: str, rng: random.Random) -> Buffer:
    """Copies `content` into a new tensor. An expanded tensor repeats the first row."""
    if layout == "contiguous":
        base = to_memory(content)
        return Buffer(base, base)
    shape, strides = content.shape, strides_of(content.shape, layout)
    base = values.random_bits([extent(shape, strides) + 2 * GUARD_ELEMENTS], content.dtype, rng)
    view = base.as_strided(shape, strides, GUARD_ELEMENTS)
    if layout == "expanded" and shape:
        view[:1].copy_(content[:1])
    else:
        view.copy_(content)
    return Buffer(base, view)


def wrap(tensor: torch.Tensor, subclass: str) -> torch.Tensor:
    """Returns an instance of the subclass that shares the memory of `tensor`."""
    if subclass == "parameter":
        differentiable = tensor.dtype.is_floating_point or tensor.dtype.is_complex
        return torch.nn.Parameter(tensor, requires_grad=differentiable)
    if subclass == "subclass":
        return tensor.as_subclass(PlainSubclass)
    if subclass == "async_collective":
        return funcol.AsyncCollectiveTensor(tensor)
    return tensor  # an inference tensor is one that was created in inference mode


def unwrap(tensor: torch.Tensor) -> torch.Tensor:
    """Returns a plain tensor that shares the memory of `tensor`."""
    if isinstance(tensor, funcol.AsyncCollectiveTensor):
        tensor = tensor.wait()
    return torch.empty(0, dtype=tensor.dtype).set_(
        tensor.untyped_storage(), tensor.storage_offset(), tensor.shape, tensor.stride()
    )
