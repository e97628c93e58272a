# SPDX-License-Identifier: Apache-2.0
"""A communication hook for DistributedDataParallel that sums within hosts first, on groups that the
program passes. _two_level.py has the phases.
"""

# Without `from __future__ import annotations`: DDP compares the types of a hook with its own.

import json
import socket
from datetime import timedelta
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor

from ..._values import getenv
from .._errors import Invalid, Unsupported
from ..backend._group import Options, backend_of
from ._last_bucket import PendingBuckets
from ._saved_group import resolve_group, save_group
from ._two_level import TwoLevel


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
        self._sums: TwoLevel | None = None
        self._pending = PendingBuckets()

    def _average(self, buffer: Tensor) -> Any:
        self.intra_group = intra = resolve_group(self.intra_group, "HierarchicalState")
        self.inter_group = inter = resolve_group(self.inter_group, "HierarchicalState")
        across: Any = backend_of(inter) if inter.size() > 1 else None
        self._sums = self._sums or TwoLevel(intra, across and across._duplicate(), intra.size())
        return self._sums.average(buffer, intra.size() * inter.size())


def hierarchical_hook(
    state: HierarchicalState, bucket: dist.GradBucket
) -> torch.futures.Future[torch.Tensor]:
    """For ``DistributedDataParallel.register_comm_hook``: see HierarchicalState."""
    if bucket.buffer().is_sparse:
        raise Unsupported(
            f"rank {dist.get_rank()}: hierarchical_hook: sparse gradients cannot be sharded: pass "
            "sparse=False to the embedding, or use DDP without this hook"
        )
    return state._pending.add(bucket, state._average(bucket.buffer()))
