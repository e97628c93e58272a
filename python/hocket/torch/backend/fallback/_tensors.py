# SPDX-License-Identifier: Apache-2.0
"""Tensors as the library sees them: element types, reductions, contiguous memory.

A dense tensor goes as it is. One that is not contiguous is copied before, and results are copied
back after: the ``post`` of an operation.
"""

from __future__ import annotations

import ctypes
import functools
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor

from ...._library import library
from ...._tables import BOOLEAN_OPS, CODES, Op
from ..._errors import BY_STATUS, Invalid, Unsupported
from ._accesses import current, find_aliases, report
from ._guards import USE_NATIVE

Post = Callable[[], None]


def _torchs(name: str) -> str:
    """What torch calls an element type: float32 for f32."""
    kind = name.rstrip("0123456789")
    return {"i": "int", "u": "uint", "f": "float", "bf": "bfloat"}[kind] + name[len(kind) :]


# What reductions compute on as it is: hk_dtype by torch.dtype.
NUMBERS = {getattr(torch, _torchs(name)): code for name, code in CODES.items()}
_BY_SIZE = {1: (CODES["u8"], 1), 2: (CODES["u16"], 1), 4: (CODES["u32"], 1), 8: (CODES["u64"], 1)}
_FLOATS = {code for dtype, code in NUMBERS.items() if dtype.is_floating_point}

# torch's numbers of reductions and ours (hocket.Op).
SUM, AVG, PRODUCT, MIN, MAX, BAND, BOR, BXOR, PREMUL_SUM = range(9)
_NAMES = ("SUM", "AVG", "PRODUCT", "MIN", "MAX", "BAND", "BOR", "BXOR", "PREMUL_SUM")
OPS = {torchs: int(Op[_NAMES[torchs].replace("PRODUCT", "PROD")]) for torchs in range(PREMUL_SUM)}
_OF_BOOLS = {torchs: int(BOOLEAN_OPS[Op(ours)]) for torchs, ours in OPS.items() if torchs != AVG}


def check(t: Tensor, what: str) -> None:
    """Raises Invalid unless ``t`` is a strided tensor on the CPU."""
    if t.layout is not torch.strided or not t.is_cpu:
        remedy = (
            ": pass t.to_dense()"
            if t.is_cpu
            else ": pass t.cpu(), give its device another backend, as in 'cpu:hocket,cuda:nccl', "
            f"or, for an NVIDIA GPU, {USE_NATIVE}"
        )
        raise Invalid(
            f"{what}: a {str(t.layout).removeprefix('torch.')} tensor on {t.device}: "
            f"hocket's Python backend takes dense tensors on the CPU{remedy}"
        )


def movable(t: Tensor) -> tuple[int, int]:
    """(hk_dtype, elements of it in one of t's): what moves bytes takes every type.

    The library compares types between ranks. Those that it does not know count as unsigned integers
    of their size, complex numbers as two real ones.
    """
    code = NUMBERS.get(t.dtype)
    if code is not None:
        return code, 1
    return (NUMBERS[t.dtype.to_real()], 2) if t.is_complex() else _BY_SIZE[t.element_size()]


def reduction(reduce_op: Any, t: Tensor, what: str) -> tuple[int, int, int]:
    """(hk_dtype, elements of it in one of t's, hk_redop).

    Raises Unsupported where the reduction is not defined for the type.
    """
    op = int(reduce_op.op) if hasattr(reduce_op, "op") else int(reduce_op)
    code, parts = NUMBERS.get(t.dtype), 1
    if t.dtype is torch.bool:
        if op not in _OF_BOOLS:
            raise Unsupported(f"{what}: Cannot use ReduceOp.{_NAMES[op]} with bool")
        return CODES["u8"], 1, _OF_BOOLS[op]
    if t.is_complex():
        code, parts = NUMBERS.get(t.dtype.to_real()), 2
        if op not in (SUM, AVG, PREMUL_SUM):
            raise Unsupported(f"{what}: Cannot use ReduceOp.{_NAMES[op]} with complex numbers")
    if code is None:
        raise Unsupported(
            f"{what}: reductions of {t.dtype} are not there; convert to float32 or bfloat16"
        )
    if op in (BAND, BOR, BXOR) and code in _FLOATS:
        raise Unsupported(
            f"{what}: Cannot use ReduceOp.{_NAMES[op]} with non-integral dtype {t.dtype}"
        )
    if op == PREMUL_SUM:
        if code not in _FLOATS:
            raise Unsupported(
                f"{what}: Cannot use ReduceOp.PREMUL_SUM with integral dtype {t.dtype}"
            )
        if (factor := getattr(reduce_op, "factor", None)) is None:
            factor = reduce_op.__getstate__()[1]
        factor = factor.item() if isinstance(factor, Tensor) else factor
        return code, parts, _premul_sum(float(factor).hex())
    return code, parts, OPS[op]


