# SPDX-License-Identifier: Apache-2.0
"""Moves DDP's buckets and FSDP2's buffers into shared memory, if the program cannot see them.

A few of FSDP2's buffers are kept until the group ends. Forked DataLoader workers get no copy of the
buckets.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor

from .. import _patches
from ..backend._group import backend_of

MIN_BYTES = 1 << 20  # an estimate of where the saved copy outweighs a call into Python
MAX_FSDP_BYTES = 32 << 20  # other tensors cannot reuse an idle buffer, so it adds to the peak
NEEDS: _patches.Needs = {
    _patches.PATCHES["fsdp_buffers"].names[0]: ("size", "dtype", "device"),
    **dict(_patches.FRAMES[name][:2] for name in ("backward", "fsdp_all_gather", "fsdp_reduce")),
    "torch._C:_current_autograd_node": (),
    "torch._C:_len_torch_dispatch_stack": (),
}


def _fsdp_group() -> Any:
    """Returns the group of the buffer that FSDP2 is allocating, unless it will hold gradients."""
    found = _patches.locals_of("fsdp_all_gather", 2) or _patches.locals_of("fsdp_reduce", 2)
    if "reduce_scatter_input" in found:
        return None
    return found.get("group", found.get("reduce_scatter_group"))


def _with_shared_memory(original: Callable[..., Tensor], _name: str) -> Callable[..., Tensor]:
    def allocate(self: Any, size: Sequence[int], *, dtype: torch.dtype, device: Any) -> Tensor:
        if (
            not torch.compiler.is_compiling()
            and not torch._C._len_torch_dispatch_stack()  # as with fake tensors
            and device.type == "cpu"
            and MIN_BYTES <= size[0] * dtype.itemsize <= MAX_FSDP_BYTES
            and (group := _fsdp_group()) is not None
            and group.size() > 1
            and (backend := backend_of(group)) is not None
            and (view := backend.memory.take(size[0] * dtype.itemsize, is_temporary=True))
        ):
            return torch.frombuffer(view, dtype=dtype, count=size[0])
        return original(self, size, dtype=dtype, device=device)

    return allocate


def install(extension: Any) -> None:
    extension.watch_reducers(MIN_BYTES)
    _patches.apply("fsdp_buffers", _with_shared_memory)
