# SPDX-License-Identifier: Apache-2.0
"""What the native and the Python backend share, and the two shapes of the Python one.

A backend in Python is a ProcessGroup, which then is the group, whatever other devices were named
beside; from torch 2.14 on it can be a Backend inside torch's own group instead. There C++ stands
between the program and its Work, and knows neither is_completed nor source_rank of it. So it is a
Backend only in a group that has other devices too.
"""

from __future__ import annotations

import ctypes
import os
import weakref
from collections import Counter
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist
from torch._C import _distributed_c10d as _c10d

from .. import _library
from .._handle import Handle, exit_hooks
from .._memory import Memory
from . import _memory, _work
from ._collectives import Collectives
from ._errors import Invalid
from ._tensors import NUMBERS, OPS, SUM, check

CLOSE_SECONDS = 0.5  # how long shutdown() waits for unfinished operations before it aborts them
SEND_SECONDS = 10.0  # the same for messages to others, who may be late but count on them
EXIT_SECONDS = 2.0  # the same at the end of the interpreter
Joined = tuple[Handle, str]  # a communicator, and a name of its rendezvous that no other has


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


class Group:
    """Life and properties, common to all backends."""

    is_native = False
    _timeout: timedelta
    _pg_options: Any = None

    def _settle(self, o: Any, joined: Joined, called: str) -> None:
        """``called``: the backend's name as Python hears it."""
        self._handle, self._rendezvous_name = joined
        self._rank, self._size = self._handle.rank, self._handle.ranks
        self._called = called
        self._pid = os.getpid()
        self._key, self._store = str(o.group_id), o.store
        self._buckets: Any = None
        self.memory = Memory(self._handle)
        _groups.add(self)

    def name(self) -> str:
        return self._called

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        """It passes for one of gloo's class: torch 2.13 asks before it sets a timeout."""
        return getattr(dist, "ProcessGroupGloo", type(self))

    def get_backend(self, device: Any) -> Group:
        return self

    def get_group_store(self) -> Any:
        return self._store

    def shutdown(self) -> None:
        """Waits for what is under way, at most CLOSE_SECONDS, for sends SEND_SECONDS, and frees.

        Data in flight has until the timeout. Idempotent; nothing in a child of fork.
        """
        if os.getpid() == self._pid:
            limit = self._timeout.total_seconds()
            self._handle.destroy(
                min(CLOSE_SECONDS, limit), min(SEND_SECONDS, limit), self.memory.close
            )

    def supports_tensor_alloc(self, device: Any) -> bool:
        return device is None or torch.device(device).type == "cpu"

    def allocate_tensor(self, size: int, *, dtype: torch.dtype, device: Any = None) -> torch.Tensor:
        """A tensor of ``size`` elements, uninitialized, in memory that ranks on this host see: see
        hocket.torch.empty. Raises Invalid for another device than the CPU.
        """
        if not self.supports_tensor_alloc(device):
            raise Invalid(f"allocate_tensor: device {device}: hocket's memory is the CPU's")
        return _memory.allocate(self.memory, size, dtype)

    def watch_buckets(self) -> None:
        """See hocket.torch.register_ddp_buckets."""
        self._buckets = _memory.Buckets(self.memory)

    def monitored_barrier(self, timeout: Any = None, wait_all_ranks: bool = False) -> None:
        """A barrier through the store, so that it can tell who is missing: see
        hocket.torch.monitored_barrier.
        """
        from ._monitored import barrier

        if not self._handle.at:
            raise self._handle.gone()
        limit = getattr(timeout, "timeout", timeout)  # torch may give options that have it
        if isinstance(limit, (int, float)):
            limit = timedelta(seconds=limit)
        limit = self._timeout if limit is None or limit.days < 0 else limit
        # The store may still have the keys of an earlier group of this name.
        place = f"{self._rendezvous_name}/{self._key}"
        _barriers[place] += 1
        name = f"{place}/{_barriers[place]}"
        barrier(self._store, self._rank, self._size, name, limit, wait_all_ranks)

    def __repr__(self) -> str:
        return f"<hocket group '{self._key}': rank {self._rank} of {self._size}>"


_groups: weakref.WeakSet[Group] = weakref.WeakSet()
_barriers: Counter[str] = Counter()  # monitored ones, by rendezvous and name of the group


def backend_of(group: Any) -> Group | None:
    """Returns hocket's backend of one of torch's process groups, if it has one."""
    backend = _backend_for(group, torch.device("cpu"))
    if backend is None:  # as in "cpu:gloo,cuda:hocket"
        others = (_backend_for(group, device) for device in group._device_types)
        backend = next((other for other in others if other is not None), None)
    return backend


