# SPDX-License-Identifier: Apache-2.0
"""A communication hook for DistributedDataParallel that averages gradients in three phases:
reduce-scatter within a host, all_reduce of the shards between hosts, all-gather within the host.

NCCL needs the same order of calls on all ranks, also across communicators, such as the one on which
DDP counts unused parameters. Callbacks of futures run in an order that depends on timing. So no
callback or thread issues a collective here: the hook starts the first two phases of each bucket,
which overlap with the backward pass, and the all-gathers of all buckets follow the last one.

On an accelerator, all work is ordered on one side stream. Waiting for a Work of NCCL then blocks
neither the CPU nor the stream of the backward pass.
"""

# Without `from __future__ import annotations`: DDP compares the types of a hook with its own.

import json
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor

from ..._values import getenv
from .._errors import Invalid, Unsupported
from ..backend._group import Options, backend_of
from ._last_bucket import after_last_bucket
from ._saved_group import resolve_group, save_group


def _gather(value: Any, group: Any) -> list[Any]:
    """Sends JSON, because all_gather_object would unpickle what the other ranks send."""
    group = dist.group.WORLD if group is None else group
    ranks, kinds = dist.get_world_size(group), [device.type for device in group._device_types]
    device = kinds[0] if kinds and "cpu" not in kinds else "cpu"

    def gather(numbers: list[int], dtype: torch.dtype) -> list[Any]:
        own = torch.tensor(numbers, dtype=dtype, device=device)
        parts = [torch.empty_like(own) for _ in range(ranks)]
        dist.all_gather(parts, own, group)
        return [part.tolist() for part in parts]

    text = json.dumps(value).encode()
    (size,) = max(gather([len(text)], torch.int64))
    return [json.loads(bytes(part)) for part in gather(list(text.ljust(size)), torch.uint8)]


def hierarchical_groups(
    backend: str = "nccl",
    *,
    options: "Options | None" = None,
    timeout: "timedelta | None" = None,
) -> tuple[Any, Any]:
    """Creates the two groups of a HierarchicalState, and returns this rank's. All ranks call it.

    Hosts are told apart by HOCKET_HOST_KEY, or else by name. ``backend``: of the groups within
    hosts. ``options``: of hocket's groups between hosts, such as ``Options(wire="int8")``.
    ``timeout``: of both groups.
    """
    host = getenv("HOCKET_HOST_KEY") or socket.gethostname()
    hosts: dict[str, list[int]] = {}
    for rank, name in enumerate(_gather(host, None)):
        hosts.setdefault(name, []).append(rank)
    if len({len(ranks) for ranks in hosts.values()}) > 1:
        sizes = {len(ranks): name for name, ranks in hosts.items()}
        found = ", ".join(f"{name!r} has {size}" for size, name in sizes.items())
        raise Invalid(
            f"rank {dist.get_rank()}: hierarchical_groups: hosts have unequal numbers of ranks "
            f"({found}): start the same number on each, or use DDP without this hook"
        )
    across = [list(ranks) for ranks in zip(*hosts.values())]
    intra, _ = dist.new_subgroups_by_enumeration(list(hosts.values()), timeout, backend)
    inter, _ = dist.new_subgroups_by_enumeration(across, timeout, "hocket", options)
    return intra, inter


class _Layout(NamedTuple):
    """One rank's groups, as global ranks in the group's order; empty if it is not a member."""

    intra: list[int]
    inter: list[int]
    inter_is_hocket: bool


def _members(group: Any) -> list[int]:
    if not isinstance(group, dist.ProcessGroup):
        return []
    return list(dist.get_process_group_ranks(group))


def _layout_error(layouts: dict[int, _Layout]) -> "str | None":
    """Returns why the groups of these ranks would not average over all of them, if so."""
    for rank, layout in layouts.items():
        for name, ranks in ("intra_group", layout.intra), ("inter_group", layout.inter):
            if rank not in ranks:
                return f"the {name} of rank {rank} is not a process group that contains it"
            if not layouts.keys() >= set(ranks):
                return f"the {name} of rank {rank} has ranks {ranks}, not all of the model's group"
        if not layout.inter_is_hocket:
            return f"the backend of the inter_group of rank {rank} is not hocket"
    sizes = {len(layout.intra) for layout in layouts.values()}
    if len(sizes) > 1:
        return f"hosts have unequal numbers of ranks: the intra_groups have sizes {sorted(sizes)}"
    owners: dict[int, list[int]] = {}  # the ranks that get each shard
    for rank, layout in sorted(layouts.items()):
        owners.setdefault(layout.intra.index(rank), []).append(rank)
    for rank, layout in layouts.items():
        if any(layouts[peer].intra != layout.intra for peer in layout.intra):
            return f"ranks {layout.intra} do not all pass the intra_group of rank {rank}"
        expected = owners[layout.intra.index(rank)]
        if sorted(layout.inter) != expected:
            return (
                f"the inter_group of rank {rank} has ranks {layout.inter} instead of {expected}, "
                "which have the same rank within their intra_groups"
            )
    return None


