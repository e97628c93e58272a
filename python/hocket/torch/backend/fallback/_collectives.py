# SPDX-License-Identifier: Apache-2.0
"""What torch.distributed asks of a group, operation by operation, on a hocket communicator.

Each method checks its tensors, finds the memory, issues one operation of the library and returns a
Work. ``opts.asyncOp`` False (torch 2.6 or later, when the caller does not want a Work) runs it to
its end at once. Ranks are ranks of the group; T is a tensor, LT a list of them, LLT a list of
lists. Errors in the arguments are raised here and break nothing; failures come out of the Work, or
of the call that runs to its end.
"""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from datetime import timedelta
from typing import Any, NoReturn

import torch
from torch import Tensor
from torch._C import _distributed_c10d as _c10d

from .... import _uncaught
from ...._tables import CODES
from .. import _callbacks, _sparse
from ... import _patches
from .._background import BackgroundRequest
from ..._errors import Invalid, Mismatch
from . import _accesses
from ._guards import Form, guarded, unsupported
from ._issuer import LT, Issuer, Prepared, _limited, _profiled
from ...base._messages import ANY_SOURCE
from ._options import OptionsAddress, Plan, plan_packing, shared_options
from ._tensors import (
    MAX,
    NUMBERS,
    OPS,
    SUM,
    Post,
    alike,
    check,
    from_list,
    in_place,
    interleaved_source,
    interleaved_target,
    joined,
    movable,
    packed,
    reduction,
    sizes,
    source,
    spread,
    target,
    to_list,
    with_rest,
    without_aliases,
    without_overlap,
    writable,
)
from ._work import DONE, HocketWork, for_reducer, work

LLT = list[list[Tensor]]
_AllreduceOptions = _c10d.AllreduceOptions
_SUM, _HK_SUM = _c10d.ReduceOp.SUM, OPS[SUM]
_TAGS = (
    ". Tags stand for dtypes, and for a coalesced call's sizes: pass the same sizes on all ranks"
)
_STRIDED = torch.strided
_PLAIN = {torchs: ours for torchs, ours in OPS.items() if torchs <= MAX}  # for all NUMBERS


def _counts_joined_ranks() -> bool:
    """Returns whether DDP's join made this all_reduce call to get the divisor of the gradients."""
    joinable = _patches.locals_of("join", 9).get("joinable")  # a few decorators lie between
    return not getattr(joinable, "_divide_by_initial_world_size", True)


