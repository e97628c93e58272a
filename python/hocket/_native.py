# SPDX-License-Identifier: Apache-2.0
"""Connects to native/binding, which implements Comm's operations and Work.

It calls the hooks below by name, for what is rare or what it remembers.
"""

from __future__ import annotations

import functools
import importlib
import inspect
import math
import operator
import pickle
import re
from collections.abc import Callable, Iterable
from typing import Any, NoReturn, TypeVar, cast

from . import _arrays, _call_site, _clock, _errors, _threads
from ._library import binding
from ._tables import BOOLEAN_OPS, Op

_F = TypeVar("_F", bound=Callable[..., Any])


def method(declaration: _F) -> _F:
    """Marks a method that the library implements. The library is not loaded before install()."""

    @functools.wraps(declaration)
    def call(*arguments: object, **keywords: object) -> object:
        return vars(call)["native"](*arguments, **keywords)  # only for an early reference

    vars(call)["native"] = None
    return cast(_F, call)


def install(cls: type, declared: dict[str, Any]) -> None:
    """Replaces the marked methods among ``declared``, unless the program has replaced them."""
    for name, call in declared.items():
        if getattr(call, "native", True) is None:
            signature = str(inspect.signature(call)).replace("self", "$self", 1)
            doc = f"{name}{signature}\n--\n\n{inspect.getdoc(call)}"
            call.native = binding().method(cls, name, doc)
            if vars(cls).get(name) is call:
                setattr(cls, name, call.native)


# ---- Hooks

form_of = _arrays.form_of
element_of_dtype = _arrays.element_of_dtype
element_of_format = _arrays.element_of_format
fields_of_dtype = _arrays.fields_of_dtype
fields_of = _arrays.fields_of
empty = _arrays.empty
opaque_name = _arrays.opaque_names.__getitem__
site = _call_site.site
other_threads = _threads.others
is_main_thread = _threads.is_main


def wait_all(works: Iterable[Any], timeout: float | None) -> list[Any]:
    """For a barrier, which also waits for Requests."""
    if timeout is None:
        return [work.wait() for work in works]
    end = _clock.now() + timeout
    return [work.wait(max(end - _clock.now(), 0.0)) for work in works]


def error_types() -> tuple[type, type, type]:
    return _errors.Invalid, _errors.Unsupported, _errors.Mismatch


def explain(error: _errors.Error, opaque: int) -> _errors.Error:
    """Puts an error of the C API in Python's terms. ``opaque``: an element of kind "V", or 0."""
    if opaque and isinstance(error, _errors.Mismatch):
        return type(error)(
            f"{str(error).rstrip('.')}. This rank's dtype, {opaque_name(opaque).decode()}, is sent "
            "as u8 with a checksum: use the same dtype and size on all ranks"
        )
    if isinstance(error, _errors.Mismatch) and re.search(r"i64\[[12]] .*tag -2147", str(error)):
        return type(error)(
            f"{str(error).rstrip('.')}. An i64 with a negative tag is an integer scalar, and the "
            "tag stands for its op: pass the same type of number and op on all ranks"
        )
    start, overlap, _ = str(error).partition("send and recv overlap")
    if overlap:
        return type(error)(f"{start}array and out overlap, but not in place: pass array.copy()")
    return error


def wrong_dtype(rank: int, source: int, sent: bytes, opaque: int) -> _errors.Mismatch:
    return _errors.Mismatch(
        f"rank {rank}: recv: rank {source} has sent {sent.decode(errors='replace')}, but the "
        f"array is {opaque_name(opaque).decode()}: use the same dtype"
    )


def without_rows(
    rank: int, call: str, blank: Any, element: int, name: bytes, ndim: int, shape: tuple[int, ...]
) -> object:
    """Returns an array like ``blank`` for another rank's element and axes after the first."""
    made = _arrays.empty_of(blank, element, name, (0, *shape[:ndim]))
    if made is None or ndim > len(shape):
        raise _errors.Mismatch(
            f"rank {rank}: {call}: the array is empty, and lacks the dtype or shape of the other "
            "ranks' rows: give it those, as in numpy.empty((0, 3), dtype)"
        )
    return made


def without_blanks(arrays: tuple[Any, ...]) -> tuple[Any, ...]:
    """Replaces each numpy.array([]) by no rows of the first array that has a type."""

    def is_blank(x: Any) -> bool:
        return getattr(x, "shape", None) == (0,) and str(x.dtype) == "float64"

    model = next((x for x in arrays if not is_blank(x)), arrays[0])
    return tuple(model[:0] if is_blank(x) else x for x in arrays)


def integer_sum(low: int, high: int, divisor: int) -> float:
    total = low + (high << 32)
    return total / divisor if divisor else total


def integer_product(factors: bytes) -> int:
    return math.prod(memoryview(factors).cast("q"))


def inexact_output(rank: int, result: float) -> _errors.Invalid:
    return _errors.Invalid(
        f"rank {rank}: the result, {result!r:.40}, is no 64-bit integer: leave out out=, and use "
        "what the call returns"
    )


def imported(module: str, name: str) -> object:
    return getattr(importlib.import_module(module), name)


def pickling() -> tuple[object, str, tuple[str], object]:
    return pickle, "dumps", ("buffer_callback",), pickle.loads


def reason(error: BaseException) -> bytes:
    return f"{type(error).__name__}: {error}".encode(errors="replace")


def loads(data: bytearray, buffers: list[bytearray]) -> object:
    return pickle.loads(data, buffers=buffers)


def op_of(op: Any) -> int:
    """Returns the hk_redop, and above it the one for booleans. Returns 0 for an unknown op."""
    try:
        found = Op[op.upper()] if isinstance(op, str) else Op(operator.index(op))
    except (KeyError, TypeError, ValueError):
        return 0
    return found | BOOLEAN_OPS.get(found, found) << 16


def view(array: object, rank: int, call: str, name: str, write: bool) -> _arrays.View:
    return _arrays.view(array, f"rank {rank}: {call}: {name}", write)


def refuse_output(array: object, rank: int, call: str, name: str) -> NoReturn:
    raise _arrays.read_only(f"rank {rank}: {call}: {name}", array)
