# SPDX-License-Identifier: Apache-2.0
"""Allocates and registers tensors' storages in a communicator's shared memory."""

from __future__ import annotations

import functools
import weakref

import torch
from torch import Tensor

from ..._memory import Memory
from ..._weak import WeakTable
from ..extension import _build

WORTH_BYTES = 16384  # of less, operations copy anyway


def allocate(memory: Memory, count: int, dtype: torch.dtype) -> Tensor:
    """A new tensor of one dimension; in ordinary memory where it is small, or ranks cannot share
    any.
    """
    size = count * torch.empty((), dtype=dtype).element_size()
    view = memory.take(size) if size >= WORTH_BYTES else None
    return (
        torch.empty(count, dtype=dtype)
        if view is None
        else torch.frombuffer(view, dtype=dtype, count=count)
    )


@functools.cache
def _tells_before() -> bool:
    """Do finalizers of a storage run before its memory is free, when the last to hold it is C++?
    Not in every torch.
    """
    order: list[str] = []
    pages = memoryview(bytearray(64))
    weakref.finalize(pages, order.append, "memory")
    t, weight = torch.frombuffer(pages, dtype=torch.float32), torch.ones(16, requires_grad=True)
    del pages
    weakref.finalize(t.untyped_storage(), order.append, "storage")
    with torch.enable_grad():
        held = (weight * t).sum()
    del t, held
    return order == ["storage", "memory"]


def _register(memory: Memory, storage: torch.UntypedStorage) -> str | None:
    if extension := _build.loaded():
        return memory.register(storage, extension.before_free)
    if not _tells_before():
        return (
            f"torch {torch.__version__} does not tell in time when a storage ends; "
            "use hocket.torch.empty"
        )
    return memory.register(storage)


class Buckets:
    """Registers what is reduced again and again in the same storage: gradient buckets, as DDP makes
    them anew after its first steps.
    """

    def __init__(self, memory: Memory) -> None:
        self._memory = memory
        self._seen = WeakTable()
        self._settled = WeakTable()

    def see(self, t: Tensor) -> None:
        """Before an all_reduce of ``t``."""
        storage = t.untyped_storage()
        if storage in self._settled or storage.nbytes() < WORTH_BYTES:
            return
        if storage in self._seen:
            self.register(storage)
            self._settled.add(storage)
        self._seen.add(storage)

    def register(self, storage: torch.UntypedStorage) -> None:
        _register(self._memory, storage)  # or not: it works as well, and slower
