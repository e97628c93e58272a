# SPDX-License-Identifier: Apache-2.0
"""Computes some of torch's CUDA operators on the CPU, since the mock driver cannot run kernels.

Each first waits for the current stream. Only copies, which need no kernel, run late.
"""

from __future__ import annotations

import ctypes
import functools
import warnings
from typing import Any

import torch
from torch.utils._pytree import tree_leaves, tree_map, tree_map_only

OPERATORS = """fill_ add add_ sub sub_ mul mul_ div div_ addmm mm sum mean tanh tanh_backward pow
cat index_select index_fill_ index_copy_ ne eq any all abs isnan neg maximum minimum _chunk_cat
split_with_sizes_copy _foreach_add_ _foreach_copy_ take arange linalg_vector_norm ne_ addmm_
_foreach_zero_ zero_ lerp_ addcmul_ addcdiv_ sqrt _fused_adam_ _fused_adamw_ _foreach_lerp_
_foreach_mul_ _foreach_addcmul_ _foreach_addcdiv_ _foreach_sqrt _foreach_div_ _foreach_sub_
_foreach_norm native_batch_norm native_batch_norm_backward _log_softmax _log_softmax_backward_data
nll_loss_forward nll_loss_backward reciprocal clamp isinf where bitwise_or bitwise_and logical_or
equal gt lt ge le amax amin masked_fill_"""

_library = torch.library.Library("aten", "IMPL")
_backing = ctypes.CDLL("libcuda.so.1").mock_cuda_backing
_backing.restype, _backing.argtypes = ctypes.c_void_p, [ctypes.c_void_p]


def _is_cuda(value: Any) -> bool:
    return isinstance(value, torch.Tensor) and bool(value.is_cuda)


def _on_host(value: Any) -> Any:
    """Returns an argument for the CPU's operator. A tensor keeps its memory."""
    if isinstance(value, torch.device):
        return torch.device("cpu")
    if not _is_cuda(value):
        return value
    if not value.numel():
        return torch.empty(value.shape, dtype=value.dtype)
    count = 1 + sum((n - 1) * step for n, step in zip(value.shape, value.stride()))
    memory = (ctypes.c_char * (count * value.itemsize)).from_address(_backing(value.data_ptr()))
    return torch.frombuffer(memory, dtype=value.dtype).as_strided(value.shape, value.stride())


def _call_on_host(op: Any, args: Any, kwargs: dict[str, Any]) -> Any:
    return op(*tree_map(_on_host, args), **tree_map(_on_host, kwargs))


def _compute(op: Any, *args: Any, **kwargs: Any) -> Any:
    tensors = list(filter(_is_cuda, tree_leaves((args, kwargs))))
    device = tensors[0].device if tensors else kwargs["device"]
    torch.cuda.current_stream(device).synchronize()
    with torch.no_grad():
        out: Any = kwargs.get("out")
        if _is_cuda(out) and not out.numel():
            inputs = {name: value for name, value in kwargs.items() if name != "out"}
            out.resize_(_call_on_host(op.overloadpacket, args, inputs).shape)
        result = _call_on_host(op, args, kwargs)
        if result is None:
            return None
        if op._schema.is_mutable:
            return args[0] if out is None else out
        return tree_map_only(torch.Tensor, functools.partial(_on_device, device), result)


def _on_device(device: torch.device, result: Any) -> Any:
    output = torch.empty(result.shape, dtype=result.dtype, device=device)
    _on_host(output).copy_(result)
    return output


def _uniform(tensor: Any, low: float = 0, high: float = 1, generator: Any = None) -> Any:
    """Like the kernel, it depends on the seed and the offset of the device's generator."""
    generator = generator or torch.cuda.default_generators[tensor.device.index]
    generator.set_offset(offset := generator.get_offset() + 4)
    host = torch.Generator().manual_seed(hash((generator.initial_seed(), offset)))
    return tensor.copy_(torch.empty(tensor.shape).uniform_(low, high, generator=host))


def _copy(original: Any, keys: Any, target: Any, source: Any, non_blocking: bool = False) -> Any:
    is_alike = target.dtype == source.dtype and target.shape == source.shape
    if is_alike and target.is_contiguous() and source.is_contiguous():
        return original.call_boxed(keys, target, source, non_blocking)
    for tensor in filter(_is_cuda, (target, source)):
        torch.cuda.current_stream(tensor.device).synchronize()
    _on_host(target).copy_(_on_host(source))
    return target


def install() -> None:
    """Replaces the operators in this process. It does not initialize CUDA."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about overriding kernels
        torch.backends.cudnn.enabled = False
        original = torch.library.get_kernel("aten::copy_", "CUDA")
        _library.impl("copy_", functools.partial(_copy, original), "CUDA", with_keyset=True)
        _library.impl("uniform_", _uniform, "CUDA")
        for name in OPERATORS.split():
            packet = getattr(torch.ops.aten, name)
            for op in (getattr(packet, overload) for overload in packet.overloads()):
                is_dispatched = torch._C._dispatch_has_kernel(op.name())
                if is_dispatched and op.has_kernel_for_dispatch_key("CUDA"):
                    _library.impl(op, functools.partial(_compute, op), "CUDA")
