# SPDX-License-Identifier: Apache-2.0
"""Lets the backward pass continue while FSDP2 reduces a layer's gradients.

After the collective, FSDP2 divides, casts and accumulates its result. Those operators are queued
as on a CUDA stream, and run when the collective is complete. Collectives start where they always
do, so each rank may decide alone when to wait.
"""

from __future__ import annotations

import contextlib
import functools
import sys
import threading
from collections import Counter, deque
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode, _disable_current_modes

from ..._weak import WeakTable
from .. import _patches

_unfinished = WeakTable()  # the Reduction of each gradient
_unfinished_lock = threading.RLock()
_thread = threading.local()


class _WaitingSlot:
    """Replaces DTensor._local_tensor, through which every use of a sharded gradient goes."""

    def __init__(self, slot: Any) -> None:
        self.slot = slot

    def __get__(self, tensor: Any, owner: Any = None) -> Any:
        if tensor is None:
            return self
        if reduction := _unfinished.get(tensor):
            reduction.finish()
        return self.slot.__get__(tensor)

    def __set__(self, tensor: Any, value: Any) -> None:
        self.slot.__set__(tensor, value)


def _with_wait_if_needed(current: Any, _name: str) -> Any:
    slot = current.slot if isinstance(current, _WaitingSlot) else current
    return _WaitingSlot(slot) if list(_unfinished) else slot


def _gradients(layer: Any) -> list[Any]:
    return [g for p in layer.fsdp_params if (g := p.sharded_param.grad) is not None]


def _has_alias(gradients: list[Any]) -> bool:
    """Returns whether the program can reach their memory otherwise, as after ``to_local()``."""
    shards = [gradient._local_tensor for gradient in gradients]
    if any(type(shard) is not Tensor for shard in shards):
        return True
    unshared = [object()]
    *counts, expected = map(sys.getrefcount, [*shards, *unshared])
    if any(count > expected + 1 for count in counts):  # the DTensor has one
        return True
    known = {id(t): t for shard in shards for t in (shard, shard._base) if t is not None}
    users = Counter(tensor.untyped_storage()._cdata for tensor in known.values())
    # The storage's Python object is one more user.
    return any(torch._C._storage_Use_Count(storage) > n + 1 for storage, n in users.items())


def can_defer(layer: Any) -> bool:
    """Returns false if the program's code would see the gradients before they are complete."""
    return not (
        layer._all_reduce_hook is not None
        or any(p.sharded_param._post_accumulate_grad_hooks for p in layer.fsdp_params)
        or torch._C._len_torch_dispatch_stack()
        or torch._C._are_functorch_transforms_active()
        or _has_alias(_gradients(layer))
    )


class Reduction(TorchDispatchMode):  # type: ignore[misc]
    """The collective of one layer, and the operators that need its result."""

    def __init__(self) -> None:
        super().__init__()
        self.work: Any = None
        self._queue: deque[Callable[[], Any]] = deque()
        self._lock = threading.RLock()
        self._recording = contextlib.ExitStack()

    def __torch_dispatch__(self, op: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        aten, kwargs = torch.ops.aten, kwargs or {}
        if self.work is None or op.is_view or op.namespace == "profiler":
            return op(*args, **kwargs)
        if op.overloadpacket in (aten.add_, aten.div_):
            self._queue.append(functools.partial(op, *args, **kwargs))
            return args[0]
        if op is aten._to_copy.default and set(kwargs) == {"dtype"}:
            result = torch.empty_like(args[0], **kwargs)
            self._queue.append(functools.partial(result.copy_, args[0]))
            return result
        self.finish()
        return op(*args, **kwargs)

    def start(self, collective: Callable[..., Any]) -> None:
        self._recording.close()
        self.finish()  # HSDP's all_reduce needs the result of the reduce_scatter
        self.work = collective(async_op=True)
        self._recording.enter_context(self)

    def finish(self) -> None:
        """If the collective has failed, each use of its gradients raises that error."""
        with self._lock:
            if self.work is None:
                return
            with _disable_current_modes(), torch.no_grad():
                self.work.wait()
                while self._queue:
                    self._queue.popleft()()
            self.work = None
        with _unfinished_lock:
            for gradient in _unfinished:
                if _unfinished.get(gradient) is self:
                    _unfinished.discard(gradient)
            _patches.apply("local_tensor", _with_wait_if_needed)

    @contextlib.contextmanager
    def deferring(self, layer: Any) -> Iterator[None]:
        """Encloses the layer's post_backward."""
        try:
            _thread.reduction = self
            with self._recording:
                yield
        finally:
            _thread.reduction = None
            if self.work is not None:
                with _unfinished_lock:
                    for gradient in _gradients(layer):
                        _unfinished.add(gradient, self)
                    _patches.apply("local_tensor", _with_wait_if_needed)


def current_reduction() -> Reduction | None:
    """Returns the one that this thread is deferring."""
    return getattr(_thread, "reduction", None)
