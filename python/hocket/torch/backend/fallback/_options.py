# SPDX-License-Identifier: Apache-2.0
"""The hk_options of the Python backend's calls."""

from __future__ import annotations

import ctypes
import functools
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

    def __new__(cls, timeout_us: int = 0, tag: int = 0, **fields: Any) -> OptionsAddress:
        options = Options(ctypes.sizeof(Options), timeout_us, tag=tag, **fields)
        address = super().__new__(cls, ctypes.addressof(options))
        address.options = options
        return address


shared_options = functools.lru_cache(4096)(OptionsAddress)  # never to be modified


def amended(options: int | None, tag: int, gate: Gate | None = None) -> int | None:
    """Returns the address of hk_options that are like these, with that tag and gate added."""
    if not tag and not gate:
        return options
    copy = OptionsAddress()
    if options:
        ctypes.memmove(copy, options, ctypes.sizeof(Options))
    copy.options.tag |= tag
    if gate:
        gate.add_to(copy.options)
    return copy


def tag_of_types(tensors: Sequence[torch.Tensor], ignores_empty: bool) -> int:
    """The library sees bool and all float8 types as u8, so the ranks also compare this."""
    for t in tensors:
        if t.dtype in _TYPE_TAGS and (t.numel() or not ignores_empty):
            return _TYPE_TAGS[t.dtype]
    return 0
