# SPDX-License-Identifier: Apache-2.0
"""The process groups of a joining process during its set-up. They need no other rank.

The running ranks are past the collectives of the program's set-up, such as DDP's constructor.

The process sees the job's first size and is never rank 0. If that size is 1, it is rank 1 of 2.

A call returns at once if it gives this rank no data from another, as barrier, new_group and send
do. So do the calls by which DDP and LocalSGD compare or copy rank 0's state, because the job will
send its own. All other calls raise Unsupported.
"""

from __future__ import annotations

import functools
import inspect
import os
import sys
import traceback
from collections.abc import Callable, Iterator
from typing import Any, NoReturn
from urllib.parse import parse_qsl, urlparse

import torch.distributed as dist
from torch import Tensor

from .. import _patches
from .._errors import Unsupported
from ..backend import _connect
from ..backend.fallback import _work
from ..backend.fallback._python_group import ProcessGroup
from ..base._behavior import Behavior
from ._default_group import must_join

_REMEDY = (
    "Compute the value on every rank, or skip the call if HOCKET_JOIN is set and keep the value in "
    "the state_dict() of an argument of FaultTolerant"
)
_SIZE_VARIABLES = ("WORLD_SIZE", "HOCKET_RANKS", "SLURM_NTASKS", "OMPI_COMM_WORLD_SIZE", "PMI_SIZE")
_STATE_SENDERS = (
    "torch.nn.parallel.distributed",
    "hocket.torch.training._local_sgd",
    "hocket.torch.diagnosis._divergence",
)


def _is_for_state() -> bool:
    """Returns whether the caller copies or compares the state that the job will send."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        module = frame.f_globals.get("__name__", "")
        if module in _STATE_SENDERS or not module.startswith(("torch.", "hocket.")):
            return module in _STATE_SENDERS
        if module.startswith("torch.nn."):  # a layer within DDP's forward pass
            break
    return False


def _refuse(what: str, *_: object, **__: object) -> NoReturn:
    raise Unsupported(
        f"rank {dist.get_rank()}: {what}: the set-up of a joining process cannot receive from "
        f"other ranks. {_REMEDY}"
    )


class SetUpGroup(ProcessGroup):
    """Shows the rank and the size of the job's group. Its communicator has one rank."""

    def __init__(self, o: Any, pg_options: Any, behavior: Behavior) -> None:
        self._shown_rank, self._shown_size = o.group_rank, o.group_size
        alone = _connect.describe(dist.HashStore(), 0, 1, o.timeout, o.group_id)
        if dist.is_initialized():
            alone.global_ranks_in_group = [0]
        else:
            self._shown_size = max(o.group_size, 2)
            self._shown_rank = o.group_rank if 0 < o.group_rank < o.group_size else self.size() - 1
            _allow_any_backend()
        joined, self.is_native = _connect.connect(alone, pg_options, behavior)  # after the join
        super().__init__(alone, joined, behavior)

    def rank(self) -> int:
        return int(self._shown_rank)

    def size(self) -> int:
        return int(self._shown_size)

    getRank, getSize = rank, size

    def allreduce(self, tensors: list[Tensor], opts: Any = None) -> Any:
        if self.size() > 1:
            _refuse("all_reduce")
        return _work.work(None, tensors)

    allreduce_coalesced = allreduce

    def reduce(self, tensors: list[Tensor], opts: Any = None) -> Any:
        if self.size() > 1 and getattr(opts, "rootRank", 0) == self.rank():
            _refuse("reduce")
        return _work.work(None, tensors)

    def broadcast(self, tensors: list[Tensor], opts: Any = None) -> Any:
        if getattr(opts, "rootRank", 0) != self.rank() and not _is_for_state():
            _refuse("broadcast")
        return _work.work(None, tensors)

    def allgather(self, outs: list[list[Tensor]], ins: list[Tensor], opts: Any = None) -> Any:
        if any(len(row) > 1 for row in outs) and not _is_for_state():
            _refuse("gather")
        results = [out.detach().copy_(own.detach()) for row, own in zip(outs, ins) for out in row]
        return _work.work(None, results)

    gather = allgather

    def all_gather_single(self, out: Tensor, in_: Tensor, opts: Any = None) -> Any:
        if self.size() > 1:
            _refuse("all_gather")
        out.detach().copy_(in_.detach().view(out.shape))
        return _work.work(None, [out])

    _allgather_base = all_gather_single

    def send(self, tensors: list[Tensor], dst: int, tag: int = 0) -> Any:
        return _work.work(None, tensors)


for _name in dir(ProcessGroup):
    if _name.startswith(("recv", "alltoall", "all_to_all", "allgather_", "all_gather_single_")) or (
        "scatter" in _name
    ):
        setattr(SetUpGroup, _name, staticmethod(functools.partial(_refuse, _name)))


def _with_hocket(original: Callable[..., Any], _name: str) -> Callable[..., Any]:
    @functools.wraps(original)
    def create(*arguments: Any, **keywords: Any) -> Any:
        given = inspect.signature(original).bind(*arguments, **keywords).arguments
        if must_join():
            given.update(backend="hocket", backend_options=None)
        return original(**given)

    return create


@functools.cache
def _allow_any_backend() -> None:
    _patches.apply("subgroups", _with_hocket)


def rendezvous(url: str) -> Iterator[tuple[Any, int, int]]:
    """Takes the place of torch's rendezvous handler."""
    query = dict(parse_qsl(urlparse(url).query))
    sizes = query.get("world_size"), *map(os.environ.get, _SIZE_VARIABLES), "1"
    rank = query.get("rank") or os.environ.get("RANK") or "0"
    return iter([(dist.HashStore(), int(rank), next(n for s in sizes if (n := int(s or 0)) > 0))])
