# SPDX-License-Identifier: Apache-2.0
"""Tensors in memory that ranks on the same host see, so that operations on them copy less.

``empty`` and its relatives take blocks of the group's; ``register_`` moves the pages of a tensor
that is there, address and contents kept; ``Buckets`` does so for what DDP reduces. All last until
the tensor's storage dies or the group is shut down.
"""

from __future__ import annotations

import math
import operator
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from .._errors import Invalid, Unsupported
from ..backend._group import backend_of
from ..backend._shared_storage import _register, allocate


def of(group: Any, what: str) -> Any:
    """hocket's group behind a torch.distributed one, None meaning the default."""
    group = group if group is not None else dist.distributed_c10d._get_default_group()
    if group == dist.GroupMember.NON_GROUP_MEMBER:
        raise Invalid(f"rank {dist.get_rank()}: {what}: it is not in `group`: call it on members")
    ours = backend_of(group)
    if ours is None:
        cause = f"the backend of `group` is {dist.get_backend(group)}, not hocket"
        raise Invalid(f"rank {dist.get_rank()}: {what}: {cause}: create it with backend='hocket'")
    return ours


def empty(*size: Any, dtype: torch.dtype | None = None, group: Any = None) -> Tensor:
    """torch.empty in memory that ranks on this host see.

    ``size``: numbers or one sequence. ``group``: the default one if None.

    It stays valid when the group is destroyed. Its storage cannot be resized. A forked child shares
    it with its parent. Small tensors, and all of them where the kernel lets ranks share no memory,
    are ordinary ones.
    """
    shape = [
        operator.index(n)
        for n in (size[0] if len(size) == 1 and not hasattr(size[0], "__index__") else size)
    ]
    memory = of(group, "hocket.torch.empty").memory
    dtype = dtype if dtype is not None else torch.get_default_dtype()
    flat = allocate(memory, math.prod(shape), dtype)
    # This is no view: some functions refuse views.
    return torch.empty(0, dtype=dtype).set_(flat.untyped_storage(), 0, shape)


def zeros(*size: Any, dtype: torch.dtype | None = None, group: Any = None) -> Tensor:
    """torch.zeros in such memory: see ``empty``."""
    return empty(*size, dtype=dtype, group=group).zero_()


def empty_like(t: Tensor, *, dtype: torch.dtype | None = None, group: Any = None) -> Tensor:
    """A contiguous tensor of t's shape and type in such memory: see ``empty``."""
    return empty(t.shape, dtype=dtype if dtype is not None else t.dtype, group=group)


def register_(t: Tensor, group: Any = None) -> Tensor:
    """Moves the whole pages of t's storage into memory that ranks on this host see, contents and
    address kept. Returns ``t``.

    It lasts until the storage dies or the group is shut down; a storage that is resized loses it.
    No other thread may write to the storage during the call. Views count as their storage; a second
    call does nothing. Raises Unsupported with the reason: less than a page, a file, memory that is
    shared already, a kernel that lets ranks share none; Invalid while an operation uses it, and for
    what is not a CPU tensor.
    """
    ours = of(group, "hocket.torch.register_")
    if t.layout is not torch.strided or not t.is_cpu:
        raise Invalid(
            f"hocket.torch.register_: a {str(t.layout).removeprefix('torch.')} tensor on "
            f"{t.device}: only dense tensors on the CPU can be in shared memory"
        )
    why = _register(ours.memory, t.untyped_storage())
    if why is not None:
        raise (Invalid if "under way" in why else Unsupported)(f"hocket.torch.register_: {why}")
    return t


def register_ddp_buckets(model: Any) -> None:
    """Gradient buckets of a DistributedDataParallel become memory that ranks on this host see, each
    when it is reduced a second time.

    Any tensor of 16 KiB and more that the model's group reduces twice and asynchronously counts as
    one. Lasts as long as the buckets. Raises Invalid for another kind of model or backend.
    """
    group = getattr(model, "process_group", None)
    if not isinstance(model, torch.nn.parallel.DistributedDataParallel):
        raise Invalid(
            f"hocket.torch.register_ddp_buckets: a {type(model).__name__}, "
            "not a DistributedDataParallel"
        )
    of(group, "hocket.torch.register_ddp_buckets").watch_buckets()
