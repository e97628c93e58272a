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
import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from datetime import timedelta
from typing import Any, NoReturn

import torch
from torch import Tensor
from torch._C import _distributed_c10d as _c10d

from .... import _threads, _uncaught
from ...._handle import Handle
from ...._request import Request
from ...._tables import CODES
from .. import _callbacks, _sparse
from ... import _patches
from .._background import BackgroundRequest
from ...base._behavior import Behavior
from ..._errors import Invalid, Mismatch
from .._group import coalescing_block
from . import _accesses, _predecessors
from ._guards import Form, guarded, unsupported
from ...base._messages import ANY_SOURCE
from ._options import OptionsAddress, Plan, amended, plan_packing, shared_options, tag_of_types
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
    storages,
    target,
    to_list,
    with_rest,
    without_aliases,
    without_overlap,
    writable,
)
from ._work import (
    DONE,
    HocketWork,
    event,
    finish_in_background,
    for_reducer,
    register_in_flight,
    work,
)

LT = list[Tensor]
LLT = list[list[Tensor]]
Prepared = tuple[tuple[Any, ...], Any, "Post | None"]  # a call, what it keeps alive, what follows
_AllreduceOptions = _c10d.AllreduceOptions
_SUM, _HK_SUM = _c10d.ReduceOp.SUM, OPS[SUM]
_TAGS = (
    ". Tags stand for dtypes, and for a coalesced call's sizes: pass the same sizes on all ranks"
)
_STRIDED = torch.strided
_profiled: Callable[[], bool] = torch.autograd._profiler_enabled  # type: ignore[attr-defined]
_PLAIN = {torchs: ours for torchs, ours in OPS.items() if torchs <= MAX}  # for all NUMBERS


def _limited(limit: timedelta) -> int:
    """The address of hk_options with that time limit and nothing else."""
    return shared_options(max(int(limit.total_seconds() * 1e6), 1))


def _options(opts: Any) -> int | None:
    """hk_options for a call, or None: those of the communicator."""
    limit = opts if isinstance(opts, timedelta) else getattr(opts, "timeout", None)
    return None if limit is None or limit.days < 0 else _limited(limit)


def _in_turn(posts: Iterable[Post | None]) -> Post | None:
    """Returns what runs these one after another, or None if there are none."""
    some = list(filter(None, posts))

    def run() -> None:
        for post in some:
            post()

    return run if some else None


def _counts_joined_ranks() -> bool:
    """Returns whether DDP's join made this all_reduce call to get the divisor of the gradients."""
    joinable = _patches.locals_of("join", 9).get("joinable")  # a few decorators lie between
    return not getattr(joinable, "_divide_by_initial_world_size", True)


