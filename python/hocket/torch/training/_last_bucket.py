# SPDX-License-Identifier: Apache-2.0
"""Finds the end of DDP's buckets, for hooks that leave a part of each reduction until then."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch


def may_defer(model: Any) -> bool:
    """A rank that has joined has no backward pass, and would issue its calls in another order."""
    return not model._join_config.enable


def after_last_bucket(bucket: Any, finish: Callable[[], None], defers: bool) -> None:
    """Calls ``finish`` at least once before DDP waits. A hook calls this for each bucket.

    With ``defers``, the rest of the backward pass comes first, since a peer may be waiting for it.
    """

    def after_backward() -> None:
        # Reentrant checkpointing nests backward passes inside a node of the outermost one.
        if torch._C._current_autograd_node() is None:
            finish()

    in_backward = torch._C._current_graph_task_id() != -1  # not on a rank that has joined
    # In the first step of a static graph, DDP reduces after the last node of the backward pass,
    # marks no bucket as the last one unless there is only one, and waits at once.
    in_node = in_backward and torch._C._current_autograd_node() is not None
    if bucket.is_last() and in_node and defers:
        torch.autograd.Variable._execution_engine.queue_callback(finish)
    elif bucket.is_last() or (in_backward and not in_node):
        finish()
    elif in_backward:
        # skip_all_reduce_unused_params may skip the last bucket. DDP queues its own wait later.
        torch.autograd.Variable._execution_engine.queue_callback(after_backward)


def new_future(buffer: torch.Tensor) -> Any:
    """With a GPU, the future makes the stream of whoever waits for it wait for the result."""
    return torch.futures.Future(devices=[] if buffer.is_cpu else [buffer.device])


class PendingBuckets:
    """Waits for the reductions of all buckets after the last one, in order."""

    def __init__(self) -> None:
        self._pending: list[tuple[Any, torch.Tensor, Any]] = []

    def __bool__(self) -> bool:
        return bool(self._pending)

    def add(self, bucket: Any, work: Any, defers: bool) -> Any:
        """Returns the future of the bucket."""
        self._pending.append((work, bucket.buffer(), future := new_future(bucket.buffer())))
        after_last_bucket(bucket, self._finish, defers)
        return future

    def _finish(self) -> None:
        pending, self._pending = self._pending, []
        for work, buffer, future in pending:
            work.wait()
            future.set_result(buffer)