class _Reduction(NamedTuple):
    """A bucket that awaits its all-gather."""

    buffer: Tensor
    shard: Tensor
    work: Any  # the all_reduce of the shard; None on a single host
    future: Any


class HierarchicalState:
    """The state of ``hierarchical_hook``. Create one for each DistributedDataParallel:

        state = hocket.torch.HierarchicalState(*hocket.torch.hierarchical_groups("nccl"))
        model.register_comm_hook(state, hocket.torch.hierarchical_hook)

    ``intra_group``: the ranks of this host, on any backend. ``inter_group``: the ranks that have
    this rank's position in their intra_group, on hocket. ``group``: the model's process group,
    if it is not the default one. All its ranks call the constructor, and all raise Invalid if the
    groups of any rank are wrong.
    """

    def __init__(self, intra_group: Any, inter_group: Any, *, group: Any = None) -> None:
        inter = _members(inter_group)
        mine = _Layout(_members(intra_group), inter, bool(inter and backend_of(inter_group)))
        layouts = {r: _Layout(*fields) for r, fields in _gather((dist.get_rank(), mine), group)}
        if error := _layout_error(layouts):
            raise Invalid(
                f"rank {dist.get_rank()}: HierarchicalState: {error}; "
                "hocket.torch.hierarchical_groups() creates suitable groups"
            )
        self.__setstate__({"intra_group": intra_group, "inter_group": inter_group})

    def __getstate__(self) -> dict[str, Any]:
        return {name: save_group(getattr(self, name)) for name in ("intra_group", "inter_group")}

    def __setstate__(self, state: dict[str, Any]) -> None:
        self.intra_group, self.inter_group = state["intra_group"], state["inter_group"]
        self._pending: list[_Reduction] = []
        self._streams: dict[torch.device, Any] = {}

    @contextmanager
    def _side_stream(self, device: torch.device, *, after_current: bool) -> Iterator[None]:
        if device.type == "cpu":
            yield
            return
        if device not in self._streams:
            self._streams[device] = torch.Stream(device)
        stream = self._streams[device]
        if after_current:
            stream.wait_stream(torch.accelerator.current_stream(device))
        with stream:
            yield

    def _start(self, buffer: Tensor) -> Any:
        """Issues the reduce-scatter and the all_reduce. Returns the future of the average."""
        self.intra_group = resolve_group(self.intra_group, "HierarchicalState")
        self.inter_group = resolve_group(self.inter_group, "HierarchicalState")
        shards = dist.get_world_size(self.intra_group)
        hosts = dist.get_world_size(self.inter_group)
        with self._side_stream(buffer.device, after_current=True):
            shard = buffer.div_(shards * hosts)  # before the sum, which could overflow
            if shards > 1:
                padding = -len(buffer) % shards
                padded = torch.cat([buffer, buffer.new_zeros(padding)]) if padding else buffer
                shard = buffer.new_empty(len(padded) // shards)
                # PyTorch 2.13 has renamed this and the all-gather.
                scatter = getattr(dist, "reduce_scatter_single", None) or dist.reduce_scatter_tensor
                scatter(shard, padded, group=self.intra_group)
            work = None
            if hosts > 1:
                work = dist.all_reduce(shard, group=self.inter_group, async_op=True)
        # With a device, the future makes the stream of whoever waits for it wait for the result.
        future = torch.futures.Future(devices=[] if buffer.is_cpu else [buffer.device])
        self._pending.append(_Reduction(buffer, shard, work, future))
        return future

    def _finish(self) -> None:
        """Issues the all-gathers of all started buckets, in order, and completes their futures."""
        pending, self._pending = self._pending, []
        for buffer, shard, work, future in pending:
            with self._side_stream(buffer.device, after_current=False):
                if work is not None:
                    work.wait()
                if shard is not buffer:
                    count = len(shard) * dist.get_world_size(self.intra_group)
                    padded = buffer if count == len(buffer) else buffer.new_empty(count)
                    gather = getattr(dist, "all_gather_single", None) or dist.all_gather_into_tensor
                    gather(padded, shard, group=self.intra_group)
                    if padded is not buffer:
                        buffer.copy_(padded[: len(buffer)])
                future.set_result(buffer)


def hierarchical_hook(
    state: HierarchicalState, bucket: dist.GradBucket
) -> torch.futures.Future[torch.Tensor]:
    """For ``DistributedDataParallel.register_comm_hook``: see HierarchicalState."""
    if bucket.buffer().is_sparse:
        raise Unsupported(
            f"rank {dist.get_rank()}: hierarchical_hook: sparse gradients cannot be sharded: pass "
            "sparse=False to the embedding, or use DDP without this hook"
        )
    future = state._start(bucket.buffer())
    after_last_bucket(bucket, state._finish)
    return future
