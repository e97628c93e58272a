# SPDX-License-Identifier: Apache-2.0
"""What the native and the Python backend share."""

from __future__ import annotations

import itertools
import os
import sys
import weakref
from collections.abc import Sequence
from datetime import timedelta
from types import GeneratorType, SimpleNamespace
from typing import Any, NamedTuple

import torch
import torch.distributed as dist

from ... import _uncaught
from ..._handle import Handle
from ..._library import GLOO_TREE
from ..._memory import Memory
from . import _callbacks, _monitored, _shared_storage
from .. import _patches
from ..base._behavior import Behavior, recovery_loops
from ..base._gloo_settings import connects_lazily
from .._errors import Invalid, PeerLeft, PeerLost
from ._lifetime import Lifetime, sweep_after
from ._registry import device_types

Joined = tuple[Handle, str]  # a communicator, and a name of its rendezvous that no other has
_DUPLICATE_TAG = 1  # the program's groups have 0, and may be created before it on some ranks only


class Options:
    """What ``pg_options`` may be: settings of hk_config in hocket.h. None: the default."""

    def __init__(
        self,
        *,
        transport: str | None = None,
        algorithm: str | None = None,
        determinism: str | None = None,
        wire: str | None = None,
        heartbeat_timeout: float | None = None,
    ) -> None:
        self.transport, self.algorithm, self.determinism = transport, algorithm, determinism
        self.wire, self.heartbeat_timeout = wire, heartbeat_timeout
        self._timeout: timedelta | None = None


class Part(NamedTuple):
    """One of the reductions that ``_reduce_parts`` starts behind one Work."""

    output: torch.Tensor
    input: torch.Tensor
    wire: str = "off"
    algorithm: str | None = None
    residual: torch.Tensor | None = None  # for error feedback, unless it is empty
    targets: Sequence[torch.Tensor] = ()  # get consecutive elements of the output at the end


class Group:
    """Life and properties, common to all backends."""

    is_native = False
    _timeout: timedelta
    _pg_options: Any = None
    _is_shut_down = False

    def _settle(self, o: Any, joined: Joined, behavior: Behavior) -> None:
        self._behavior = behavior
        self._key, self._store = str(o.group_id), o.store
        self._members = list(o.global_ranks_in_group)  # empty if they are 0 to size - 1
        self._attach(joined)
        _callbacks.install()

    def _attach(self, joined: Joined) -> None:
        """Sets all state that belongs to one communicator."""
        self._handle, self._rendezvous_name = joined
        self._rank, self._size = self._handle.rank, self._handle.ranks
        self._pid = os.getpid()
        self._buckets: Any = None
        self._own_duplicate: Any = None
        self.memory = Memory(self._handle)
        self._monitored_barriers = itertools.count()
        handle, behavior = self._handle, self._behavior
        if handle.at:
            lazy = behavior.reads_gloo_variables and connects_lazily()
            handle.lib.hold.hk_comm_set_flags(handle.at, behavior.flags | GLOO_TREE * lazy)
        self._update_scope()
        handle.leaves = behavior.peer_scope
        for loss in PeerLost, PeerLeft:
            handle.error_suffixes[loss.status] = behavior.lost_peer_suffix
        self._lifetime = Lifetime(self, handle, self.memory, behavior.outlives_shutdown)

    def _update_scope(self) -> None:
        self._handle.set_peer_scope(self._behavior.peer_scope and not recovery_loops)

    def _switch_to(self, joined: Joined) -> None:
        """Aborts and destroys the communicator, and continues on another."""
        old, watched = self._lifetime, self._buckets is not None
        self._handle.abort()
        old.close(deliver=False)
        if self._own_duplicate is not None:
            self._own_duplicate.abort()
            self._own_duplicate._lifetime.close(deliver=False)
        self._members = []
        self._attach(joined)
        if old.is_released:
            self._lifetime.release()
        if watched:
            self.watch_buckets()

    def _duplicate(self) -> Any:
        """Returns a backend of the same ranks, whose calls have their own order. Sends nothing."""
        if self._own_duplicate is None:
            name, old = f"{self._key}:gradients", self._handle
            handle = old.group(range(self._size), _DUPLICATE_TAG)
            handle.name_group(name, old.job_ranks)
            o = SimpleNamespace(store=None, timeout=self._timeout, group_id=name)
            o.group_rank, o.group_size = self._rank, self._size
            o.global_ranks_in_group = self._members
            self._own_duplicate = type(self)(o, (handle, self._rendezvous_name), self._behavior)
            release: Any = weakref.finalize(self, self._own_duplicate._lifetime.release)
            release.atexit = False
        self._own_duplicate._set_default_timeout(self._timeout)
        return self._own_duplicate

    def name(self) -> str:
        return self._behavior.name

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        """It passes for one of gloo's class: torch 2.13 asks before it sets a timeout."""
        return getattr(dist, "ProcessGroupGloo", type(self))

    @staticmethod
    def create_device(*args: Any, **kwargs: Any) -> Any:
        """Returns one of Gloo's devices, for the options of a group that stays on Gloo."""
        return dist.ProcessGroupGloo.create_device(*args, **kwargs)

    @staticmethod
    def create_default_device(*args: Any, **kwargs: Any) -> Any:
        return dist.ProcessGroupGloo.create_default_device(*args, **kwargs)

    def get_backend(self, device: Any) -> Group:
        return self

    def get_group_store(self) -> Any:
        return self._store

    def shutdown(self) -> None:
        """What destroy_process_group calls: see _lifetime.py."""
        self._is_shut_down = True
        if self._handle.at:
            _uncaught.note_current()
        self._lifetime.shutdown(self._timeout.total_seconds(), sys.exc_info()[1] is not None)
        if self._own_duplicate is not None:
            self._own_duplicate.shutdown()

    def release(self) -> None:
        """Call it on a group that torch's table does not keep."""
        self._lifetime.release()

    def supports_tensor_alloc(self, device: Any) -> bool:
        return device is None or torch.device(device).type == "cpu"

    def allocate_tensor(self, size: int, *, dtype: torch.dtype, device: Any = None) -> torch.Tensor:
        """A tensor of ``size`` elements, uninitialized, in memory that ranks on this host see: see
        hocket.torch.empty. Raises Invalid for another device than the CPU.
        """
        if not self.supports_tensor_alloc(device):
            raise Invalid(f"allocate_tensor: device {device}: hocket's memory is the CPU's")
        return _shared_storage.allocate(self.memory, size, dtype)

    def watch_buckets(self) -> None:
        """See hocket.torch.register_ddp_buckets."""
        self._buckets = _shared_storage.Buckets(self.memory)

    def monitored_barrier(self, timeout: Any = None, wait_all_ranks: bool = False) -> None:
        """See hocket.torch.monitored_barrier."""
        if not self._handle.at:
            raise self._handle.gone()
        limit = getattr(timeout, "timeout", timeout)  # torch may give options that have it
        if isinstance(limit, (int, float)):
            limit = timedelta(seconds=limit)
        limit = self._timeout if limit is None or limit.days < 0 else limit
        # Gloo's other ranks wait for rank 0 as long as for any message.
        for_root = max(limit, self._timeout) if self._behavior.waits_long_for_root else limit
        seconds = limit.total_seconds(), for_root.total_seconds()
        _uncaught.note_current()
        _monitored.barrier(self._handle, next(self._monitored_barriers), *seconds, wait_all_ranks)

    def __repr__(self) -> str:
        return f"<hocket group '{self._key}': rank {self._rank} of {self._size}>"


