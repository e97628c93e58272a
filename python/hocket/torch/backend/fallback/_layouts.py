# SPDX-License-Identifier: Apache-2.0
"""The library's unstable/layouts.h: staging buffers, and memory that is not one array."""

from __future__ import annotations

import ctypes
import functools
from typing import Any, NamedTuple

import torch
from torch import Tensor

from ...._library import Options, library

MAX_DIMS = 8
TOOL_OPTIONS = 0x746F6F6C
_MIN_POOLED_BYTES = 64 << 10


class Strides(ctypes.Structure):
    """hk_tool_strides."""

    _fields_ = [
        ("item_bytes", ctypes.c_size_t),
        ("dims", ctypes.c_size_t),
        ("sizes", ctypes.c_size_t * MAX_DIMS),
        ("strides", ctypes.c_size_t * MAX_DIMS),
    ]


class Layout(NamedTuple):
    """What hk_tool_options adds, as ctypes objects."""

    send_displacements: Any = None
    recv_displacements: Any = None
    permutation: Strides | None = None


class ToolOptions(Options):
    """hk_tool_options."""

    _fields_ = [(name, ctypes.c_void_p) for name in Layout._fields]


@functools.lru_cache(1024)
def permutation(item_bytes: int, shape: tuple[int, ...], strides: tuple[int, ...]) -> Layout | None:
    """Returns None unless such a tensor is a permutation of a contiguous one."""
    expected = 1
    for stride, size in sorted(zip(strides, shape)):
        if size != 1 and stride != expected:
            return None
        expected *= size
    if len(shape) > MAX_DIMS:
        return None
    return Layout(permutation=Strides(item_bytes, len(shape), tuple(shape), strides))


@functools.cache
def _pooled_type() -> Any:
    """Returns the type of a buffer, which gives its memory back when it dies."""
    free, address = library().hold.hk_tool_staging_free, ctypes.addressof

    class Buffer(ctypes.c_char * (1 << 48)):  # type: ignore[misc]
        def __del__(self) -> None:
            free(address(self))

    return Buffer


def staging(count: int, dtype: torch.dtype) -> Tensor:
    """Returns an uninitialized vector. A large one is from the library's pool."""
    if (size := count * dtype.itemsize) < _MIN_POOLED_BYTES:
        return torch.empty(count, dtype=dtype, device="cpu")
    if not (address := library().hold.hk_tool_staging_alloc(size)):
        raise MemoryError(f"hocket: no memory for a copy of {size} bytes")
    return torch.frombuffer(_pooled_type().from_address(address), dtype=dtype, count=count)
