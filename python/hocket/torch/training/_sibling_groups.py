# SPDX-License-Identifier: Apache-2.0
"""Tells whether other process groups may reduce the same gradients, and would round them alike.

Under tensor parallelism, several data-parallel groups each reduce their own replica of a parameter.
The replicas stay equal only if all of these siblings get the same bits. Nothing here communicates,
because siblings may also run different programs, as pipeline stages do.

With siblings, each parameter is compressed by a call of its own, so uneven shards beside it do not
matter. At a high latency, these calls overlap only if the group has one rank per host. If the
siblings are placed differently, FSDP2 still compresses the parameters that tensor parallelism
shards. The default group must be hocket's, because it knows the hosts.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import torch.distributed as dist

from ..._weak import WeakTable
from ..backend._group import all_backends, backend_of

RANK_ORDER = "direct"  # an algorithm whose bits depend on neither placement nor offset
UNLIKE = "other groups may have replicas of them, and are placed differently on the hosts or sites"

_is_unlike = WeakTable()  # by communicator


def leaves_room_for_sibling(group: Any) -> bool:
    return bool(2 * group.size() <= dist.get_world_size())


def has_siblings(backend: Any) -> bool:
    if backend is None or not dist.is_initialized():
        return False
    return leaves_room_for_sibling(backend) and backend in all_backends()


def _shape(hosts: list[int], sites: list[int]) -> tuple[int, ...]:
    """Plans number hosts by their lowest rank, but sites in the job's order."""
    return (*map(hosts.index, hosts), *map(sorted(set(sites)).index, sites))


def _placements_differ(ranks: list[int], hosts: Sequence[int], sites: Sequence[int]) -> bool:
    """Siblings are taken to be shifted copies of ``ranks``, as in a device mesh."""
    if len(set(hosts)) in (1, len(hosts)) and not any(sites):
        return False
    free, lowest, siblings = set(range(len(hosts))), min(ranks), []
    while len(free) >= len(ranks):
        shift = min(free) - lowest
        siblings.append([rank + shift for rank in ranks])
        if not free.issuperset(siblings[-1]):
            return True
        free.difference_update(siblings[-1])
    shapes = {_shape([hosts[r] for r in group], [sites[r] for r in group]) for group in siblings}
    return ranks not in siblings or len(shapes) > 1


def are_placed_differently(backend: Any) -> bool:
    """Returns false if the default group is not hocket's, because the hosts are then unknown."""
    if (world := backend_of(dist.group.WORLD)) is None:
        return False
    if backend._handle not in _is_unlike and (handle := world._handle).at:
        hosts = [handle.lib.hold.host_of(handle.at, rank) for rank in range(handle.ranks)]
        sites = [handle.lib.hold.declared_site(handle.at, rank) for rank in range(handle.ranks)]
        ranks = backend._members or list(range(backend.size()))
        _is_unlike.add(backend._handle, _placements_differ(ranks, hosts, sites))
    return bool(_is_unlike.get(backend._handle))
