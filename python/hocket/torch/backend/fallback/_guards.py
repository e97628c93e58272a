# SPDX-License-Identifier: Apache-2.0
"""Rejects the calls that the Python backend cannot run correctly.

That backend overrides the methods of ProcessGroup, so torch's dispatcher and overload resolution
never see a call. Tracers would miss it, and tensor subclasses arrive without being unwrapped.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from enum import Enum
from typing import Any, TypeVar, cast

import torch
from torch import Tensor

from ... import _compile
from ..._errors import Invalid, Unsupported

_Method = TypeVar("_Method", bound=Callable[..., Any])
USE_NATIVE = (
    "use the native backend (install PyTorch 2.9 or later and a C++ compiler, and unset "
    "HOCKET_TORCH_BACKEND)"
)
_REDUCE_OPS = (torch.distributed.ReduceOp, torch.distributed.ReduceOp.RedOpType)
_PLAIN_TYPES = (Tensor, torch.nn.Parameter)
_PRE_DISPATCH = torch._C.DispatchKey.PreDispatch
_key_included = torch._C._dispatch_tls_is_dispatch_key_included
_skip_code = _compile._skip()


class Form(Enum):
    """What an argument that holds tensors must be."""

    TENSOR = "a tensor"
    SINGLE = "a tensor or a list of one tensor"
    SINGLE_OR_LIST = "a tensor or a list of tensors"
    LIST_OF_ONE = "a list of one tensor"
    LIST = "a list of tensors"
    ONE_LIST = "a list of one list of tensors"  # or empty, on the ranks other than the root
    LISTS = "a list of lists of tensors"


def unsupported(rank: int, what: str, feature: str, alternative: str) -> Exception:
    """Returns the exception for a feature that only the native backend has."""
    return Unsupported(
        f"rank {rank}: {what}: hocket's Python backend does not support {feature}: "
        f"{alternative}, or {USE_NATIVE}"
    )


def guarded(what: str, **forms: Form) -> Callable[[_Method], _Method]:
    """Decorates an operation of the group, which messages call ``what``.

    ``forms`` describes its leading arguments, under torch's names for them. The operation receives
    only tensors that have their own memory, in a list wherever the form allows one.
    """
    expected = tuple(forms.items())

    def decorate(method: _Method) -> _Method:
        code = method.__code__
        parameters = code.co_varnames[1 : code.co_argcount]
        _compile._with_inner(code, _skip_code)  # leave_alone finds only the wrapper

        @functools.wraps(method)
        def call(group: Any, *args: Any, **kwargs: Any) -> Any:
            rank = group._rank
            _check_tracing(rank, what)
            _check_overload(rank, what, parameters, args, kwargs)
            values = list(args)
            for i, (name, form) in enumerate(expected):
                if i < len(values):
                    values[i] = _argument(rank, what, name, form, values[i])
                elif parameters[i] in kwargs:
                    kwargs[parameters[i]] = _argument(rank, what, name, form, kwargs[parameters[i]])
            group._begin_call()
            return method(group, *values, **kwargs)

        return cast(_Method, call)

    return decorate


def _check_tracing(rank: int, what: str) -> None:
    if torch._C._get_tracing_state() is not None:
        raise Unsupported(
            f"rank {rank}: {what}: torch.jit.trace cannot record a collective: use torch.compile"
        )
    # With pre_dispatch=True, the tracer's mode is on a separate stack.
    if torch._C._len_torch_dispatch_stack() or _key_included(_PRE_DISPATCH):
        key = torch._C._TorchDispatchModeKey.PROXY
        if torch._C._get_dispatch_mode(key) or torch._ops._get_dispatch_mode_pre_dispatch(key):
            raise unsupported(
                rank,
                what,
                "tracing by make_fx, whose graph would omit this call",
                "call torch.distributed._functional_collectives",
            )


def _check_overload(
    rank: int, what: str, parameters: tuple[str, ...], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> None:
    """Rejects the overloads that take the root, the reduction or the timeout directly."""
    found = [f"the argument '{name}'" for name in kwargs if name not in parameters]
    if len(args) > len(parameters):
        found.append(f"{len(args)} arguments")
    elif args and parameters[len(args) - 1] == "opts":
        if isinstance(args[-1], _REDUCE_OPS):
            found.append("the argument 'op'")
        elif isinstance(args[-1], int) and what != "broadcast":
            found.append("the argument 'root'")
    if found:
        raise unsupported(rank, what, f"the overload with {found[0]}", f"call dist.{what}")


def _argument(rank: int, what: str, name: str, form: Form, value: Any) -> Any:
    """Returns ``value`` with its tensors unwrapped, if it has the expected form."""
    if isinstance(value, Tensor):
        if form in (Form.TENSOR, Form.SINGLE, Form.SINGLE_OR_LIST):
            t = _unwrapped(rank, what, name, value)
            return t if form is Form.TENSOR else [t]
        # Indexing would succeed, and take the tensor's rows for the list.
        feature = f"a tensor in '{name}' in place of {form.value}"
        raise unsupported(rank, what, feature, f"call dist.{what}")
    if form is Form.TENSOR:
        raise Invalid(f"rank {rank}: {what}: '{name}' has a {type(value).__name__}, not a tensor")
    items = list(value)
    if len(items) > 1 and form in (Form.SINGLE, Form.LIST_OF_ONE, Form.ONE_LIST):
        feature = f"{len(items)} entries in '{name}'"
        raise unsupported(rank, what, feature, "make one call for each")
    if not items and form in (Form.SINGLE, Form.SINGLE_OR_LIST, Form.LIST_OF_ONE):
        raise Invalid(f"rank {rank}: {what}: '{name}' is empty: pass {form.value}")
    inner = Form.LIST if form is Form.ONE_LIST or form is Form.LISTS else Form.TENSOR
    return [
        item
        if inner is Form.TENSOR and type(item) in _PLAIN_TYPES and _has_memory(item)
        else _argument(rank, what, name, inner, item)
        for item in items
    ]


def _unwrapped(rank: int, what: str, name: str, t: Tensor) -> Tensor:
    if type(t) not in _PLAIN_TYPES:
        collectives = sys.modules.get("torch.distributed._functional_collectives")
        if collectives is not None and isinstance(t, collectives.AsyncCollectiveTensor):
            return _unwrapped(rank, what, name, t.trigger_wait())
    if not t.is_cpu or t.layout is not torch.strided or _has_memory(t):
        return t  # the operation checks device and layout
    if type(t) in _PLAIN_TYPES and not torch._is_functional_tensor(t):
        raise Invalid(
            f"rank {rank}: {what}: a tensor in '{name}' has no memory: its storage was freed, "
            "or it belongs to a transform such as vmap"
        )
    feature = f"the {type(t).__name__} in '{name}', which has no memory of its own"
    raise unsupported(rank, what, feature, "pass a plain tensor")


def _has_memory(t: Tensor) -> bool:
    """Returns whether ``t.data_ptr()`` addresses the elements of a strided CPU tensor."""
    try:
        if type(t) not in _PLAIN_TYPES and t.untyped_storage().device.type == "meta":
            return False  # a fake tensor, whose data_ptr() warns
        # Without memory, data_ptr() is the offset from a null pointer.
        return bool(t.data_ptr() > t.storage_offset() * t.element_size() or not t.numel())
    except RuntimeError:
        return False
