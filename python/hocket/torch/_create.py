# SPDX-License-Identifier: Apache-2.0
"""Creates the backend of a new process group."""

from __future__ import annotations

from typing import Any

import torch.distributed as dist

from .._errors import BootFailed
from . import _patches
from ._errors import Unsupported
from .backend import _backend_types, _gpu, _lifetime, _reconfigure
from .backend._connect import Connected, _parent, connect
from .backend._group import Group, Joined
from .backend._registry import is_own
from .backend.fallback import _guards, _python_group
from .base import _startup
from .base._behavior import HOCKET, Behavior
from .diagnosis import _step_trace
from .optimization._switch import optimize_by_variable
from .recovery import _distributed_sampler
from .recovery._default_group import must_join
from .recovery._respawned import SetUpGroup
from .training._gradient_wire import compress_by_variable


def is_idle_nccl(backend: str) -> bool:
    """Returns whether this is NCCL on a machine without a GPU, where torch cannot create it."""
    return backend == "nccl" and not _gpu.has_gpu()


def connect_recorded(o: Any, pg_options: Any, behavior: Behavior) -> tuple[Joined, bool]:
    """Connects a group other than the default one."""
    members = list(o.global_ranks_in_group)
    is_derived = pg_options is None and _parent(members) is not None
    if is_derived or isinstance(pg_options, Connected):
        return connect(o, pg_options, behavior)  # its calls are recorded like any others
    try:
        with _startup.creating(o):
            return connect(o, pg_options, behavior)
    except BootFailed as error:
        if members != list(range(len(members))):
            error.args = (f"{error} (these are ranks of the group of global ranks {members})",)
        raise


def create(o: Any, pg_options: Any = None, behavior: Behavior = HOCKET) -> Any:
    """What torch calls on the members of a new group.

    Raises BootFailed, naming who is missing; Invalid; Unsupported.
    """
    found = _patches.locals_of("new_group")
    devices = found["backend_config"].get_device_backend_map() if found else {}
    if is_idle_nccl(devices.get("cuda", "")):
        devices["cuda"] = devices["cpu"]  # so "cpu:hocket,cuda:nccl" runs on any machine
    backends = set(devices.values())
    if found and must_join():
        _install_hooks()
        group = SetUpGroup(o, pg_options, behavior)
        group._pg_options = pg_options
        return group
    # torch cannot reconfigure a group of several backends.
    if getattr(o, "enable_reconfigure", False) and len(backends) <= 1:
        _startup.end()
        joined, is_native = _reconfigure.unconnected(o, pg_options, behavior)
    else:
        with _lifetime.starting_anew(), _startup.ending():
            if dist.is_initialized():
                joined, is_native = connect_recorded(o, pg_options, behavior)
            else:
                _startup.begin_with_store(o.store, o.group_rank, o.group_size)
                joined, is_native = connect(o, pg_options, behavior)
    name = found.get("group_desc") or "undefined"
    joined[0].name_group(str(o.group_id) if name == "undefined" else name, o.global_ranks_in_group)
    others = {device: name for device, name in devices.items() if not is_own(name)}
    backend = new_backend(o, joined, is_native, behavior, others)
    if "pg" in found and not isinstance(backend, _python_group.ProcessGroup):
        _backend_types.assign(found["pg"], backends)
    if isinstance(backend, Group):
        backend._pg_options = pg_options
    if is_native and "pg" in found:
        _lifetime.retain_during(backend, found["pg"])
    return backend


def _install_hooks() -> None:
    _step_trace.install()
    _distributed_sampler.watch_set_up()
    optimize_by_variable()  # the program may have set it after importing torch
    compress_by_variable()


def new_backend(
    o: Any, joined: Joined, is_native: bool, behavior: Behavior, others: dict[str, str]
) -> Any:
    """``others`` has the group's backends that are not hocket's, by device."""
    _install_hooks()
    if is_native:
        from .backend._native import NativeBackend

        return NativeBackend(o, joined, behavior)
    if others and _python_group._Beside is not None:
        return _python_group._Beside(o, joined, behavior)
    # In this torch the Python backend becomes the whole group, and gets every device's tensors.
    plugins = _backend_types.other_plugins(others.values())
    if behavior.falls_back_to_gloo and (plugins or any(map(_may_exist, others))):
        joined[0].destroy(0.0)
        return dist.ProcessGroupGloo(o.store, o.group_rank, o.group_size, o.timeout)
    if plugins or others.keys() - {"cuda"}:
        joined[0].destroy(0.0)
        raise Unsupported(
            f"rank {o.group_rank}: before PyTorch 2.14, hocket's Python backend cannot share a "
            f"group with {others}: give each its own group, or {_guards.USE_NATIVE}"
        )
    return _python_group.ProcessGroup(o, joined, behavior)


def _may_exist(device: str) -> bool:
    return device != "cuda" or _gpu.has_gpu()
