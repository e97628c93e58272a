# SPDX-License-Identifier: Apache-2.0
"""Updates parameters with PyTorch's fused kernel where its default Adam or AdamW would run.

The choice is made below the optimizer, so its options, state and hooks stay as they are.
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
    "torch._C:_is_alias_of": (),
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
        return value.dtype in DTYPES and not _has_tangent([value])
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
        or torch._C._are_functorch_transforms_active()
        or torch._C._dispatch_tls_is_dispatch_key_included(torch._C.DispatchKey.PreDispatch)
        or any(map(torch._C._get_dispatch_mode, (tracers.PROXY, tracers.FAKE, tracers.FUNCTIONAL)))
    )


def _has_tangent(tensors: list[Tensor]) -> bool:
    return forward_ad._current_level >= 0 and any(
        forward_ad.unpack_dual(t).tangent is not None for t in tensors
    )


def _arrays(tensors: list[Tensor]) -> list[Tensor] | None:
    """Takes a parameter, its gradient and its moments. Returns the fused kernel's arguments.

    The kernel checks nothing: it takes each tensor for an array of the parameter's size.
    """
    parameter = tensors[0]
    if type(parameter) not in _PLAIN_TYPES or parameter.dtype not in DTYPES:
        return None
    if not _is_plain(parameter) or not _is_dense(parameter):
        return None
    arrays, expected, strides = [parameter], (parameter.dtype, parameter.shape), parameter.stride()
    for t in tensors[1:]:
        if type(t) not in _PLAIN_TYPES:
            return None
        # A ZeroTensor as the gradient, and other strides, get a copy instead of the default kernel.
        # They may differ between ranks, whose replicas would then round differently.
        is_plain = _is_plain(t)
        if not (is_plain or (t is tensors[1] and t._is_zerotensor())):
            return None
        if (t.dtype, t.shape) != expected or torch._C._is_alias_of(t, parameter):
            return None
        fits = is_plain and t.stride() == strides
        arrays.append(t if fits else torch.empty_like(parameter).copy_(t))
    return None if _has_tangent(tensors) else arrays


def _update(original: Callable[..., None], lists: Any, options: dict[str, Any]) -> None:
    """Keeps the order of the parameters, since they may share their memory or their state."""
    arguments = {name: float(options[name]) for name in _SCALARS}
    arguments |= {name: bool(options[name]) for name in ("amsgrad", "maximize")}
    is_adamw = options.get("decoupled_weight_decay", False)
    kernel = torch._fused_adamw_ if is_adamw else torch._fused_adam_
    queued: list[list[Tensor]] = []  # for one call of the default kernel

    def flush() -> None:
        if queued:
            steps, *columns = map(list, zip(*queued))
            original(*columns, *[[]] * (5 - len(columns)), steps, **options | {"foreach": False})
            queued.clear()

    for step, *tensors in zip(lists[5], *lists[: 5 if options["amsgrad"] else 4]):
        local, arrays = _local_tensors(tensors), None
        if local[0].numel() > MAX_SMALL_ELEMENTS and type(step) is Tensor and step.is_cpu:
            flush()
            arrays = _arrays(local)
        if arrays:
            kernel(*([t] for t in arrays[:4]), arrays[4:], [step.add_(1)], **arguments)
            for moment, array in zip(local[2:], arrays[2:]):
                if array is not moment:
                    moment.data.copy_(array)
        else:
            queued.append([step, *local])  # DTensor's dispatch would cost more than the update
        if arrays or local is not tensors:
            # Autograd detects a stale graph by these counters. The default writes some twice.
            decayed = tensors[:1] if is_adamw and arguments["weight_decay"] else []
            torch.autograd.graph.increment_version([tensors[0], *tensors[2:], tensors[3], *decayed])
    flush()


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
        _update(original, lists, options)

    return adam


def install() -> str | None:
    if not IS_SUPPORTED:
        return f"torch {torch.__version__} is too old"
    if not (missing := _patches.why_missing(NEEDS)):
        _patches.apply("fused_adam", _with_fused_kernel)
    return missing
