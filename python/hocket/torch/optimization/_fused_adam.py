# SPDX-License-Identifier: Apache-2.0
"""Updates parameters with PyTorch's fused kernel where its default Adam or AdamW would run.

The choice is made below the optimizer, so its options, state and hooks stay as they are.

A `differentiable`, `capturable` or compiled optimizer keeps the default kernel. So does a step
under a tracer, a `torch.func` transform or forward-mode AD. So do a parameter group with a
parameter on a GPU, a parameter with gaps, and tensor subclasses other than DTensor.
"""

from __future__ import annotations

import functools
import numbers
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor
from torch.autograd import forward_ad

from .. import _patches

IS_SUPPORTED = issubclass(torch.optim.AdamW, torch.optim.Adam)  # so both call one function
# With 16 bits, the fused kernel keeps small updates that the default rounds away.
DTYPES = torch.float32, torch.float64
_PLAIN_TYPES = Tensor, torch.nn.Parameter
_SCALARS = "lr", "beta1", "beta2", "weight_decay", "eps"
# Up to this size the default kernel uses no threads. The fused one does, so it would hang in a
# forked child where the default works.
MAX_SMALL_ELEMENTS = 2048
_MIN_FOREACH = 4  # tensors, from which it is faster on a Xeon (model 85)
_KEYWORDS = *_SCALARS, "amsgrad", "maximize", "decoupled_weight_decay", "fused", "foreach"
NEEDS: _patches.Needs = {
    _patches.PATCHES["fused_adam"].names[0]: _KEYWORDS,
    # It must bind the original before the patch: torch.distributed.optim gives it to TorchScript.
    "torch.optim._functional:adam": (),
    "torch:_fused_adam_": (),
    "torch:_fused_adamw_": (),
    "torch.autograd.graph:increment_version": (),
    "torch.autograd.forward_ad:_current_level": (),
    "torch._C:_are_functorch_transforms_active": (),
    "torch._C:_dispatch_keys": (),
    "torch._C:_dispatch_tls_is_dispatch_key_included": (),
    "torch._C:_get_dispatch_mode": (),
    "torch._C:_has_storage": (),
    "torch._C:_storage_id": (),
    "torch._C:_TorchDispatchModeKey": (),
    "torch._C:DispatchKey": (),
    "torch._C:DispatchKeySet": (),
}

is_allowed = True  # False if another rank lacks the item


def has_default_kernel(options: dict[str, Any]) -> bool:
    """Takes a parameter group, or the keywords of the functional API."""
    return all(
        options.get(name) is None for name in ("fused", "foreach", "grad_scale", "found_inf")
    ) and not (options.get("capturable") or options.get("differentiable"))


def _is_scalar(value: Any) -> bool:
    if type(value) is Tensor:
        return value.dtype in DTYPES
    return isinstance(value, (float, numbers.Real))


def _local_tensors(tensors: list[Any]) -> list[Tensor]:
    """Unwraps DTensors whose update needs no communication."""
    first = tensors[0]
    if type(first).__name__ != "DTensor" or any(p.is_partial() for p in first.placements):
        return tensors
    sharding = first.device_mesh, first.placements
    if all(type(t) is type(first) and (t.device_mesh, t.placements) == sharding for t in tensors):
        return [t._local_tensor for t in tensors]
    return tensors


def _is_dense(t: Tensor) -> bool:
    return bool(
        t.is_contiguous()
        or t.permute(sorted(range(t.dim()), key=t.stride, reverse=True)).is_contiguous()
    )


@functools.cache
def _plain_keys() -> Any:
    keys = torch._C.DispatchKeySet(torch._C.DispatchKey.CPU)
    for name in "ADInplaceOrView", "AutogradCPU", "AutocastCPU":
        keys = keys.add(getattr(torch._C.DispatchKey, name))
    return keys


def _is_plain(t: Tensor) -> bool:
    """Any other dispatch key, as of a sparse, negated or batched tensor, needs a kernel's help."""
    return bool(torch._C._dispatch_keys(t) | _plain_keys() == _plain_keys())


def _is_transformed() -> bool:
    """A mode that only observes, such as a FLOP counter, does not count: one rank may use it."""
    tracers = torch._C._TorchDispatchModeKey
    return bool(
        torch.jit.is_tracing()
        or forward_ad._current_level >= 0
        or torch._C._are_functorch_transforms_active()
        or torch._C._dispatch_tls_is_dispatch_key_included(torch._C.DispatchKey.PreDispatch)
        or any(map(torch._C._get_dispatch_mode, (tracers.PROXY, tracers.FAKE, tracers.FUNCTIONAL)))
    )


def _storages(tensors: list[Any], step: Any) -> list[int] | None:
    """Identifies their memory. Returns None unless they are ordinary tensors of one float type."""
    dtype = tensors[0].dtype
    if dtype not in DTYPES or type(step) is not Tensor or step.dtype not in DTYPES:
        return None
    for t in tensors:
        if type(t) not in _PLAIN_TYPES or t.dtype is not dtype or not torch._C._has_storage(t):
            return None
    return list(map(torch._C._storage_id, [*tensors, step])) if step.is_cpu else None


