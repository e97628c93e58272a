# SPDX-License-Identifier: Apache-2.0
"""Tensors as the library sees them: element types, reductions, contiguous memory.

Memory that the library can describe is used in place. Other tensors are copied before, and results
are copied back after: the ``post`` of an operation.
"""

from __future__ import annotations

import ctypes
import functools
import itertools
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor

from ...._library import library
from ...._tables import BOOLEAN_OPS, CODES, Op
from ..._errors import BY_STATUS, Invalid, Unsupported
from ._accesses import are_separate, current, find_aliases, report
from ._guards import USE_NATIVE
from ._layouts import Layout, permutation, staging

Post = Callable[[], None]
Transfer = tuple[int, int, Any, "Post | None"]  # send, recv, what keeps them alive, what follows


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


def _holds_values(t: Tensor) -> bool:
    return not (t.data_ptr() % t.element_size() or t.is_conj() or t.is_neg())


def _in_order(t: Tensor) -> bool:
    return t.is_contiguous() and _holds_values(t)


def _staging_like(t: Tensor) -> Tensor:
    return staging(t.numel(), t.dtype).view(t.shape)


def _copy_in(copy: Callable[[], Any]) -> None:
    if current.call.is_gated:
        current.call.copies.append(copy)
    else:
        copy()


def _copy_all(targets: Sequence[Tensor], sources: Sequence[Tensor]) -> None:
    with torch.inference_mode():
        if any(map(Tensor.is_neg, targets)) or any(map(Tensor.is_conj, targets)):
            for t, values in zip(targets, sources):  # _foreach_copy_ refuses these
                t.copy_(values)
        elif targets:
            torch._foreach_copy_(targets, sources)


def _copy(t: Tensor) -> Tensor:
    """Returns a contiguous copy. In a gated call it gets its values later."""
    report([t], is_write=False, is_staged=True)
    fresh = _staging_like(t)
    _copy_in(functools.partial(_copy_all, [fresh], [t.detach()]))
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
    for i in find_aliases(outputs, inputs):
        t = outputs[i]
        writable(t, what)
        report([t], is_write=True, is_staged=True)
        targets[i] = _copy(t) if inputs is outputs else _staging_like(t)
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
    if not _in_order(t):
        return _staged_target(t, filled, what)
    report([t], is_write=True, is_staged=False)
    return t, None


def _staged_target(t: Tensor, filled: bool, what: str) -> tuple[Tensor, Post]:
    report([t], is_write=True, is_staged=True)
    writable(t, what)
    fresh = _copy(t) if filled else _staging_like(t)

    def back() -> None:
        with torch.no_grad():
            t.detach().copy_(fresh)

    return fresh, back


def in_place(t: Tensor, reads: bool, writes: bool, what: str) -> tuple[Tensor, Post | None]:
    """Like source() or target(), for an all_reduce, reduce or broadcast. See Buffers::permuted."""
    if not t.is_contiguous() and _holds_values(t):
        current.call.layout = permutation(t.element_size(), t.shape, t.stride())
        if current.call.layout:
            t = t.detach().as_strided((t.numel(),), (1,))
            if writes and current.call.follows_message([t]):
                return _staged_target(t, reads, what)
    return target(t, reads, what) if writes else (source(t), None)


def with_rest(t: Tensor, staged: Tensor, received: ctypes.c_size_t, post: Post) -> Post:
    """Makes the post of target() leave the bytes of ``t`` from ``received`` on as they are then."""

    def back() -> None:
        if (n := received.value) < staged.nbytes:
            present = _staging_like(staged).copy_(t.detach())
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


def _split(flat: Tensor, tensors: Sequence[Tensor]) -> Sequence[Tensor]:
    """Returns consecutive parts of ``flat`` in the shapes of the tensors."""
    parts = flat.split_with_sizes(list(map(Tensor.numel, tensors)))
    return [part if t.ndim == 1 else part.view(t.shape) for part, t in zip(parts, tensors)]


def _stable(tensors: Sequence[Tensor]) -> Sequence[Tensor]:
    """Returns inputs for _copy_in(), which an assignment to ``tensor.data`` does not change."""
    return [t.detach() for t in tensors] if current.call.is_gated else tensors


def _staging_for(tensors: Sequence[Tensor]) -> Tensor:
    return staging(sum(map(Tensor.numel, tensors)), tensors[0].dtype)


def joined(tensors: Sequence[Tensor], is_staged: bool = False) -> tuple[int, Any]:
    """Address of the elements of all, one after another, to be read; and what keeps them."""
    tensors = _filled(tensors)
    is_staged = is_staged or not _adjacent(tensors)
    report(tensors, is_write=False, is_staged=is_staged)
    if not is_staged:
        return tensors[0].data_ptr(), tensors
    flat = _staging_for(tensors)
    _copy_in(functools.partial(_copy_all, _split(flat, tensors), _stable(tensors)))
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
    written = [t for t in tensors if t is not unchanged]
    report(written, is_write=True, is_staged=is_staged)
    if not is_staged:
        return tensors[0].data_ptr(), tensors, None
    for t in tensors:
        writable(t, what)
    flat = _staging_for(tensors)
    parts = [part for part, t in zip(_split(flat, tensors), tensors) if t is not unchanged]
    return flat.data_ptr(), (flat, tensors), functools.partial(_copy_all, written, parts)


