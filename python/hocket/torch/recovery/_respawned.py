# SPDX-License-Identifier: Apache-2.0
"""The process groups of a joining process during its set-up. They need no other rank.

The running ranks are past the collectives of the program's set-up, such as DDP's constructor.

The process sees the job's first size and is never rank 0. If that size is 1, it is rank 1 of 2.

DDP's constructor, LocalSGD, barrier, new_group, new_subgroups and send return at once. Reductions,
gathers and broadcasts warn, and act as if all ranks had passed this one's values.
broadcast_object_list into None, recv, scatter, reduce_scatter and all_to_all raise Unsupported.
"""

from __future__ import annotations

import functools
import inspect
import os
import pickle
import sys
import traceback
import warnings
from collections.abc import Callable, Iterator
from typing import Any, NoReturn
from urllib.parse import parse_qsl, urlparse

import torch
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
_STATE_SENDERS = ("torch.nn.parallel", "torch.distributed.utils", "hocket.torch.training")


def _guess(what: str) -> None:
    """Warns, unless the result is part of the state that the job will send."""
    modules = (f.f_globals.get("__name__", "") for f, _ in traceback.walk_stack(sys._getframe()))
    if not any(name.startswith(_STATE_SENDERS) for name in modules):
        warnings.warn(
            f"rank {dist.get_rank()}: {what}: the set-up of a joining process assumes that all "
            f"ranks pass the values of this one. If they do not, the result is wrong. {_REMEDY}",
            stacklevel=1,
        )


def _refuse(what: str, *_: object, **__: object) -> NoReturn:
    raise Unsupported(
        f"rank {dist.get_rank()}: {what}: the set-up of a joining process cannot receive from "
        f"other ranks. {_REMEDY}"
    )


class SetUpGroup(ProcessGroup):
    """Acts as if all ranks passed the values of this one. Its communicator has one rank."""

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
        _guess("all_reduce")
        op = dist.ReduceOp.SUM if opts is None else getattr(opts, "reduceOp", opts)
        for tensor in map(Tensor.detach, tensors):
            if op == dist.ReduceOp.SUM and tensor.dtype != torch.bool:
                tensor.mul_(self.size())
            elif op == dist.ReduceOp.PRODUCT:
                tensor.copy_(tensor.pow(self.size()))
            elif op == dist.ReduceOp.BXOR and not self.size() % 2:
                tensor.zero_()
        return _work.work(None, tensors)

    allreduce_coalesced = reduce = allreduce

    def broadcast(self, tensors: list[Tensor], opts: Any = None) -> Any:
        if opts is None or opts.rootRank != self.rank():
            if objects := _patches.locals_of("object_broadcast").get("object_list"):
                if any(value is None for value in objects):
                    _refuse("broadcast_object_list")
                parts = list(map(pickle.dumps, objects))
                is_data = tensors[0].dtype == torch.uint8  # the sizes come first
                numbers = list(b"".join(parts) if is_data else map(len, parts))
                tensors[0].copy_(torch.tensor(numbers))
            _guess("broadcast")
        return _work.work(None, tensors)

    def allgather(self, outs: list[list[Tensor]], ins: list[Tensor], opts: Any = None) -> Any:
        _guess("gather")
        results = [out.detach().copy_(own.detach()) for row, own in zip(outs, ins) for out in row]
        return _work.work(None, results)

    gather = allgather

    def all_gather_single(self, out: Tensor, in_: Tensor, opts: Any = None) -> Any:
        _guess("gather")
        out.detach().copy_(in_.detach().flatten().repeat(self.size()).view(out.shape))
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
