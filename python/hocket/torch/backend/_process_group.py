# SPDX-License-Identifier: Apache-2.0
"""Lets torch's ProcessGroup answer for a native backend inside it.

torch derives a group's name from a fixed list of types, in which hocket is "custom", and programs
compare that name. Groups of other backends behave as before.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch.distributed as dist

from .. import _patches
from . import _backend_types
from ._group import Group, backend_of

_OWN_TYPES = ("custom", "undefined")
_type_name = dist.ProcessGroup._get_backend_name


def _overridden(original: Callable[[Any], Any], name: str) -> Callable[[Any], Any]:
    def method(group: Any) -> Any:
        backend = backend_of(group) if _type_name(group) in _OWN_TYPES else None
        return original(group) if backend is None else getattr(backend, name)()

    return method


def _ddp_logging_data(original: Callable[[Any], Any], _name: str) -> Callable[[Any], Any]:
    def _get_ddp_logging_data(model: Any) -> Any:
        data = original(model)
        if data.get("backend_name") in _OWN_TYPES:
            data["backend_name"] = model.process_group._get_backend_name()
        return data

    return _get_ddp_logging_data


def _split_source(original: Callable[[Any], Any], _name: str) -> Callable[[Any], Any]:
    def _get_split_source(group: Any) -> Any:
        source = original(group)
        return None if isinstance(source, Group) else source

    return _get_split_source


def install() -> None:
    """Call it once, with the first native backend."""
    _patches.apply("group_name", lambda original, _: _overridden(original, "name"))
    _patches.apply("sequence_number", _overridden)
    _backend_types.install()
    _patches.apply("ddp_logging_data", _ddp_logging_data)
    _patches.apply("split_source", _split_source)
