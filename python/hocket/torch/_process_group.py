# SPDX-License-Identifier: Apache-2.0
"""Lets torch's ProcessGroup answer for a native backend inside it.

torch derives a group's name from a fixed list of types, in which hocket is "custom", and programs
compare that name. Release 0.2 also offered some methods of the backend on the group itself. Groups
of other backends behave as before.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

from ._group import Group, backend_of

# torch's method -> the backend's, used where the group's type is "custom"
_OVERRIDDEN = {
    "name": "name",
    "_get_backend_name": "name",
    "_get_sequence_number_for_group": "_get_sequence_number_for_group",
    "_set_sequence_number_for_group": "_set_sequence_number_for_group",
}
_ADDED = (
    "allocate_tensor",
    "end_coalescing",
    "get_backend",
    "memory",
    "start_coalescing",
    "supports_coalescing",
    "supports_splitting",
    "supports_tensor_alloc",
    "watch_buckets",
    "_set_default_timeout",
)
_type_name = dist.ProcessGroup._get_backend_name


def _overridden(original: Callable[[Any], Any], name: str) -> Callable[[Any], Any]:
    def method(group: Any) -> Any:
        backend = backend_of(group) if _type_name(group) == "custom" else None
        return original(group) if backend is None else getattr(backend, name)()

    return method


class _Added:
    """An attribute that only groups with a hocket backend have."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, group: Any, owner: type | None = None) -> Any:
        if group is None:
            return self
        backend = backend_of(group)
        if backend is None or backend is group:
            raise AttributeError(f"{type(group).__name__!r} object has no attribute {self._name!r}")
        return getattr(backend, self._name)


def _name_in_ddp_logging_data() -> None:
    original = DistributedDataParallel._get_ddp_logging_data

    def _get_ddp_logging_data(model: Any) -> Any:
        data = original(model)
        if data.get("backend_name") == "custom":
            data["backend_name"] = model.process_group._get_backend_name()
        return data

    DistributedDataParallel._get_ddp_logging_data = _get_ddp_logging_data


def _hide_from_new_group() -> None:
    """With ``device_id=``, new_group takes any backend that can split for NCCL. It calls NCCL's
    methods on it, and gives it to a new NCCL group as the parent.
    """
    c10d = dist.distributed_c10d
    original = getattr(c10d, "_get_split_source", None)
    if original is None:
        return

    def _get_split_source(group: Any) -> Any:
        source = original(group)
        return None if isinstance(source, Group) else source

    c10d._get_split_source = _get_split_source


def install() -> None:
    """Call it once, with the first native backend."""
    for name, own in _OVERRIDDEN.items():
        if original := getattr(dist.ProcessGroup, name, None):
            setattr(dist.ProcessGroup, name, _overridden(original, own))
    for name in _ADDED:
        if not hasattr(dist.ProcessGroup, name):
            setattr(dist.ProcessGroup, name, _Added(name))
    _name_in_ddp_logging_data()
    _hide_from_new_group()
