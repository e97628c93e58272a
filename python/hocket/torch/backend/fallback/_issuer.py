# SPDX-License-Identifier: Apache-2.0
"""Issues the calls that _collectives.py has prepared: alone, together, or after earlier ones."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from datetime import timedelta
from typing import Any

import torch
from torch import Tensor

from .... import _threads
from ...._handle import Handle
from ...._request import Request
from ..._errors import Invalid, Mismatch
from ...base._behavior import Behavior
from .. import _callbacks
from .._group import coalescing_block
from . import _accesses, _predecessors
from ._options import Plan, amended, shared_options, tag_of_types
from ._tensors import Post, storages
from ._work import HocketWork, event, finish_in_background, register_in_flight, work

LT = list[Tensor]
Prepared = tuple[tuple[Any, ...], Any, "Post | None"]  # a call, what it keeps alive, what follows
_profiled: Callable[[], bool] = torch.autograd._profiler_enabled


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


class Issuer:
    """The pending calls of one communicator. May be used from several threads."""

    _handle: Handle
    _behavior: Behavior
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
        local = self._local
        outer: Any = getattr(_accesses.current, "call", None)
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

    _start_coalescing, _end_coalescing = start_coalescing, end_coalescing  # torch's other names
