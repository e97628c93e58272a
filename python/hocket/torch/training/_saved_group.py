# SPDX-License-Identifier: Apache-2.0
"""References to process groups, which cannot be pickled or copied themselves."""

from __future__ import annotations

from typing import Any, NamedTuple

import torch.distributed as dist

from .._errors import Invalid


class SavedGroup(NamedTuple):
    """Identifies a group in any run that creates the same groups in the same order."""

    name: str
    ranks: list[int]


def save_group(group: Any) -> SavedGroup | None:
    """Returns what a pickle stores for ``group``. None is the default group."""
    if group is None or isinstance(group, SavedGroup):
        return group
    if group is dist.group.WORLD:
        return None
    name = dist.distributed_c10d._world.pg_names.get(group)
    if name is None:
        return SavedGroup("destroyed", [])
    return SavedGroup(name, dist.get_process_group_ranks(group))


def resolve_group(group: Any, owner: str) -> Any:
    """Returns the live group for a SavedGroup, or raises Invalid. Other values pass through."""
    if not isinstance(group, SavedGroup):
        return group
    for live, name in dist.distributed_c10d._world.pg_names.items():
        if name == group.name and dist.get_process_group_ranks(live) == group.ranks:
            return live
    raise Invalid(
        f"rank {dist.get_rank()}: {owner} was pickled with process group '{group.name}' of ranks "
        f"{group.ranks}, which does not exist: create a new {owner} with group=, and load the "
        "state_dict() of this one into it"
    )
