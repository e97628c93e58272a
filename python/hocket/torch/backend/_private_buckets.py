# SPDX-License-Identifier: Apache-2.0
"""Recognizes and registers the buckets of DDP that the program cannot see."""

from __future__ import annotations

import functools
import os
from typing import Any

import torch

from ..._weak import WeakTable
from .. import _patches
from ._shared_storage import Buckets, _register


def is_private_bucket() -> bool:
    """Returns whether DDP's reducer makes this all_reduce, and no gradient is a view of the tensor.

    The reducer is a C++ hook of a parameter's node. The program's own hooks have a Python frame.
    """
    if not _patches.locals_of("backward", 2):
        return False
    parameter = getattr(torch._C._current_autograd_node(), "variable", None)
    if parameter is None or (gradient := parameter.grad) is None:
        return False
    return gradient.layout is torch.strided and not gradient._is_view()


@functools.cache
def _inherited() -> WeakTable:
    """Returns storages that a forked child keeps forever. Reusing them would overwrite ours."""
    storages = WeakTable()
    kept: list[Any] = []

    def keep() -> None:
        for storage in storages:
            # Up to torch 2.9, an object from a weak reference does not own its memory.
            getattr(storage, "_fix_weakref", lambda: None)()
            kept.append(storage)

    os.register_at_fork(after_in_child=keep)
    return storages


class PrivateBuckets(Buckets):
    """A forked child cannot use them. So it gets no copy, which each DataLoader worker would."""

    def register(self, storage: torch.UntypedStorage) -> None:
        if _register(self._memory, storage) is None:
            _inherited().add(storage)
            self._memory.share_on_fork(storage.data_ptr())