def process_group_of(backend: Group, store: Any) -> Any:
    """Returns a new process group of that backend alone. The Python backend is its own."""
    if not backend.is_native:
        return backend
    group = dist.ProcessGroup(store, backend._rank, backend._size)
    kind = dist.ProcessGroup.BackendType.CUSTOM
    group._set_default_backend(kind)
    for device in device_types():
        group._register_backend(torch.device(device), kind, backend)
    sweep_after(group)
    return group


def backend_of(group: Any) -> Group | None:
    """Returns hocket's backend of one of torch's process groups, if it has one."""
    backend = _backend_for(group, torch.device("cpu"))
    if backend is None:  # as in "cpu:gloo,cuda:hocket"
        others = (_backend_for(group, device) for device in group._device_types)
        backend = next((other for other in others if other is not None), None)
    return backend


def unwrapped(backend: Any) -> Any:
    return getattr(backend, "wrapped_pg", backend)  # under TORCH_DISTRIBUTED_DEBUG=DETAIL


def _backend_for(group: Any, device: torch.device) -> Group | None:
    try:
        backend = unwrapped(group._get_backend(device))
    except RuntimeError:  # it has none for this device
        return None
    return backend if isinstance(backend, Group) else None


def all_backends() -> list[Group]:
    backends = list(map(backend_of, dist.distributed_c10d._world.pg_names))
    backends += [backend._own_duplicate for backend in backends if backend is not None]
    return [backend for backend in backends if backend is not None]


def abort_all_groups() -> None:
    """Releases the ranks that wait for this one in a subgroup, which a failure may have spared."""
    for backend in all_backends():
        backend._handle.abort()


def coalescing_block() -> Any:
    """The generator that torch's _coalescing_manager is, if that has called start_coalescing."""
    generator = getattr(_patches.locals_of("coalescing", 3).get("self"), "gen", None)
    return generator if isinstance(generator, GeneratorType) else None
