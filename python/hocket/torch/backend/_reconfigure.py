# SPDX-License-Identifier: Apache-2.0
"""Backend.reconfigure of torch 2.14: gives a group new members, in place.

The members bootstrap a new communicator through the group's store, as Gloo's do.
"""

from __future__ import annotations

import os
from typing import Any

import torch.distributed as dist
from torch._C import _distributed_c10d as _c10d

from ... import _errors
from ..._handle import Handle, _handles
from .._errors import BY_STATUS, Invalid
from ..base._behavior import Behavior
from . import _connect
from ._group import Group, Joined

IS_AVAILABLE = hasattr(_c10d, "ReconfigureOptions")


class _Unconnected(Handle):
    """Stands for the communicator until the first reconfigure."""

    __slots__ = ()

    def __init__(self, rank: int, ranks: int) -> None:
        super().__init__(0, BY_STATUS)
        _handles.discard(self)
        self.open, self.rank, self.ranks = False, rank, ranks

    def gone(self) -> _errors.Error:
        return Invalid(
            f"rank {self.rank}: this group was created with enable_reconfigure=True: "
            "call reconfigure first"
        )

    def set_timeout(self, seconds: float) -> None:
        pass


def unconnected(o: Any, pg_options: Any, behavior: Behavior) -> tuple[Joined, bool]:
    """Like connect(), for enable_reconfigure=True. Each process chooses its backend alone."""
    alone = _connect.describe(dist.HashStore(), 0, 1, o.timeout)
    (handle, name), is_native = _connect.connect(alone, pg_options, behavior)
    handle.destroy(0.0)
    return (_Unconnected(o.group_rank, o.group_size), name), is_native


class Membership:
    """What a backend remembers from one reconfigure to the next."""

    def __init__(self, rank: int, is_native: bool) -> None:
        self._prefix = f"hocket:{'native' if is_native else 'python'}:"
        # A set of handles is sorted, which keeps the order of the initial ranks.
        self.handle = f"{self._prefix}{rank:010}:{os.urandom(8).hex()}"
        self._used_uuids: set[int] = set()

    def _ordered(self, handles: Any, what: str) -> list[str]:
        ordered: list[str] = handles if isinstance(handles, list) else sorted(handles)
        for handle in ordered:
            if not handle.startswith("hocket:"):
                raise Invalid(f"{what}: handles has {handle!r}: use get_reconfigure_handle()")
            if not handle.startswith(self._prefix):
                raise Invalid(
                    f"{what}: handles are of both the native and the Python backend: give all "
                    "ranks the same HOCKET_TORCH_BACKEND"
                )
        if len(set(ordered)) < len(ordered):
            raise Invalid(f"{what}: handles has duplicates: pass one handle per member")
        if self.handle not in ordered:
            raise Invalid(f"{what}: handles lacks this rank's own: call it only on the members")
        return ordered

    def reconfigure(self, backend: Group, options: Any) -> None:
        """Waits for the new members. If it raises, the group is as before."""
        what = f"rank {backend._rank}: reconfigure"
        if backend._is_shut_down:
            raise Invalid(f"{what}: the group has been destroyed: create a new one")
        handles = self._ordered(options.handles, what)
        if options.uuid in self._used_uuids:
            raise Invalid(f"{what}: uuid {options.uuid} was already used: pass a new one")
        if options.timeout is not None and options.timeout.total_seconds() <= 0:
            raise Invalid(f"{what}: timeout is {options.timeout}: pass a positive one, or None")
        self._used_uuids.add(options.uuid)
        # Ranks that disagree about the members must not form a group.
        prefix = f"reconfigure/{options.uuid}/{_connect.digest(handles)}"
        o = _connect.describe(
            dist.PrefixStore(prefix, backend._store),
            handles.index(self.handle),
            len(handles),
            options.timeout or backend._timeout,
        )
        joined = _connect.bootstrap(o, backend._pg_options, backend._behavior)
        backend._switch_to(joined)