def _arrays(tensors: list[Tensor]) -> list[Tensor] | None:
    """Returns the fused kernel's arguments: ``tensors`` itself, unless one needs a copy.

    The kernel checks nothing: it takes each tensor for an array of the parameter's size.
    """
    parameter, arrays = tensors[0], tensors
    if not _is_plain(parameter) or not _is_dense(parameter) or parameter.is_inference():
        return None
    shape, strides = parameter.shape, parameter.stride()
    for i, t in enumerate(tensors[1:], 1):
        # A ZeroTensor as the gradient, and other strides, get a copy instead of the default kernel.
        # They may differ between ranks, whose replicas would then round differently.
        is_plain = _is_plain(t)
        if not (is_plain or (i == 1 and t._is_zerotensor())) or t.shape != shape:
            return None
        if not is_plain or t.stride() != strides:
            arrays = [*arrays[:i], torch.empty_like(parameter).copy_(t), *arrays[i + 1 :]]
    return arrays


def _columns(rows: list[list[Tensor]]) -> list[list[Tensor]]:
    *tensors, steps = map(list, zip(*rows))
    return [*tensors, steps] if len(tensors) == 5 else [*tensors, [], steps]


class _Batch:
    """Combines updates into few calls. Those that share memory keep their order."""

    def __init__(self, original: Callable[..., None], options: dict[str, Any]) -> None:
        self._original, self._options = original, options
        self._is_adamw = options.get("decoupled_weight_decay", False)
        self._decays = bool(self._is_adamw and options["weight_decay"])
        self._small: list[list[Tensor]] = []
        self._fused: list[list[Tensor]] = []
        self._changed: list[Tensor] = []
        self._read: set[int] = set()
        self._written: set[int] = set()

    def add(self, tensors: list[Tensor], step: Tensor) -> None:
        """Takes a parameter, its gradient and its moments."""
        local = _local_tensors(tensors)
        storages = _storages(local, step)
        if not storages or storages[0] in storages[1:]:
            return self._update_alone(tensors, step)
        read, *written = storages.pop(1), *storages
        if not (self._written.isdisjoint([read, *written]) and self._read.isdisjoint(written)):
            self.flush()
        self._read.add(read)
        self._written.update(written)
        if local[0].numel() <= MAX_SMALL_ELEMENTS:
            self._small.append([*local, step])
            if local is not tensors:
                self._count_writes(tensors)
        elif arrays := _arrays(local):
            self._fused.append([*arrays, step.add_(1)])
            self._count_writes(tensors)
            if arrays is not local:
                self.flush()
                for moment, array in zip(local[2:], arrays[2:]):
                    moment.data.copy_(array)
        else:
            self._update_alone(tensors, step)

    def _count_writes(self, tensors: list[Tensor]) -> None:
        """Autograd detects a stale graph by these counts. The default writes some tensors twice."""
        self._changed += *tensors[2:], tensors[3], *[tensors[0]] * (1 + self._decays)

    def _update_alone(self, tensors: list[Tensor], step: Tensor) -> None:
        self.flush()
        self._original(*_columns([[*tensors, step]]), **self._options)

    def flush(self) -> None:
        options = self._options
        if self._small:
            # On a CPU, foreach runs the default's operators, in a loop without Python.
            foreach = len(self._small) >= _MIN_FOREACH and Tensor not in map(type, options.values())
            self._original(*_columns(self._small), **options | {"foreach": foreach})
        if self._fused:
            arguments = {name: float(options[name]) for name in _SCALARS}
            arguments |= {name: bool(options[name]) for name in ("amsgrad", "maximize")}
            kernel = torch._fused_adamw_ if self._is_adamw else torch._fused_adam_
            kernel(*_columns(self._fused), **arguments)
        torch.autograd.graph.increment_version(self._changed)
        for each in self._small, self._fused, self._changed, self._read, self._written:
            each.clear()


def _with_fused_kernel(original: Callable[..., None], _name: str) -> Callable[..., None]:
    @functools.wraps(original)
    def adam(*lists: Any, **options: Any) -> None:
        if (
            torch.compiler.is_compiling()
            or not is_allowed
            or torch.is_grad_enabled()
            or len(lists) != 6
            or not has_default_kernel(options)
            or _is_transformed()
            or not all(_is_scalar(options.get(name)) for name in _SCALARS)
            or not all(p.is_cpu for p in lists[0])
        ):
            return original(*lists, **options)
        batch = _Batch(original, options)
        for *tensors, step in zip(*lists[: 5 if options["amsgrad"] else 4], lists[5]):
            batch.add(tensors, step)
        batch.flush()

    return adam


def install() -> str | None:
    if not IS_SUPPORTED:
        return f"torch {torch.__version__} is too old"
    if not (missing := _patches.why_missing(NEEDS)):
        _patches.apply("fused_adam", _with_fused_kernel)
    return missing
