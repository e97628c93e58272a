# SPDX-License-Identifier: Apache-2.0
"""Finds which partitions of a module communicate in a collective."""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from ._hlo import Message, UnsupportedModule


def _iota(spec: Message) -> Any:
    ids = np.arange(math.prod(spec.shape)).reshape(list(spec.shape))
    return ids.transpose(list(spec.order) or None)


def _mesh_groups(spec: Message) -> Any:
    """Splits each axis where a sub-axis begins or ends, and moves the chosen parts to the end."""
    sizes = [axis.size for axis in spec.mesh.axes]
    ids = np.array(list(spec.mesh.ids) or range(math.prod(sizes)))
    if spec.mesh.HasField("iota"):
        ids = _iota(spec.mesh.iota)
    chosen, cuts = [], [{1, size} for size in sizes]
    for axis in spec.axes:
        low, high = 1, sizes[axis.index]
        if axis.HasField("part"):
            low, high = axis.part.outer_size, axis.part.outer_size * axis.part.size
        cuts[axis.index] |= {low, high}
        if low != high:
            chosen.append((axis.index, low, high))
    parts = [(a, *ends) for a, at in enumerate(cuts) for ends in zip(sorted(at), sorted(at)[1:])]
    order = [parts.index(part) for part in [p for p in parts if p not in chosen] + chosen]
    ids = ids.reshape([high // low for _, low, high in parts]).transpose(order)
    return ids.reshape(-1, math.prod(high // low for _, low, high in chosen))


def _connected_components(op: Message, partitions: int) -> list[list[int]]:
    group_of = [[partition] for partition in range(partitions)]
    for pair in op.pairs:
        small, large = sorted((group_of[pair.source], group_of[pair.target]), key=len)
        for partition in small if small is not large else ():
            large.append(partition)
            group_of[partition] = large
    return [group for partition, group in enumerate(group_of) if group[0] == partition]


def groups_of(op: Message, partitions: int) -> list[list[int]]:
    """Returns groups that contain each partition once. The module must have a single replica."""
    if not op.channel:
        raise UnsupportedModule(f"{op.opcode} across replicas")
    everyone = [list(range(partitions))]
    if op.opcode == "collective-permute":
        groups = _connected_components(op, partitions)
    elif op.opcode != "all-to-all" and not op.global_ids:
        groups = everyone  # all partitions of the listed replicas
    elif op.HasField("mesh_groups"):
        groups = _mesh_groups(op.mesh_groups).tolist()
    elif op.HasField("iota_groups"):
        groups = _iota(op.iota_groups).reshape(op.iota_groups.count, -1).tolist()
    else:
        groups = [list(group.ids) for group in op.group_list.groups or op.groups] or everyone
    if [sorted(partition for group in groups for partition in group)] != everyone:
        raise UnsupportedModule(f"the groups of {op.opcode} do not contain each device once")
    return groups