class Collectives:
    """The operations. ``_begin`` must have been called. May be used from several threads."""

    _handle: Handle
    _behavior: Behavior
    _buckets: Any  # _shared_storage.Buckets where DDP's are to be registered
    _title = "hocket"  # of events under a profiler

    def _begin(self, handle: Handle) -> None:
        self._handle = handle
        self._order = _callbacks.IssueOrder(handle)
        self._rank, self._size = handle.rank, handle.ranks
        self._count = 0
        self._local = threading.local()
        self._collecting = 0  # threads between start_coalescing and end_coalescing
        self._in_flight: deque[Request] = deque()  # asynchronous collectives, for barrier
        self._index = _accesses.Index()  # of asynchronous operations
        self._in_flight_lock = _threads.Lock()
        self._hold = hold = handle.lib.hold
        self._point_to_point = (hold.hk_send, hold.hk_recv, hold.hk_recv_max)

    def _go(
        self,
        opts: Any,
        function: Callable[..., int],
        call: tuple[Any, ...],
        result: LT,
        keep: Any = None,
        post: Post | None = None,
        options: int | None = -1,
        source: Any = None,
        inputs: LT | None = None,
        name: str | None = "",
    ) -> HocketWork:
        """Issues, or with asyncOp False runs, one operation.

        Under a profiler it is seen as hocket:all_reduce and so on, with the shapes of ``inputs``
        (None: of ``result``). ``name`` replaces the function's; None means that it has been seen.
        """
        if _profiled() and name is not None:
            name = name or function.__name__.removeprefix("hk_").removesuffix("_v")
            with event(f"{self._title}:{name}", result if inputs is None else inputs):
                return self._go(
                    opts, function, call, result, keep, post, options, source, inputs, None
                )
        if options == -1:
            options = _options(opts)
        tag = self._tag_of_types((*result, *(inputs or ())))
        if function not in self._point_to_point:
            options = amended(options, tag, None, _accesses.current.call.take_layout())
        if self._collecting or _accesses.current.call.predecessors:
            w = self._together(opts, [((function, *call, options), keep, post)], result, [])
            w._source = source
            return w
        self._count += 1
        if post:
            post = _accesses.current.call.after_sends(post)
        is_async = getattr(opts, "asyncOp", True)
        if is_async or _callbacks.program_key:
            is_collective, kept = function not in self._point_to_point, storages(keep)
            with self._order.lock:
                if is_collective:
                    options = amended(options, self._order.next_tag())
                request = self._handle.submit(
                    function, *call, options=options, keep=kept, post=post
                )
            if is_async:
                self._track(request, result, is_collective)
            else:
                request.wait()
            return work(request, result, source, None if is_collective else self, self._behavior)
        self._handle.call(function, *call, options=options, keep=(keep, result))
        if post is not None:
            post()
        return work(None, result, source)

    def _track(self, request: Request, result: LT, collective: bool) -> None:
        """Makes an asynchronous operation known to wait_tensor, and a collective to barrier."""
        register_in_flight(request, result)
        for end_with in _accesses.current.call.take_events():
            end_with(request)
        request.is_collective |= collective
        self._index.add(request, _accesses.current.call.lasting_accesses())
        if request.sends:
            _accesses.sends.add(request)
        if request.needs_post():
            finish_in_background(request)
        if collective:
            with self._in_flight_lock:
                while self._in_flight and self._in_flight[0].done:
                    self._in_flight.popleft()
                self._in_flight.append(request)

    def _begin_call(self) -> None:
        """Call it before taking any memory."""
        earlier = [self._index]
        if self._collecting and self._collected() is not None:
            earlier.insert(0, self._local.index)
        _accesses.current.call = _accesses.Call(self._handle, earlier)

    def _pending_writers(self, tensors: LT) -> list[Any]:
        call = _accesses.Call(self._handle, [self._index])
        call.report(tensors, is_write=False, is_staged=True)
        return call.predecessors

    def _tag_of_types(self, tensors: Sequence[Tensor]) -> int:
        if tag := tag_of_types(tensors, self._behavior.untyped_empty_tensors):
            self._handle.error_suffixes.setdefault(Mismatch.status, ". Tags stand for dtypes")
        return tag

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

    def _coalesced(
        self,
        name: str,
        plan: Plan,
        prepare: Callable[[list[int]], Prepared],
        outs: LT,
        ins: LT,
        opts: Any,
        last: Post | None,
    ) -> HocketWork:
        options, function, batch = _options(opts), getattr(self._hold, name), []
        for indices in plan[0]:
            call, keep, post = prepare(indices)
            tag = plan[1] ^ self._tag_of_types([ins[indices[0]]])
            own = amended(options, tag, None, _accesses.current.call.take_layout())
            batch.append(((function, *call, own), keep, post))
        return self._together(opts, batch, outs, ins, name, last)

    def _together(
        self,
        opts: Any,
        batch: Sequence[Prepared],
        result: LT,
        inputs: LT,
        name: str = "",
        last: Post | None = None,
    ) -> HocketWork:
        """Several operations behind one Work. ``last`` follows their own posts.

        Without a ``name`` a profiler has seen each of them already.
        """
        calls, keep = [call for call, _, _ in batch], [k for _, k, _ in batch]
        if after := _in_turn([*(post for _, _, post in batch), last]):
            after = _accesses.current.call.after_sends(after)
        self._count += len(calls)
        collected = self._collected() if self._collecting else None
        if collected is not None and not _accesses.current.call.predecessors:
            collected.extend((call, None, None) for call in calls[1:])
            collected.append((calls[0], storages((keep, result)), after))
            self._local.batch.accesses += (lasting := _accesses.current.call.lasting_accesses())
            self._local.index.add(self._local.batch, lasting)
            self._local.batch.events += _accesses.current.call.take_events()
            self._local.result += result
            return work(None, result)
        if collected is not None:  # it may follow a collected one
            self._issue_collected()
        name = name.removeprefix("hk_")
        with event(f"{self._title}:{name}", inputs) if name and _profiled() else nullcontext():
            is_collective = all(call[0] not in self._point_to_point for call in calls)
            request = self._submit_group(calls, storages(keep), after, is_collective)
            if not getattr(opts, "asyncOp", True) and collected is None:
                request.wait()
            else:
                self._track(request, result, is_collective)
        if collected is not None:
            self._local.requests.append(request)
            self._local.result += result
            return work(None, result)
        return work(request, result, None, None if is_collective else self, self._behavior)

    def _submit_group(
        self, calls: list[tuple[Any, ...]], kept: list[Any], post: Post | None, is_collective: bool
    ) -> Request:
        handle, prepared = self._handle, _accesses.current.call
        gate = _predecessors.Gate(handle) if prepared.is_gated else None
        with self._order.lock:
            tag = self._order.next_tag() if is_collective else 0
            calls = [(*call, amended(options, tag, gate)) for *call, options in calls]
            if not prepared.predecessors:
                return handle.submit_group(calls, keep=kept, post=post)
            try:
                issued = handle.submit_group(calls, keep=kept)
            except BaseException:  # those before a refused one are in flight
                _predecessors.follow(handle, prepared, gate, None, None)
                raise
        return _predecessors.follow(handle, prepared, gate, issued, post)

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

    # ---- Several operations as one

    def _collected(self) -> list[Any] | None:
        """What this thread collects.

        None: nothing, also when an error ended torch's with block, which then does not call
        end_coalescing.
        """
        collected = getattr(self._local, "collected", None)
        if (
            collected is not None
            and self._local.block is not None
            and self._local.block.gi_frame is None
        ):
            self._collect_no_more()
            return None
        return collected

    def _issue_collected(self) -> None:
        """Issues what this thread has collected so far, and begins the next batch."""
        local, outer = self._local, getattr(_accesses.current, "call", None)
        if local.collected:
            calls, kept, posts = map(list, zip(*local.collected))
            is_collective = all(call[0] not in self._point_to_point for call in calls)
            _accesses.current.call = batch = local.batch
            batch.request = self._submit_group(calls, kept, _in_turn(posts), is_collective)
            self._track(batch.request, local.result, is_collective)
            local.requests.append(batch.request)
            _accesses.current.call = outer
        self._begin_batch()

    def _begin_batch(self) -> None:
        local = self._local
        local.collected, local.batch = [], _accesses.Call(self._handle, ())
        local.index = _accesses.Index()

    def _collect_no_more(self) -> None:
        self._local.collected = self._local.block = self._local.batch = self._local.index = None
        self._collecting -= 1

    def start_coalescing(self, device: Any = None) -> None:
        """Operations of this thread are collected from here on."""
        if self._collected() is None:
            self._collecting += 1
        self._local.block = coalescing_block()
        self._begin_batch()
        self._local.requests, self._local.result = [], []

    def end_coalescing(self, device: Any = None) -> HocketWork:
        """Issues what was collected, together; the Work stands for all."""
        if self._collected() is None:
            raise Invalid(f"rank {self._rank}: end_coalescing without start_coalescing")
        try:
            self._issue_collected()
        finally:
            self._collect_no_more()
        requests, result = self._local.requests, self._local.result
        self._local.requests = self._local.result = None
        if not requests:  # as when torch aborts the group
            return work(None, [])
        group = None if all(request.is_collective for request in requests) else self
        return work(_predecessors.join(self._handle, requests), result, None, group, self._behavior)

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
    _start_coalescing = start_coalescing
    _end_coalescing = end_coalescing