class Collectives(Issuer):
    """The operations. ``_begin`` must have been called. May be used from several threads."""

    _buckets: Any  # _shared_storage.Buckets where DDP's are to be registered

    def _type(self, t: Tensor) -> tuple[int, int]:
        """Like movable(). In Gloo's place, an operation without data has one type on all ranks."""
        return (
            (CODES["u8"], 1)
            if self._behavior.untyped_empty_tensors and not t.numel()
            else movable(t)
        )

    def _reduction(self, opts: Any, t: Tensor, what: str, count: int) -> tuple[int, int, int]:
        """Likewise for reduction(), in an operation of ``count`` elements."""
        checked = reduction(getattr(opts, "reduceOp", _SUM), t, what)
        return (
            (CODES["u8"], 1, _HK_SUM)
            if self._behavior.untyped_empty_tensors and not count
            else checked
        )

    def _own_count_type(self, tensors: Sequence[Tensor], what: str) -> tuple[int, int]:
        """Checks the tensors of a collective in which ranks give their own counts.

        In Gloo's place, empty ones may have any type.
        """
        for t in tensors:
            check(t, what)
        if self._behavior.untyped_empty_tensors:
            tensors = [t for t in tensors if t.numel()] or tensors[:1]
        alike(tensors, what)
        return movable(tensors[0])

    def _by_blocks(self, name: str, counts: list[int], parts: int) -> tuple[Any, Any]:
        """Returns the function, or its vector variant if the counts differ, and its counts."""
        if len(set(counts)) == 1:
            return getattr(self._hold, name), (counts[0] * parts,)
        return getattr(self._hold, name + "_v"), (sizes(counts, parts), None)

    # ---- Reductions

    @guarded("all_reduce", tensors=Form.SINGLE_OR_LIST)
    def allreduce(self, tensors: LT, opts: Any = None) -> HocketWork:
        """In place."""
        if opts is None:
            opts = _AllreduceOptions()
        t = tensors[0]
        code = NUMBERS.get(t.dtype)
        op = _HK_SUM if opts.reduceOp == _SUM else _PLAIN.get(opts.reduceOp.op.value)
        if (
            code is None
            or op is None
            or len(tensors) != 1
            or not t.is_cpu
            or t.layout is not _STRIDED
            or not t.is_contiguous()
            or t.is_neg()
            or not t.numel()
        ):
            return self._allreduce_any(tensors, opts)
        at = t.data_ptr()
        is_async = getattr(opts, "asyncOp", True)
        is_ordered = is_async or self._index.staged or _callbacks.program_key
        if self._collecting or is_ordered or _profiled():
            _accesses.report(tensors, is_write=True, is_staged=False)
            if self._buckets is not None and is_async:
                self._buckets.see(t)
            count = t.numel()
            issued = self._go(opts, self._hold.hk_all_reduce, (at, at, count, code, op), tensors, t)
            return for_reducer(issued) if count == 1 and _counts_joined_ranks() else issued
        # The commonest call, as short as it can be: a small all_reduce is mostly interpreter.
        limit = opts.timeout
        self._count += 1
        self._handle.call(
            self._hold.hk_all_reduce,
            at,
            at,
            t.numel(),
            code,
            op,
            options=None if limit.days < 0 else _limited(limit),
            keep=t,
        )
        return DONE

    def _allreduce_any(self, tensors: LT, opts: Any) -> HocketWork:
        t = tensors[0]
        if len(tensors) != 1:
            feature = f"{len(tensors)} entries in 'tensors'"
            remedy = "call allreduce_coalesced to reduce each by itself"
            raise unsupported(self._rank, "all_reduce", feature, remedy)
        if t.is_sparse:
            finish, inputs = _sparse.start(self, tensors, opts)
            if not getattr(opts, "asyncOp", True):
                finish()
                return work(None, tensors)
            request = BackgroundRequest(self._handle, finish)
            call = _accesses.current.call = _accesses.Call(self._handle, ())
            call.is_gated = True  # it reads them later
            call.report(inputs, is_write=False, is_staged=True)
            self._track(request, tensors, True)
            return work(request, tensors, behavior=self._behavior)
        reduced, keep, post = self._reduced(t, opts, "all_reduce")
        return self._go(opts, self._hold.hk_all_reduce, reduced, tensors, keep, post)

    def _reduced(self, t: Tensor, opts: Any, what: str) -> Prepared:
        check(t, what)
        code, parts, op = self._reduction(opts, t, what, t.numel())
        x, post = in_place(t, True, True, what)
        return (x.data_ptr(), x.data_ptr(), x.numel() * parts, code, op), x, post

    @guarded("all_reduce_coalesced", tensors=Form.LIST)
    def allreduce_coalesced(self, tensors: LT, opts: Any = None) -> HocketWork:
        """Each in place, all at once."""
        plan = self._plan(tensors, "all_reduce", sums=True)
        targets, last = tensors, None
        if (
            len(plan[0]) > 1
        ):  # a single collective reads all tensors first, and writes them in order
            targets, last = without_aliases(tensors, tensors, "all_reduce")

        def prepare(indices: list[int]) -> Prepared:
            if len(indices) == 1:
                return self._reduced(targets[indices[0]], opts, "all_reduce")
            code, parts, op = self._reduction(opts, targets[indices[0]], "all_reduce", 1)
            x, post = packed([targets[i] for i in indices], "all_reduce")
            return (x.data_ptr(), x.data_ptr(), x.numel() * parts, code, op), x, post

        return self._coalesced("hk_all_reduce", plan, prepare, tensors, tensors, opts, last)

    def _plan(self, wholes: LT, what: str, copies: int = 1, sums: bool = False) -> Plan:
        for t in wholes:
            check(t, what)
        plan = plan_packing(self._handle, wholes, copies, sums)
        if plan[1]:
            self._handle.error_suffixes[Mismatch.status] = _TAGS
        return plan

    @guarded("reduce", tensors=Form.SINGLE)
    def reduce(self, tensors: LT, opts: Any = None) -> HocketWork:
        """In place on the root; the others' tensors stay as they are."""
        t = tensors[0]
        check(t, "reduce")
        writable(t, "reduce")  # on every rank alike: else the others would be left in it
        code, parts, op = self._reduction(opts, t, "reduce", t.numel())
        root = getattr(opts, "rootRank", 0)
        x, post = in_place(t, True, root == self._rank, "reduce")
        into = x.data_ptr() if root == self._rank else 0
        call = (x.data_ptr(), into, x.numel() * parts, code, op, root)
        return self._go(opts, self._hold.hk_reduce, call, [t], x, post)

    @guarded("reduce_scatter", output_tensors=Form.LIST_OF_ONE, input_tensors=Form.ONE_LIST)
    def reduce_scatter(self, outs: LT, ins: LLT, opts: Any = None) -> HocketWork:
        """outs[0] becomes the reduction of ins[0][this rank]; the parts may differ in size."""
        parts, out = ins[0], outs[0]
        self._own_size(out, parts, "reduce_scatter", "output", "part")
        alike([out, *parts], "reduce_scatter")
        counts = [t.numel() for t in parts]
        code, of, op = self._reduction(opts, out, "reduce_scatter", sum(counts))
        # In Gloo's place, the program may overwrite the inputs before the call ends.
        is_async = self._collecting or getattr(opts, "asyncOp", True)
        copies = bool(is_async and self._behavior.independent_messages)
        send, recv, held, post = from_list(parts, outs, self._rank, of, "reduce_scatter", copies)
        function, blocks = self._by_blocks("hk_reduce_scatter", counts, of)
        call = (send, recv, *blocks, code, op)
        return self._go(opts, function, call, outs, (held, blocks), post, inputs=parts)

    @guarded("reduce_scatter_tensor", output=Form.TENSOR, input=Form.TENSOR)
    def reduce_scatter_single(self, out: Tensor, in_: Tensor, opts: Any = None) -> HocketWork:
        """out becomes chunk ``rank`` of the reduction of in_, both taken as flat."""
        return self._reduce_scatter_single(out, in_, opts)

    def _reduce_scatter_single(self, out: Tensor, in_: Tensor, opts: Any) -> HocketWork:
        call, keep, post = self._reduce_scattered(out, in_, opts)
        return self._go(opts, self._hold.hk_reduce_scatter, call, [out], keep, post, inputs=[in_])

    def _reduce_scattered(self, out: Tensor, in_: Tensor, opts: Any) -> Prepared:
        alike([out, in_], "reduce_scatter_tensor")
        self._whole(in_, out, "reduce_scatter_tensor", "input", "output")
        code, of, op = self._reduction(opts, out, "reduce_scatter_tensor", out.numel())
        y, post = target(out, False, "reduce_scatter_tensor")
        x = without_overlap(
            source(in_), y.data_ptr(), y.nbytes, y.data_ptr() - self._rank * y.nbytes
        )
        return (x.data_ptr(), y.data_ptr(), y.numel() * of, code, op), (x, y), post

    @guarded("reduce_scatter_tensor", outputs=Form.LIST, inputs=Form.LIST)
    def reduce_scatter_single_coalesced(self, outs: LT, ins: LT, opts: Any = None) -> HocketWork:
        """Pairwise."""
        what = "reduce_scatter_tensor"
        self._check_pairs(outs, ins, "reduce_scatter")
        if len(ins) == 1:
            return self._reduce_scatter_single(outs[0], ins[0], opts)
        for out, in_ in zip(outs, ins):
            alike([out, in_], what)
            self._whole(in_, out, what, "input", "output")
        targets, last = without_aliases(outs, ins, what)

        def prepare(indices: list[int]) -> Prepared:
            if len(indices) == 1:
                return self._reduce_scattered(targets[indices[0]], ins[indices[0]], opts)
            code, of, op = self._reduction(opts, ins[indices[0]], what, 1)
            recv, held, post = spread([targets[i] for i in indices], what)
            x = interleaved_source([ins[i] for i in indices], self._size)
            return (x.data_ptr(), recv, x.numel() // self._size * of, code, op), (x, held), post

        plan = self._plan(ins, what, sums=True)
        return self._coalesced("hk_reduce_scatter", plan, prepare, outs, ins, opts, last)

    def _check_pairs(self, outs: LT, ins: LT, what: str) -> None:
        if len(outs) != len(ins):
            raise Invalid(f"rank {self._rank}: {what}: {len(outs)} outputs for {len(ins)} inputs")

    # ---- Movement

    def _parts(self, tensors: Sequence[Tensor], what: str) -> None:
        if len(tensors) != self._size:
            raise Invalid(
                f"rank {self._rank}: {what}: a list of {len(tensors)} tensors for {self._size} "
                "ranks"
            )

    def _whole(self, whole: Tensor, part: Tensor, what: str, of_whole: str, of_part: str) -> None:
        if whole.numel() != part.numel() * self._size:
            raise Invalid(
                f"rank {self._rank}: {what}: the {of_whole} has {whole.numel()} elements, "
                f"it needs {self._size} times the "
                f"{part.numel()} of the {of_part}"
            )

    def _own_size(self, t: Tensor, of_all: LT, what: str, side: str, other: str) -> None:
        """Raises Invalid unless there is one block per rank, and this rank's has t's size."""
        self._parts(of_all, what)
        if t.numel() != of_all[self._rank].numel():
            raise Invalid(
                f"rank {self._rank}: {what}: the {side} has {t.numel()} elements, "
                f"this rank's {other} {of_all[self._rank].numel()}"
            )

    @guarded("broadcast", tensors=Form.SINGLE)
    def broadcast(self, tensors: LT, opts: Any = None) -> HocketWork:
        """In place."""
        t = tensors[0]
        root = opts if isinstance(opts, int) else getattr(opts, "rootRank", 0)
        check(t, "broadcast")
        writable(t, "broadcast")
        code, parts = self._type(t)
        x, post = in_place(t, root == self._rank, root != self._rank, "broadcast")
        at = x.data_ptr()
        return self._go(
            opts, self._hold.hk_broadcast, (at, at, x.numel() * parts, code, root), [t], x, post
        )

    @guarded("all_gather", output_tensors=Form.ONE_LIST, input_tensors=Form.LIST_OF_ONE)
    def allgather(self, outs: LLT, ins: LT, opts: Any = None) -> HocketWork:
        """outs[0][r] becomes rank r's ins[0]; sizes may differ between ranks."""
        into, t = outs[0], ins[0]
        self._own_size(t, into, "all_gather", "input", "output")
        alike([t, *into], "all_gather")
        counts = [o.numel() for o in into]
        code, parts = movable(t) if any(counts) else self._type(t)
        send, recv, held, post = to_list(t, into, self._rank, parts, "all_gather")
        function, blocks = self._by_blocks("hk_all_gather", counts, parts)
        call = (send, recv, *blocks, code)
        return self._go(opts, function, call, into, (held, blocks), post, inputs=ins)

    @guarded("all_gather_coalesced", output_lists=Form.LISTS, input_list=Form.LIST)
    def allgather_coalesced(self, outs: LLT, ins: LT, opts: Any = None) -> HocketWork:
        """outs[r][i] becomes rank r's ins[i]."""
        flat = [of_rank[i] for of_rank in outs for i in range(len(ins))]
        targets, last = without_aliases(flat, ins, "all_gather_coalesced")
        for i, t in enumerate(ins):
            into = targets[i :: len(ins)]
            self._parts(into, "all_gather_coalesced")
            alike([t, *into], "all_gather_coalesced")
            if any(o.numel() != t.numel() for o in into):
                raise Invalid(
                    f"rank {self._rank}: all_gather_coalesced: "
                    f"outputs of another size than input {i}"
                )

        def prepare(indices: list[int]) -> Prepared:
            own = [ins[i] for i in indices]
            into = [targets[r * len(ins) + i] for r in range(self._size) for i in indices]
            code, parts = self._type(own[0])
            if len(own) == 1:
                send, recv, held, post = to_list(
                    own[0], into, self._rank, parts, "all_gather_coalesced"
                )
            else:
                recv, room, post = spread(into, "all_gather_coalesced")
                send, x = joined(own, is_staged=True)
                held = x, room
            return (send, recv, sum(map(Tensor.numel, own)) * parts, code), held, post

        plan = self._plan(ins, "all_gather_coalesced", self._size)
        w = self._coalesced("hk_all_gather", plan, prepare, flat, ins, opts, last)
        return self._by_rank(w, 0, len(ins))

    def _by_rank(self, w: HocketWork, chunks: int, row_length: int) -> HocketWork:
        """In Gloo's place, gives the result of an all_gather an entry per rank."""
        if self._behavior.results_by_rank and self._size > 1 and w is not DONE:
            if not chunks or all(t.dim() and t.size(0) % chunks == 0 for t in w._result):
                w._chunks, w._row_length = chunks, row_length
        return w

    @guarded("all_gather_into_tensor", output=Form.TENSOR, input=Form.TENSOR)
    def all_gather_single(self, out: Tensor, in_: Tensor, opts: Any = None) -> HocketWork:
        """out becomes every rank's in_ in rank order, both taken as flat."""
        call, keep, post = self._gathered(out, in_)
        w = self._go(opts, self._hold.hk_all_gather, call, [out], keep, post, inputs=[in_])
        return self._by_rank(w, self._size, 0)

    def _gathered(self, out: Tensor, in_: Tensor) -> Prepared:
        alike([out, in_], "all_gather_into_tensor")
        self._whole(out, in_, "all_gather_into_tensor", "output", "input")
        code, parts = self._type(in_)
        y, post = target(out, False, "all_gather_into_tensor")
        x = without_overlap(
            source(in_), y.data_ptr(), y.nbytes, y.data_ptr() + self._rank * in_.nbytes
        )
        return (x.data_ptr(), y.data_ptr(), x.numel() * parts, code), (x, y), post

    @guarded("all_gather_into_tensor", outputs=Form.LIST, inputs=Form.LIST)
    def all_gather_single_coalesced(self, outs: LT, ins: LT, opts: Any = None) -> HocketWork:
        """Pairwise."""
        chunks = self._size if all(t.dim() and t.size(0) % self._size == 0 for t in outs) else 1
        what = "all_gather_into_tensor"
        self._check_pairs(outs, ins, "all_gather")
        for out, in_ in zip(outs, ins):
            alike([out, in_], what)
            self._whole(out, in_, what, "output", "input")
        targets, last = without_aliases(outs, ins, what, chunks)

        def prepare(indices: list[int]) -> Prepared:
            if len(indices) == 1:
                return self._gathered(targets[indices[0]], ins[indices[0]])
            code, parts = movable(ins[indices[0]])
            y, post = interleaved_target([targets[i] for i in indices], self._size, what)
            send, held = joined([ins[i] for i in indices])
            return (send, y.data_ptr(), y.numel() // self._size * parts, code), (held, y), post

        if len(ins) == 1:
            call, keep, post = prepare([0])
            w = self._go(opts, self._hold.hk_all_gather, call, outs, keep, post, inputs=ins)
        else:
            w = self._coalesced(
                "hk_all_gather", self._plan(outs, what), prepare, outs, ins, opts, last
            )
        return self._by_rank(w, self._size, len(outs))

    @guarded("gather", output_tensors=Form.ONE_LIST, input_tensors=Form.LIST_OF_ONE)
    def gather(self, outs: LLT, ins: LT, opts: Any = None) -> HocketWork:
        """On the root outs[0][r] becomes rank r's ins[0]; outs is empty elsewhere. Sizes may differ
        between ranks.
        """
        t, root = ins[0], getattr(opts, "rootRank", 0)
        code, parts = self._own_count_type([t, *(outs[0] if root == self._rank else ())], "gather")
        into, counts = [], None
        if root == self._rank:
            into = outs[0]
            self._own_size(t, into, "gather", "input", "output")
            send, recv, held, post = to_list(t, into, self._rank, parts, "gather")
            counts = sizes([o.numel() for o in into], parts)
        else:
            held = source(t)
            send, recv, post = held.data_ptr(), 0, None
        call, keep = (send, t.numel() * parts, recv, counts, None, code, root), (held, counts)
        return self._go(opts, self._hold.hk_gather_v, call, into, keep, post, inputs=ins)

    @guarded("scatter", output_tensors=Form.LIST_OF_ONE, input_tensors=Form.ONE_LIST)
    def scatter(self, outs: LT, ins: LLT, opts: Any = None) -> HocketWork:
        """outs[0] becomes the root's ins[0][this rank]; ins is empty elsewhere. Sizes may differ
        between ranks.
        """
        out, root, counts = outs[0], getattr(opts, "rootRank", 0), None
        blocks = ins[0] if root == self._rank else []
        code, parts = self._own_count_type([out, *blocks], "scatter")
        if root == self._rank:
            self._own_size(out, ins[0], "scatter", "output", "input")
            send, recv, held, post = from_list(blocks, outs, self._rank, parts, "scatter")
            counts = sizes([i.numel() for i in ins[0]], parts)
        else:
            held, post = target(out, False, "scatter")
            send, recv = 0, held.data_ptr()
        call = (send, counts, None, recv, out.numel() * parts, code, root)
        keep, inputs = (held, counts), [t for of_root in ins for t in of_root]
        return self._go(opts, self._hold.hk_scatter_v, call, outs, keep, post, inputs=inputs)

    @guarded("all_to_all_single", output=Form.TENSOR, input=Form.TENSOR)
    def all_to_all_single(
        self,
        out: Tensor,
        in_: Tensor,
        out_splits: list[int],
        in_splits: list[int],
        opts: Any = None,
    ) -> HocketWork:
        """Rows of dimension 0, split evenly or as given: part q of in_ goes to rank q, part q of
        out is from it.
        """
        code, parts = self._own_count_type([out, in_], "all_to_all_single")
        x = source(in_)
        y, post = target(out, False, "all_to_all_single")
        # With Gloo, other ranks may pass split sizes where this one does not.
        if (
            not (self._behavior.optional_splits or out_splits or in_splits)
            and x.numel() == y.numel()
        ):
            self._rows(x, [], "input")
            call = (x.data_ptr(), y.data_ptr(), x.numel() // self._size * parts, code)
            return self._go(opts, self._hold.hk_all_to_all, call, [out], (x, y), post, inputs=[in_])
        sent = sizes(self._rows(x, in_splits, "input"), parts)
        got = sizes(self._rows(y, out_splits, "output"), parts)
        call = (x.data_ptr(), sent, None, y.data_ptr(), got, None, code)
        return self._go(
            opts, self._hold.hk_all_to_all_v, call, [out], (x, y, sent, got), post, inputs=[in_]
        )

    def _rows(self, t: Tensor, splits: list[int], side: str) -> list[int]:
        """Elements for each rank."""
        rows = t.size(0) if t.dim() else 1
        if not splits:
            if rows % self._size:
                raise Invalid(
                    f"rank {self._rank}: all_to_all_single: {rows} rows of the {side} are not "
                    f"split evenly by {self._size} ranks"
                )
            return [t.numel() // self._size] * self._size
        if len(splits) != self._size or sum(splits) != rows:
            raise Invalid(
                f"rank {self._rank}: all_to_all_single: the {side}'s splits {splits} are to be "
                f"{self._size} numbers with sum {rows}"
            )
        return [s * (t.numel() // rows if rows else 0) for s in splits]

    @guarded("all_to_all", output_tensors=Form.LIST, input_tensors=Form.LIST)
    def alltoall(self, outs: LT, ins: LT, opts: Any = None) -> HocketWork:
        """ins[q] goes to rank q, outs[q] is from it; sizes may differ."""
        self._parts(outs, "all_to_all")
        self._parts(ins, "all_to_all")
        code, parts = self._own_count_type([*outs, *ins], "all_to_all")
        from_, to, held, post = from_list(ins, outs, self._rank, parts, "all_to_all")
        sent = sizes([t.numel() for t in ins], parts)
        got = sizes([t.numel() for t in outs], parts)
        call = (from_, sent, None, to, got, None, code)
        keep = held, sent, got
        return self._go(opts, self._hold.hk_all_to_all_v, call, outs, keep, post, inputs=ins)

    @guarded("barrier")
    def barrier(self, opts: Any = None, timeout: timedelta | None = None) -> HocketWork:
        """Finished when every rank has entered, and this rank's earlier collectives are."""
        _uncaught.note_current()
        with self._in_flight_lock:
            earlier = [request for request in self._in_flight if not request.done]
        earlier += self._handle.pending_collectives()  # such as those that Ctrl-C has left

        def complete_earlier() -> None:
            # Every rank has called these by now, so only their data is outstanding.
            for request in earlier:
                request.wait()

        opts = opts if opts is not None else timeout
        post = complete_earlier if earlier else None
        return self._go(opts, self._hold.hk_barrier, (), [], post=post)

    # ---- Point to point

    @guarded("send", tensors=Form.SINGLE)
    def send(self, tensors: LT, dst: int, tag: int = 0) -> HocketWork:
        """Matched in order by (source, tag)."""
        t = tensors[0]
        check(t, "send")
        code, parts = movable(t)
        self._set_envelope("send", dst, tag)
        x = source(t)
        call = (x.data_ptr(), x.numel() * parts, code, dst)
        return self._go(None, self._hold.hk_send, call, [t], x, options=self._tagged(tag))

    @guarded("recv", tensors=Form.SINGLE)
    def recv(self, tensors: LT, src: int, tag: int = 0) -> HocketWork:
        """Fills the tensor."""
        function, call, y, post = self._receive(tensors[0], src, tag)
        options = self._tagged(tag)
        return self._go(None, function, call, tensors, y, post, options, source=src, name="recv")

    def _set_envelope(self, name: str, peer: int, tag: int) -> None:
        if self._behavior.independent_messages:
            _accesses.current.call.envelope = name, peer, tag

    def _receive(self, t: Tensor, src: int, tag: int) -> tuple[Any, Any, Any, Post | None]:
        """With Gloo a message may be shorter, and leaves the rest of the tensor as it is."""
        check(t, "recv")
        code, parts = movable(t)
        self._set_envelope("recv", src, tag)
        y, post = target(t, False, "recv")
        call = (y.data_ptr(), y.numel() * parts, code, src)
        if not self._behavior.short_messages:
            return self._hold.hk_recv, call, y, post
        if not post:
            return self._hold.hk_recv_max, (*call, None), y, None
        received = ctypes.c_size_t()
        post = with_rest(t, y, received, post)
        return self._hold.hk_recv_max, (*call, ctypes.addressof(received)), (y, received), post

    @guarded("recv", tensors=Form.SINGLE)
    def recv_anysource(self, tensors: LT, tag: int = 0) -> HocketWork:
        """From whoever is first; the Work's source_rank() tells."""
        function, call, y, post = self._receive(tensors[0], ANY_SOURCE, tag)
        found = ctypes.c_int(-1)
        self._tagged(tag)  # is it one?
        options = OptionsAddress(0, tag, source=ctypes.addressof(found))
        return self._go(
            None, function, call, tensors, (y, found), post, options, found, name="recvAnySource"
        )

    def _tagged(self, tag: int) -> int | None:
        """hk_options with a tag."""
        if not tag:
            return None
        if not -1 << 31 <= tag < 1 << 31:  # ctypes would cut it off
            raise Invalid(f"rank {self._rank}: tag {tag} does not fit into 32 bits")
        return shared_options(0, tag)

    # ---- Methods that would crash in torch's base class, which has no store and no backends

    def split_group(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise unsupported(self._rank, "split_group", "splitting a group", "call dist.new_group")

    def merge_remote_group(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise unsupported(
            self._rank, "merge_remote_group", "merging groups", "start all ranks in one job"
        )

    splitGroup, mergeRemoteGroup = split_group, merge_remote_group  # as C++ calls them

    # Names of other versions of torch.
    _allgather_base = all_gather_single
    _reduce_scatter_base = reduce_scatter_single
    alltoall_base = all_to_all_single
    allgather_into_tensor_coalesced = all_gather_single_coalesced
    reduce_scatter_tensor_coalesced = reduce_scatter_single_coalesced
    recvAnysource = recv_anysource
