# SPDX-License-Identifier: Apache-2.0
"""Updates parameters with PyTorch's fused kernel where its default Adam or AdamW would run.

The choice is made below the optimizer, so its options, state and hooks stay as they are.
"""

from __future__ import annotations

import functools
import importlib
import numbers
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

from .. import _patches

IS_SUPPORTED = issubclass(torch.optim.AdamW, torch.optim.Adam)  # so both call one function
# With 16 bits, the fused kernel keeps small updates that the default rounds away.
DTYPES = torch.float32, torch.float64
_PLAIN_TYPES = Tensor, torch.nn.Parameter
_SCALARS = "lr", "beta1", "beta2", "weight_decay", "eps"


def has_default_kernel(options: dict[str, Any]) -> bool:
    """Takes a parameter group, or the keywords of the functional API."""
    return all(
        options.get(name) is None for name in ("fused", "foreach", "grad_scale", "found_inf")
    ) and not (options.get("capturable") or options.get("differentiable"))


def _is_scalar(value: Any) -> bool:
    return isinstance(value, numbers.Real) or (type(value) is Tensor and value.dtype in DTYPES)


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


def _can_fuse(tensors: list[Tensor]) -> bool:
    """The kernel checks nothing: it takes each tensor for an array of the parameter's size."""
    parameter = tensors[0]
    if not all(type(t) in _PLAIN_TYPES and t.layout is torch.strided for t in tensors):
        return False
    if parameter.dtype not in DTYPES or parameter.is_nested or not _is_dense(parameter):
        return False
    expected = parameter.dtype, parameter.shape, True, False
    return all((t.dtype, t.shape, t.is_cpu, t.is_neg()) == expected for t in tensors) and not any(
        torch._C._is_alias_of(t, parameter) for t in tensors[1:]
    )


def _update(tensors: list[Tensor], step: Tensor, is_adamw: bool, options: dict[str, Any]) -> bool:
    """Takes a parameter, its gradient and its moments. Returns False if it has done nothing."""
    local = _local_tensors(tensors)
    if type(step) is not Tensor or not step.is_cpu or not _can_fuse(local):
        return False
    # Other strides get a copy, not the default kernel. They may differ between ranks, whose
    # replicas would then round differently.
    strides = local[0].stride()
    arrays = [t if t.stride() == strides else torch.empty_like(local[0]).copy_(t) for t in local]
    kernel = torch._fused_adamw_ if is_adamw else torch._fused_adam_
    kernel(*([t] for t in arrays[:4]), arrays[4:], [step.add_(1)], **options)
    for moment, array in zip(local[2:], arrays[2:]):
        if array is not moment:
            moment.data.copy_(array)
    # Autograd detects a stale graph by these counters. The default writes some tensors twice.
    decayed = tensors[:1] if is_adamw and options["weight_decay"] else []
    torch.autograd.graph.increment_version([tensors[0], *tensors[2:], tensors[3], *decayed])
    return True


def _with_fused_kernel(original: Callable[..., None], _name: str) -> Callable[..., None]:
    @functools.wraps(original)
    def adam(*lists: Any, **options: Any) -> None:
        if (
            torch.compiler.is_compiling()
            or torch.is_grad_enabled()
            or len(lists) != 6
            or not has_default_kernel(options)
            or not all(_is_scalar(options.get(name)) for name in _SCALARS)
            or not all(p.is_cpu for p in lists[0])
        ):
            return original(*lists, **options)
        arguments = {name: float(options[name]) for name in _SCALARS}
        arguments |= {name: bool(options[name]) for name in ("amsgrad", "maximize")}
        is_adamw = options.get("decoupled_weight_decay", False)
        # One at a time and in order, since parameters may share their memory or their state.
        for i, tensors in enumerate(zip(*lists[: 5 if options["amsgrad"] else 4])):
            if not _update(list(tensors), lists[5][i], is_adamw, arguments):
                original(*(each[i : i + 1] for each in lists), **options)

    return adam


def install() -> str | None:
    if not IS_SUPPORTED:
        return f"torch {torch.__version__} is too old"
    # It must bind the original, which torch.distributed.optim compiles with TorchScript.
    importlib.import_module("torch.optim._functional")
    _patches.apply("fused_adam", _with_fused_kernel)
    return None
