# SPDX-License-Identifier: Apache-2.0
"""Completes the reductions of DDP's buckets where DDP would wait for them, and no earlier.

A peer may need the rest of this rank's backward pass before it can produce its own gradients.
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Sequence
from typing import Any

import torch

from .. import _patches

_joined = threading.local()  # `buckets`: what is pending while this rank shadows a backward pass


def _with_finish(original: Callable[[Any], None], _name: str) -> Callable[[Any], None]:
    def main_hook(hook: Any) -> None:
        _joined.buckets = buckets = set[PendingBuckets]()
        try:
            original(hook)
        finally:
            _joined.buckets = None
        for pending in buckets:  # of one model, so there is at most one
            pending._finish()

    return main_hook


@functools.cache
def _follow_joins() -> None:
    _patches.apply("ddp_join", _with_finish)


def _wait_for_each(works: Sequence[Any]) -> None:
    for work in works:
        work.wait()


class PendingBuckets:
    """Calls ``wait`` with the Works of all buckets, in order, and then completes their futures."""

    def __init__(self, wait: Callable[[Sequence[Any]], None] = _wait_for_each) -> None:
        self._wait = wait
        self._pending: list[tuple[Any, torch.Tensor, Any]] = []
        _follow_joins()

    def __bool__(self) -> bool:
        return bool(self._pending)

    def add(self, bucket: Any, work: Any) -> Any:
        """Returns the future of the bucket."""
        buffer = bucket.buffer()
        # With a GPU, it makes the stream of whoever waits for it wait for the result.
        future = torch.futures.Future(devices=[] if buffer.is_cpu else [buffer.device])
        if (joined := getattr(_joined, "buckets", None)) is not None:
            # This rank discards the result. It finishes after DDP's own calls, as the others do.
            self._pending.append((work, buffer, None))
            joined.add(self)
            future.set_result(buffer)
        else:
            self._pending.append((work, buffer, future))
            self._schedule(bucket, future)
        return future

    def _schedule(self, bucket: Any, future: Any) -> None:
        def finish_if_latest() -> None:
            # Reentrant checkpointing nests backward passes inside a node of the outermost one.
            is_outermost = torch._C._current_autograd_node() is None
            if is_outermost and self._pending and self._pending[-1][2] is future:
                self._finish()

        in_backward = torch._C._current_graph_task_id() != -1
        if in_backward and torch._C._current_autograd_node() is not None:
            # skip_all_reduce_unused_params may skip the last bucket. DDP queues its own wait later.
            callback = self._finish if bucket.is_last() else finish_if_latest
            torch.autograd.Variable._execution_engine.queue_callback(callback)
        elif in_backward or bucket.is_last():
            # In the first step of a static graph, DDP reduces after the last node of the backward
            # pass, marks no bucket as the last one unless there is only one, and waits at once.
            self._finish()

    def _finish(self) -> None:
        pending, self._pending = self._pending, []
        self._wait([work for work, _, _ in pending])
        for _, buffer, future in pending:
            if future is not None:
                future.set_result(buffer)