class _PremulSum(int):
    """The library's handle for a sum times a factor. A call needs it only until it is issued."""

    def __del__(self, free: Callable[[], Any] = library) -> None:
        free().hold.hk_op_free(self)


@functools.lru_cache(maxsize=8)  # lets the library find its plans again
def _premul_sum(factor: str) -> _PremulSum:
    slot = ctypes.c_size_t()
    if status := library().hold.hk_op_premul_sum(float.fromhex(factor), ctypes.addressof(slot)):
        raise BY_STATUS[status](library().last_error())
    return _PremulSum(slot.value)


def _in_order(t: Tensor) -> bool:
    is_aligned = not t.data_ptr() % t.element_size()
    return t.is_contiguous() and is_aligned and not t.is_conj() and not t.is_neg()


def _copy(t: Tensor) -> Tensor:
    """Returns a contiguous copy. In a gated call it gets its values later."""
    report([t], is_write=False, is_staged=True)
    fresh = torch.empty_like(t := t.detach(), memory_format=torch.contiguous_format)
    if current.call.is_gated:
        current.call.copies.append(lambda: fresh.copy_(t))
    else:
        fresh.copy_(t)
    return fresh


def source(t: Tensor) -> Tensor:
    """``t`` or a contiguous copy: memory to be read."""
    if not _in_order(t):
        return _copy(t)
    report([t], is_write=False, is_staged=False)
    return t


def without_overlap(x: Tensor, recv: int, recv_bytes: int, in_place: int) -> Tensor:
    """Returns a source, or a copy if it overlaps ``recv`` other than by being at ``in_place``."""
    send = x.data_ptr()
    return x if send == in_place or not recv - x.nbytes < send < recv + recv_bytes else _copy(x)


def without_aliases(
    outputs: Sequence[Tensor], inputs: Sequence[Tensor], what: str, chunks: int = 1
) -> tuple[list[Tensor], Post | None]:
    """See Buffers::without_aliases. The second result must run after all other copies."""
    for t in outputs if inputs is outputs else (*outputs, *inputs):
        check(t, what)
    targets, pairs = list(outputs), []
    for i in sorted(find_aliases(outputs, inputs)):
        t = outputs[i]
        writable(t, what)
        report([t], is_write=True, is_staged=True)
        targets[i] = _copy(t) if inputs is outputs else torch.empty(t.shape, dtype=t.dtype)
        pairs.append((t, targets[i]))

    def back() -> None:
        for k in range(chunks):
            for pair in pairs:
                t, fresh = (x.chunk(chunks)[k] for x in pair) if chunks > 1 else pair
                t.detach().copy_(fresh)

    return targets, back if pairs else None


def writable(t: Tensor, what: str) -> None:
    """Raises Invalid for an expanded tensor, of which several elements are one place in memory."""
    if not t.is_contiguous() and any(
        stride == 0 and n > 1 for stride, n in zip(t.stride(), t.shape)
    ):
        raise Invalid(
            f"{what}: an output is expanded (shape {tuple(t.shape)}, strides {t.stride()}): "
            "elements of it are one; clone it"
        )


def target(t: Tensor, filled: bool, what: str) -> tuple[Tensor, Post | None]:
    """Memory to be written, and what brings it into ``t`` afterwards if it is not t's own.

    ``filled``: it starts as t is.

    Raises Invalid.
    """
    is_staged = not _in_order(t)
    report([t], is_write=True, is_staged=is_staged)
    if not is_staged:
        return t, None
    writable(t, what)
    fresh = _copy(t) if filled else torch.empty(t.shape, dtype=t.dtype)

    def back() -> None:
        with torch.no_grad():
            t.detach().copy_(fresh)

    return fresh, back