def _backend_for(group: Any, device: torch.device) -> Group | None:
    try:
        backend = group._get_backend(device)
    except RuntimeError:  # it has none for this device
        return None
    backend = getattr(backend, "wrapped_pg", backend)  # under TORCH_DISTRIBUTED_DEBUG=DETAIL
    return backend if isinstance(backend, Group) else None


def _leave() -> None:
    for group in list(_groups):
        if group._pid == os.getpid():
            group._handle.destroy(EXIT_SECONDS)
    _work.stop()


exit_hooks.append(_leave)


class PythonGroup(Group, Collectives):
    """The Python backend, common to both shapes."""

    def _settle(self, o: Any, joined: Joined, called: str) -> None:
        super()._settle(o, joined, called)
        self._begin(self._handle)
        self._title, self._name, self._desc = called, self._key, "undefined"
        self.set_timeout(o.timeout)

    def getBackendName(self) -> str:
        """For C++, which takes a group that says gloo for one of gloo's class."""
        return "hocket"

    def rank(self) -> int:
        return self._rank

    def size(self) -> int:
        return self._size

    getRank, getSize = rank, size

    def set_timeout(self, timeout: timedelta) -> None:
        """The limit of each later operation that has none of its own."""
        self._timeout = timeout
        self._handle.set_timeout(timeout.total_seconds())

    _set_default_timeout = setTimeout = set_timeout

    def abort(self) -> None:
        """Ends what is under way, on all ranks, with Aborted. From any thread; never blocks."""
        if os.getpid() == self._pid:
            self._handle.abort()

    def all_reduce_encoded(
        self, parts: Sequence[tuple[torch.Tensor, str, torch.Tensor]], result: torch.Tensor
    ) -> Any:
        """Sums each (tensor, wire format, residual) in place, behind one Work."""
        calls, keep = [], []
        for t, wire, residual in parts:
            check(t, "all_reduce")
            options = _library.Options(ctypes.sizeof(_library.Options))
            options.wire = wire.encode()
            options.residual = residual.data_ptr() or None
            at = t.data_ptr()
            call = (self._all_reduce, at, at, t.numel(), NUMBERS[t.dtype], OPS[SUM])
            calls.append((*call, ctypes.addressof(options)))
            keep.append((t, residual, options))
        return self._together(None, calls, keep, [], [result], [result], "hk_all_reduce")

    def _set_sequence_number_for_group(self) -> None:
        self._count = 0

    def _get_sequence_number_for_group(self) -> int:
        return self._count

    def _wait_for_pending_works(self) -> None:
        self._handle.finish(self._timeout.total_seconds())

    def _enable_collectives_timing(self) -> None:
        return None


class ProcessGroup(PythonGroup, _c10d.ProcessGroup):
    """The shape of a group for the CPU alone, and of every group until torch 2.13."""

    bound_device_id = None
    supports_splitting = supports_time_estimate = supports_shrinking = supports_reconfigure = (
        supports_window
    ) = False
    supports_coalescing = True

    def __init__(self, o: Any, joined: Joined, called: str) -> None:
        _c10d.ProcessGroup.__init__(self, o.group_rank, o.group_size)
        self._settle(o, joined, called)

    def getGroupName(self) -> str:
        return self._name

    def setGroupName(self, name: str) -> None:
        self._name = name

    def getGroupDesc(self) -> str:
        return self._desc

    def setGroupDesc(self, desc: str) -> None:
        self._desc = desc

    _set_group_name, _set_group_desc = setGroupName, setGroupDesc

    @property
    def group_name(self) -> str:
        return self._name

    @property
    def group_desc(self) -> str:
        return self._desc

    @property
    def _device_types(self) -> list[torch.device]:
        return [torch.device("cpu")]

    def _get_backend(self, device: Any) -> ProcessGroup:
        return self

    def _get_backend_name(self) -> str:
        return self._called

    def _has_hooks(self) -> bool:
        return False


def _takes_backends() -> bool:
    """Can a Python class be a Backend?"""
    try:
        type("_Probe", (_c10d.Backend,), {})(0, 1)
    except Exception:  # no constructor
        return False
    return True


_Beside: Any = None
if _takes_backends():

    class Backend(PythonGroup, _c10d.Backend):
        """The shape in a group that has other devices too."""

        supports_splitting = supports_time_estimate = supports_shrinking = False
        supports_coalescing = True

        def __init__(self, o: Any, joined: Joined, called: str) -> None:
            _c10d.Backend.__init__(self, o.group_rank, o.group_size)
            self._settle(o, joined, called)

        @property
        def options(self) -> Any:
            return _c10d.Backend.Options("hocket", self._timeout)

    _Beside = Backend
