# SPDX-License-Identifier: Apache-2.0
"""Starts the all_gather of FSDP2's next layer during the forward pass of the current one.

A layer is an FSDPParamGroup. All ranks of a process group gather the same layers in the same order.
Each decision depends only on that order, so the ranks decide alike.

FSDP2's own prefetch would miss a later update of the parameters. So the result stays here until
the ranks have confirmed that none of their shards has changed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._library import library

# A useless prefetch delays the next transfer. So many right predictions must precede another.
BACKOFF_AFTER_MISS = 3
BACKOFF_AFTER_UPDATE = 100

GATHERS_UNTIL_RATE = 64  # the link probe follows the first large collective
FLAG_BYTES = 13  # with BOR, this is unlike any call of the program, and so matches none
ERROR_HINTS = {
    f"u8[{FLAG_BYTES}] bor": f"The all_reduce of {FLAG_BYTES} bytes is from the item `overlap` of "
    "HOCKET_OPTIMIZE, in FSDP2's forward pass. If the ranks gather their layers through different "
    "code, such as unshard(), turn it off: HOCKET_OPTIMIZE=allocator,fused-adam,zero-copy"
}


def can_gather(layer: Any) -> bool:
    """Excludes shards with a hook, which must not run twice, and those that the program freed."""
    if not layer.is_sharded or layer._all_gather_result is not None:
        return False
    return all(
        type(shard) is Tensor
        and not hasattr(shard, "fsdp_pre_all_gather")
        and parameter._sharded_param_data.untyped_storage().nbytes()
        for parameter in layer.fsdp_params
        for shard in [parameter._sharded_local_tensor]
    )


def _start(layer: Any) -> Any:
    """Returns the AllGatherResult, and leaves the layer as it was."""
    try:
        layer.unshard(True)
        return layer._all_gather_result
    finally:
        layer._all_gather_result = None


def _has_changed(layer: Any, sent: Tensor) -> bool:
    """Compares the bytes, since version counters miss an update through ``.data``."""
    at, end = sent.data_ptr(), sent.data_ptr() + sent.nbytes
    for parameter in layer.fsdp_params:
        shard = parameter.all_gather_inputs[0].contiguous()
        if at + shard.nbytes > end or library().free.memcmp(at, shard.data_ptr(), shard.nbytes):
            return True
        at += shard.nbytes
    return bool(at != end)


@dataclass
class _Prediction:
    layer: Any = None
    backoff: int = 0
    is_new: bool = True

    def record(self, layer: Any) -> None:
        is_right = self.is_new or layer is self.layer
        self.backoff = max(self.backoff - 1, 0 if is_right else BACKOFF_AFTER_MISS)
        self.layer, self.is_new = layer, False


class Prefetcher:
    """Serves the layers of one model on one process group."""

    def __init__(self, group: Any, pays_here: Callable[[], bool]) -> None:
        self._group, self._pays_here = group, pays_here
        self.pays = pays_here()  # on this rank, and after the first gather on any rank
        self._gathers = 0
        self._calls: Counter[Any] = Counter()  # of each layer in this pass
        self._successors: dict[tuple[Any, int], _Prediction] = {}  # by layer and call
        self._next = _Prediction()
        self._prefetched: Any = None  # of self._next.layer

    def _take(self, layer: Any) -> Any:
        """Returns the prefetch if it is this layer's, or else discards it."""
        result, self._prefetched = self._prefetched, None
        is_right = layer is self._next.layer
        self._next.record(layer)
        if result and not is_right:
            result.all_gather_work.wait()
        return result if is_right else None

    def _prefetch_after(self, layer: Any, follows_all_reduce: bool) -> None:
        self._calls[layer] += 1
        self._next = self._successors.setdefault((layer, self._calls[layer]), _Prediction())
        if self._next.layer and not self._next.backoff and can_gather(self._next.layer):
            if not follows_all_reduce:
                # A rank outside the forward pass would take the prefetch for its own next layer.
                self._on_any_rank(False)
            self._prefetched = _start(self._next.layer)

    def _on_any_rank(self, holds: bool) -> Callable[[], bool]:
        """Starts an all_reduce, and returns a function that waits for the answer."""
        flag = torch.tensor([holds] * FLAG_BYTES, dtype=torch.uint8, device="cpu")
        work: Any = dist.all_reduce(flag, dist.ReduceOp.BOR, self._group, async_op=True)

        def answer() -> bool:
            work.wait()
            return bool(flag[0])

        return answer

    def _confirm(self, layer: Any, result: Any) -> Any:
        """Returns the result, or a new one if any rank has changed its shard."""
        prediction, group = self._next, self._group
        sent = result.all_gather_output.view(group.size(), -1)[group.rank()]
        has_changed = self._on_any_rank(_has_changed(layer, sent))
        self._prefetch_after(layer, follows_all_reduce=True)
        if not has_changed():
            return result
        prediction.backoff = BACKOFF_AFTER_UPDATE
        result.all_gather_work.wait()
        return _start(layer)

    def gather(self, layer: Any) -> None:
        """Collective. Gives the layer a complete all_gather, and starts that of its successor."""
        if not self._gathers or (self.pays and self._gathers == GATHERS_UNTIL_RATE):
            self.pays = self._on_any_rank(self._pays_here())()
        self._gathers += 1
        if not self.pays:
            self._take(None)
            return
        if result := self._take(layer):
            result = self._confirm(layer, result)
        else:
            result = _start(layer)
            self._prefetch_after(layer, follows_all_reduce=False)
        result.all_gather_work.wait()
        layer._all_gather_result = result

    def end_pass(self) -> None:
        self._take(None)
        self._next = _Prediction()
        self._calls.clear()