def with_rest(t: Tensor, staged: Tensor, received: ctypes.c_size_t, post: Post) -> Post:
    """Makes the post of target() leave the bytes of ``t`` from ``received`` on as they are then."""

    def back() -> None:
        if (n := received.value) < staged.nbytes:
            present = torch.empty_like(staged).copy_(t.detach())
            ctypes.memmove(staged.data_ptr() + n, present.data_ptr() + n, staged.nbytes - n)
        post()

    return back


def storages(keep: Any) -> Any:
    """Returns a copy of nested lists and tuples that has storages in place of tensors.

    It keeps the memory even if the program clears a list or assigns to ``tensor.data``.
    """
    if type(keep) in (tuple, list):
        return [storages(item) for item in keep]
    return keep.untyped_storage() if isinstance(keep, Tensor) else keep


def _adjacent(tensors: Sequence[Tensor]) -> bool:
    """Do these lie one after another, each contiguous?"""
    at = tensors[0].data_ptr()
    for t in tensors:
        if t.data_ptr() != at or not _in_order(t):
            return False
        at += t.numel() * t.element_size()
    return True


def alike(tensors: Sequence[Tensor], what: str) -> None:
    """Raises Invalid unless all are on the CPU and of one type."""
    for t in tensors:
        check(t, what)
        if t.dtype is not tensors[0].dtype:
            raise Invalid(f"{what}: tensors of one call are of {tensors[0].dtype} and {t.dtype}")


def _filled(tensors: Sequence[Tensor]) -> Sequence[Tensor]:
    """Leaves out the empty ones, which may be of any type, unless all are."""
    return tuple(t for t in tensors if t.numel()) or tuple(tensors)


def joined(tensors: Sequence[Tensor]) -> tuple[int, Any]:
    """Address of the elements of all, one after another, to be read; and what keeps them."""
    tensors = _filled(tensors)
    is_staged = not _adjacent(tensors)
    report(tensors, is_write=False, is_staged=is_staged)
    if not is_staged:
        return tensors[0].data_ptr(), tensors
    views = [t.detach() for t in tensors]
    flat = views[0].new_empty(sum(t.numel() for t in views))

    def pack() -> None:
        for t, part in zip(views, flat.split([t.numel() for t in views])):
            part.view(t.shape).copy_(t)

    if current.call.is_gated:
        current.call.copies.append(pack)
    else:
        pack()
    return flat.data_ptr(), flat


def spread(
    tensors: Sequence[Tensor], what: str, own: tuple[Tensor, Tensor] | None = None
) -> tuple[int, Any, Post | None]:
    """Address of room for the elements of all, one after another; what keeps it; and what brings
    them to their places. Raises Invalid.

    ``own`` has a gather's input and this rank's output. If they are one tensor, it is only read.
    """
    tensors = _filled(tensors)  # a copy: the program may reuse its list before the operation ends
    is_in_place = own and own[0] is own[1] and sum(t is own[0] for t in tensors) == 1
    unchanged = own[0] if own and is_in_place else None
    is_staged = not _adjacent(tensors)
    report([t for t in tensors if t is not unchanged], is_write=True, is_staged=is_staged)
    if not is_staged:
        return tensors[0].data_ptr(), tensors, None
    for t in tensors:
        writable(t, what)
    flat = torch.empty(sum(t.numel() for t in tensors), dtype=tensors[0].dtype)

    def back() -> None:
        with torch.no_grad():
            for t, part in zip(tensors, flat.split([t.numel() for t in tensors])):
                if t is not unchanged:
                    t.detach().copy_(part.view(t.shape))

    return flat.data_ptr(), (flat, tensors), back


def sizes(counts: Sequence[int], parts: int) -> Any:
    """An array of size_t for the library. It must be kept until the operation is finished."""
    return (ctypes.c_size_t * len(counts))(*(c * parts for c in counts))
