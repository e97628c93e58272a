# SPDX-License-Identifier: Apache-2.0
"""The hk_options of the Python backend's calls."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from typing import Any

import torch

from ...._library import Options
from ._predecessors import Gate

_AS_BYTES = ["bool", *sorted(name for name in vars(torch) if name.startswith("float8_"))]
_TYPE_TAGS = {getattr(torch, name): i << 9 for i, name in enumerate(_AS_BYTES, 1)}


class OptionsAddress(int):
    """The address of an hk_options that lives as long as this number does."""

    options: Options

    def __new__(cls, timeout_us: int, tag: int = 0) -> OptionsAddress:
        options = Options(ctypes.sizeof(Options), timeout_us)
        options.tag = tag
        address = super().__new__(cls, ctypes.addressof(options))
        address.options = options
        return address


def amended(options: int | None, tag: int, keep: list[Any], gate: Gate | None = None) -> int | None:
    """Returns the address of hk_options that are like these, with that tag and gate added."""
    if not tag and not gate:
        return options
    copy = Options(ctypes.sizeof(Options))
    if options:
        ctypes.memmove(ctypes.addressof(copy), options, ctypes.sizeof(Options))
    copy.tag |= tag
    if gate:
        gate.add_to(copy)
    keep.append(copy)
    return ctypes.addressof(copy)


def tag_of_types(tensors: Sequence[torch.Tensor], ignores_empty: bool) -> int:
    """The library sees bool and all float8 types as u8, so the ranks also compare this."""
    for t in tensors:
        if t.dtype in _TYPE_TAGS and (t.numel() or not ignores_empty):
            return _TYPE_TAGS[t.dtype]
    return 0
