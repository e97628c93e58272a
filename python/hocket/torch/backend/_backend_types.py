# SPDX-License-Identifier: Apache-2.0
"""Chooses the type under which a process group holds hocket's backend.

A group keeps one backend per type, and gives it to each device that is registered with that type.
All plug-ins are CUSTOM. So beside another plug-in, hocket takes UNDEFINED, which nothing else uses.
It is never GLOO, since DDP would cast it to Gloo's class.
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Iterable
from typing import Any

import torch.distributed as dist

from .. import _patches
from ._group import Group, backend_of, unwrapped
from ._lifetime import sweep_after
from ._registry import is_own

Type: Any = dist.ProcessGroup.BackendType
_type_name = dist.ProcessGroup._get_backend_name
_next = threading.local()


def other_plugins(names: Iterable[str]) -> list[str]:
    """Returns the backends of these names that would share a type with hocket."""
    types = dist.Backend.backend_type_map
    return sorted(n for n in names if types.get(n, Type.CUSTOM) == Type.CUSTOM and not is_own(n))


def assign(group: Any, names: set[str]) -> None:
    """Call it with torch's new group and its backends' names, just before torch adds hocket's."""
    kind = Type.UNDEFINED if other_plugins(names) else Type.CUSTOM
    if kind != Type.CUSTOM:
        install()
        _next.registration = id(group), kind
    if hasattr(group, "_set_default_backend") and not names & {"nccl", "xccl"}:
        group._set_default_backend(kind)  # torch has chosen it by name


def _is_hocket(backend: Any) -> bool:
    return isinstance(unwrapped(backend), Group)


def _replacement(original: Callable[..., None], name: str) -> Callable[..., None]:
    def _set_default_backend(group: Any, backend_type: Any) -> None:
        is_hocket = backend_type == Type.GLOO and backend_of(group) is not None
        original(group, Type.CUSTOM if is_hocket else backend_type)

    def _register_backend(group: Any, device: Any, backend_type: Any, backend: Any = None) -> None:
        target, assigned = vars(_next).pop("registration", (0, None))
        is_hocket = _is_hocket(backend)
        replaces_gloo = is_hocket and backend_type == Type.GLOO
        kind = assigned if target == id(group) else Type.CUSTOM if replaces_gloo else backend_type
        original(group, device, kind, backend)
        # A program that assembles a group itself does not announce its other backends.
        if backend is not None and _is_hocket(group._get_backend(device)) != is_hocket:
            original(group, device, Type.UNDEFINED, backend)
        if isinstance(backend, Group) and backend.is_native:
            sweep_after(group)
        if replaces_gloo and _type_name(group) == "gloo":
            group._set_default_backend(Type.CUSTOM)

    return _register_backend if name == "_register_backend" else _set_default_backend


@functools.cache
def install() -> None:
    _patches.apply("backend_type", _replacement)
