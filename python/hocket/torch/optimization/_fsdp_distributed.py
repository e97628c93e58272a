# SPDX-License-Identifier: Apache-2.0
"""Replaces torch.distributed in the module of FSDP2's collectives, which reduces only gradients."""

from __future__ import annotations

import functools
from collections.abc import Callable
from types import ModuleType
from typing import Any

import torch
import torch.distributed as dist

from .. import _patches
from ._deferred_reduction import current_reduction

_wrappers: dict[str, Callable[..., Any]] = {}


class _Distributed(ModuleType):
    def __getattr__(self, name: str) -> Any:
        found = getattr(dist, name)
        if not name.startswith(("reduce_scatter", "all_reduce")) or torch.compiler.is_compiling():
            return found
        if name in _wrappers:
            found = functools.partial(_wrappers[name], found)
        if (reduction := current_reduction()) is None:
            return found
        return lambda *args, **kwargs: reduction.start(functools.partial(found, *args, **kwargs))


def install(**wrappers: Callable[..., Any]) -> None:
    """A wrapper gets PyTorch's function of its name, and then the arguments."""
    _wrappers.update(wrappers)
    _patches.apply("fsdp_reductions", lambda *_: _Distributed(__name__))
