# SPDX-License-Identifier: Apache-2.0
"""The hk_options of the Python backend's calls."""

from __future__ import annotations

import ctypes
import functools
from array import array
from collections.abc import Sequence
from typing import Any

import torch

from ...._handle import Handle
from ...._library import Options
from ._layouts import TOOL_OPTIONS, Layout, ToolOptions
from ._predecessors import Gate

Plan = tuple[list[list[int]], int]  # the tensors of each collective, and a tag for their sizes
_AS_BYTES = ["bool", *sorted(name for name in vars(torch) if name.startswith("float8_"))]
_TYPE_TAGS = {getattr(torch, name): i << 9 for i, name in enumerate(_AS_BYTES, 1)}


class OptionsAddress(int):
    """The address of an hk_options that lives as long as this number does."""

    options: ToolOptions
    layout: Layout | None = None  # what they point to

    def __new__(cls, timeout_us: int = 0, tag: int = 0, **fields: Any) -> OptionsAddress:
        options = ToolOptions(ctypes.sizeof(Options), timeout_us, tag=tag, **fields)
        address = super().__new__(cls, ctypes.addressof(options))
        address.options = options
        return address


shared_options = functools.lru_cache(4096)(OptionsAddress)  # never to be modified


def amended(
    options: int | None, tag: int, gate: Gate | None = None, layout: Layout | None = None
) -> int | None:
    """Returns the address of hk_options that are like these, with tag, gate and layout added."""
    if not tag and not gate and not layout:
        return options
    copy = OptionsAddress()
    if isinstance(options, OptionsAddress):
        ctypes.memmove(copy, options, ctypes.sizeof(ToolOptions))
        copy.layout = options.layout
    if layout:
        copy.layout = layout
        copy.options.size, copy.options.priority = ctypes.sizeof(ToolOptions), TOOL_OPTIONS
        for name, value in zip(Layout._fields, layout):
            if value is not None:
                setattr(copy.options, name, ctypes.addressof(value))
    copy.options.tag ^= tag
    if gate:
        gate.add_to(copy.options)
    return copy


def plan_packing(handle: Handle, wholes: Sequence[torch.Tensor], copies: int, sums: bool) -> Plan:
    """See hk_tool_plan_packing."""
    words = array("L", [word for t in wholes for word in (t.nbytes, id(t.dtype), 0)])
    tag = handle.lib.hold.hk_tool_plan_packing(
        words, len(wholes), copies, handle.routes(), handle.ranks, sums
    )
    calls: dict[int, list[int]] = {}
    for i, call in enumerate(words[2::3]):
        calls.setdefault(call, []).append(i)
    return list(calls.values()), tag


def tag_of_types(tensors: Sequence[torch.Tensor], ignores_empty: bool) -> int:
    """The library sees bool and all float8 types as u8, so the ranks also compare this."""
    for t in tensors:
        if t.dtype in _TYPE_TAGS and (t.numel() or not ignores_empty):
            return _TYPE_TAGS[t.dtype]
    return 0
