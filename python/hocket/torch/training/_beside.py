# SPDX-License-Identifier: Apache-2.0
"""Reduces the GPU gradients of a process group whose backend is NCCL or Gloo.

The group's ranks get a communicator of hocket's, which shows who is on which host. If a host has
several of them, they also get a group of the program's own backend within each host, and the owners
of each shard a communicator between the hosts. torch's table lists none of these groups, because
the names of the program's later groups depend on it.
"""

from __future__ import annotations

import time
import weakref
from collections.abc import Sequence
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._weak import WeakTable
from .._errors import Mismatch
from ..backend import _connect
from ..backend._group import Part, unwrapped
from ..backend._registry import is_cuda_build
from ..base._behavior import HOCKET
from ..extension._build_lock import report
from ._two_level import TwoLevel, is_nccl

NEEDS_NATIVE = "GPU tensors need hocket's native backend: see `python -m hocket.torch build`"
_POLL_SECONDS, _WARNING_SECONDS = 0.02, 5

_by_group = WeakTable()
_closers: list[Any] = []


def _host_group(like: Any, store: Any, ranks: list[int], device: torch.device) -> Any:
    """Returns a group of these global ranks, with a backend of the same class as ``like``."""
    rank, timeout = ranks.index(dist.get_rank()), _timeout(like)
    kinds = dist.ProcessGroup.BackendType
    if is_nccl(like):
        options = dist.ProcessGroupNCCL.Options(is_high_priority_stream=True)
        options._timeout, options.global_ranks_in_group = timeout, ranks
        options.group_name = f"hocket_host_{len(_closers)}"
        kind, backend = kinds.NCCL, dist.ProcessGroupNCCL(store, rank, len(ranks), options)
    else:
        kind, backend = kinds.GLOO, dist.ProcessGroupGloo(store, rank, len(ranks), timeout)
    group = dist.ProcessGroup(store, rank, len(ranks))
    group._set_default_backend(kind)
    group._register_backend(torch.device(device.type), kind, backend)
    return group


def _timeout(backend: Any) -> Any:
    return backend.options._timeout


class _Hosts:
    """Stands in for hocket's backend where a host has several of the group's ranks."""

    def __init__(self, whole: Any, hosts: list[list[int]], like: Any, device: torch.device) -> None:
        self._whole, self._handle, self._hosts = whole, whole._handle, hosts
        own = next(ranks for ranks in hosts if whole.rank() in ranks)
        index, shards = own.index(whole.rank()), min(map(len, hosts))
        self._intra = self._inter = None
        if len(own) > 1:
            store = dist.PrefixStore(f"host{own[0]}", whole._store)
            self._intra = _host_group(like, store, [whole._global_ranks[r] for r in own], device)
        if index < shards:
            self._inter = whole._split(whole._store, [h[index] for h in hosts], whole.options)
            self._inter._handle.name_group("gradient shards", self._inter._global_ranks)
        self._sums = TwoLevel(self._intra, self._inter, shards, self._check)

    def _check(self) -> None:
        if status := self._handle.lib.hold.check_ranks(self._handle.at):
            raise self._handle.error(status)

    def _reduce_parts(self, parts: Sequence[Part], _out: Tensor, _in: Tensor, options: Any) -> Any:
        return self._sums.reduce_parts(parts, options, self._hosts)

    def shutdown(self) -> None:
        for group in filter(None, (self._intra, self._inter, self._whole)):
            group.shutdown()


def _await_ranks(o: Any) -> None:
    """A rank without the variable cannot say so, and waits for the others in its own backend."""
    keys = {f"uses_hocket/{rank}": rank for rank in o.global_ranks_in_group}
    o.store.set(f"uses_hocket/{dist.get_rank()}", "")
    begin, has_warned = time.monotonic(), False
    while not o.store.check(list(keys)):
        time.sleep(_POLL_SECONDS)
        is_late = (seconds := time.monotonic() - begin) > o.timeout.total_seconds()
        if is_late or (seconds > _WARNING_SECONDS and not has_warned):
            absent = [rank for key, rank in keys.items() if not o.store.check([key])]
            text = (
                f"rank {dist.get_rank()} has waited {seconds:.0f} s for ranks {absent} to compress "
                "gradients: check that all ranks have hocket, and the same HOCKET_GRADIENT_WIRE"
            )
            if absent and is_late:
                raise Mismatch(text)
            if has_warned := bool(absent):
                report(text)


def _create(group: Any, like: Any, device: torch.device) -> Any:
    store = dist.PrefixStore(
        "hocket_gradients", dist.distributed_c10d._get_process_group_store(group)
    )
    o = _connect.describe(store, group.rank(), group.size(), _timeout(like), "gradients")
    o.global_ranks_in_group = dist.get_process_group_ranks(group)
    _await_ranks(o)
    remedy = "" if dist.get_rank() else "Unsetting HOCKET_GRADIENT_WIRE"
    behavior = HOCKET._replace(cpu_only_setting=remedy)
    joined, is_native = _connect.connect(o, None, behavior)
    handle = joined[0]
    if not is_native:
        handle.destroy(0.0)
        return NEEDS_NATIVE
    from ..backend._native import NativeBackend

    handle.name_group(o.group_id, o.global_ranks_in_group)
    backend: Any = NativeBackend(o, joined, behavior)
    hosts: dict[int, list[int]] = {}
    for rank in range(group.size()):
        hosts.setdefault(handle.lib.hold.host_of(handle.at, rank), []).append(rank)
    if 1 < len(hosts) < group.size():
        backend = _Hosts(backend, list(hosts.values()), like, device)
    closer: Any = weakref.finalize(group, backend.shutdown)
    closer.atexit = False  # hocket ends its communicators after the program's exit handlers
    _closers.append(closer)
    return backend


def backend_beside(group: Any, device: torch.device) -> Any:
    """Returns an object with ``_handle`` and ``_reduce_parts``, or why there is none.

    The first call is a collective of the group.
    """
    if group not in _by_group:
        like = unwrapped(group._get_backend(device))
        if device.type == "cuda" and not is_cuda_build():
            return "hocket has no kernels for ROCm"
        if not (is_nccl(like) or isinstance(like, dist.ProcessGroupGloo)):
            return f"the backend for {device.type} is neither NCCL, Gloo nor hocket"
        _by_group.add(group, _create(group, like, device))
    return _by_group.get(group)


def for_waits_at_any_time(backend: Any, scatters: bool) -> Any:
    """Returns a backend whose reductions need no call of NCCL at their end.

    Under FSDP2 each rank decides alone when to wait, so such calls could differ in their order.
    """
    if isinstance(backend, _Hosts) and not (scatters and len(set(map(len, backend._hosts))) == 1):
        return backend._whole
    return backend


def close_all() -> None:
    """Call it when the default group has been destroyed."""
    _by_group.clear()
    while _closers:
        _closers.pop()()