def packed(tensors: Sequence[Tensor], what: str) -> tuple[Tensor, Post]:
    """Like target(), with the elements of several tensors that are not empty."""
    for t in itertools.filterfalse(Tensor.is_contiguous, tensors):
        writable(t, what)
    report(tensors, is_write=True, is_staged=True)
    if current.call.predecessors:  # else the reads follow nothing either
        report(tensors, is_write=False, is_staged=True)
    parts = _split(flat := _staging_for(tensors), tensors)
    _copy_in(functools.partial(_copy_all, parts, _stable(tensors)))
    return flat, functools.partial(_copy_all, tensors, parts)


def _columns(wholes: Sequence[Tensor], blocks: int) -> tuple[Tensor, Sequence[Tensor]]:
    flat = _staging_for(wholes)
    return flat, flat.view(blocks, -1).split_with_sizes([t.numel() // blocks for t in wholes], 1)


def interleaved_source(wholes: Sequence[Tensor], blocks: int) -> Tensor:
    """See Buffers::interleaved_input."""
    report(wholes, is_write=False, is_staged=True)
    (flat, columns), wholes = _columns(wholes, blocks), _stable(wholes)
    _copy_in(lambda: _copy_all(columns, [t.reshape(blocks, -1) for t in wholes]))
    return flat


def interleaved_target(wholes: Sequence[Tensor], blocks: int, what: str) -> tuple[Tensor, Post]:
    """See Buffers::interleaved_output."""
    for t in wholes:
        writable(t, what)
    report(wholes, is_write=True, is_staged=True)
    flat, columns = _columns(wholes, blocks)
    return flat, lambda: _copy_all(wholes, [c.reshape(t.shape) for c, t in zip(columns, wholes)])


def _can_scatter(blocks: Sequence[Tensor]) -> bool:
    return (
        len(blocks) > 1
        and library().hold.hk_tool_should_scatter(len(blocks), sum(t.nbytes for t in blocks))
        and all(map(_in_order, filled := _filled(blocks)))
        and not _adjacent(filled)
    )


def _displacements(blocks: Sequence[Tensor], parts: int) -> tuple[int, Any]:
    lowest = min(t.data_ptr() for t in blocks if t.numel())
    offsets = [(t.data_ptr() - lowest) // t.element_size() if t.numel() else 0 for t in blocks]
    return lowest, sizes(offsets, parts)


def _scattered(
    inputs: Sequence[Tensor], outputs: Sequence[Tensor], rank: int, parts: int, what: str
) -> Transfer | None:
    """See Transfer::scattered."""
    scatters_inputs, scatters_outputs = _can_scatter(inputs), _can_scatter(outputs)
    if not scatters_inputs and not scatters_outputs:
        return None
    i, o = (rank if len(side) > 1 else 0 for side in (inputs, outputs))
    is_in_place = (
        len(inputs) != len(outputs)
        and inputs[i].data_ptr() == outputs[o].data_ptr()
        and _in_order(inputs[i])
        and _in_order(outputs[o])
    )
    if not are_separate(outputs, [*inputs[:i], *inputs[i + 1 :]] if is_in_place else inputs):
        return None
    written = [*outputs[:o], *outputs[o + 1 :]] if is_in_place else outputs
    send_displacements = recv_displacements = post = None
    kept: list[Any] = [tuple(inputs), tuple(outputs)]
    if not scatters_outputs:
        recv, kept[1], post = spread(outputs, what)
    elif current.call.follows_message(outputs):
        return None
    else:
        report(written, is_write=True, is_staged=False)
        recv, recv_displacements = _displacements(outputs, parts)
    if scatters_inputs:
        report(inputs, is_write=False, is_staged=False)
        send, send_displacements = _displacements(inputs, parts)
    else:
        send, kept[0] = joined(inputs)
    current.call.layout = Layout(send_displacements, recv_displacements)
    return send, recv, kept, post


def from_list(
    inputs: Sequence[Tensor],
    outputs: Sequence[Tensor],
    rank: int,
    parts: int,
    what: str,
    copies: bool = False,
) -> Transfer:
    """With ``copies``, a list that is not adjacent is read at once."""
    if not copies and (direct := _scattered(inputs, outputs, rank, parts, what)):
        return direct
    send, held = joined(inputs)
    recv, room, post = spread(outputs, what)
    return send, recv, (held, room), post


def to_list(t: Tensor, outputs: Sequence[Tensor], rank: int, parts: int, what: str) -> Transfer:
    if direct := _scattered([t], outputs, rank, parts, what):
        return direct
    recv, held, post = spread(outputs, what, (t, outputs[rank]))
    lengths = [output.nbytes for output in outputs]
    x = without_overlap(source(t), recv, sum(lengths), recv + sum(lengths[:rank]))
    return x.data_ptr(), recv, (x, held), post


def sizes(counts: Sequence[int], parts: int) -> Any:
    """An array of size_t for the library. It must be kept until the operation is finished."""
    return (ctypes.c_size_t * len(counts))(*(c * parts for c in counts))
