# SPDX-License-Identifier: Apache-2.0
"""The native backend: a c10d::Backend in C++ (extension/native/), with its rare calls in Python.

Import it only after the extension has been built.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor
from torch._C._distributed_c10d import AllgatherOptions, Backend

from ... import _errors, _uncaught
from ... import _handle as _handles
from .._compile import leave_alone
from .._errors import BY_STATUS, Invalid
from ..base import _flight_recorder
from ..base._behavior import Behavior
from ..extension import _build
from . import _connect, _lifetime, _process_group, _reconfigure, _shrink, _sparse
from ._background import BackgroundRequest
from ._group import Group, Joined, coalescing_block
from ._private_buckets import PrivateBuckets, is_private_bucket

extension: Any = _build.load_cached()


def exception(status: int, message: bytes) -> _errors.Error:
    """Returns the Python exception for a C++ one."""
    _handles.hold_daemon_thread()
    return BY_STATUS.get(status, _errors.Error)(message.decode(errors="replace"))


class _Options(Backend.Options):  # type: ignore[misc]
    """torch's options of a backend. dist.split_group copies them, which the base class refuses."""

    def __deepcopy__(self, memo: dict[int, Any]) -> _Options:
        clone = _Options(self.backend, self._timeout)
        clone.group_name = self.group_name
        return clone


class NativeBackend(Group, extension.Backend):  # type: ignore[misc]
    """The backend for CPU and CUDA tensors inside one of torch's own process groups."""

    is_native = True
    _is_standalone = _is_dropped = False
    _note_exception = staticmethod(_uncaught.note_current)

    def __init__(self, o: Any, joined: Joined, behavior: Behavior) -> None:
        handle = joined[0]
        extension.Backend.__init__(self, handle.at, handle.rank, handle.ranks, behavior, o.timeout)
        self._settle(o, joined, behavior)
        self._local = threading.local()
        self._membership = _reconfigure.Membership(self._rank, is_native=True)
        _lifetime.retain(self)

    def _attach(self, joined: Joined) -> None:
        handle = joined[0]
        if hasattr(self, "_handle"):  # the constructor sets the first one
            self._set_communicator(handle.at, handle.rank, handle.ranks)
        super()._attach(joined)
        self._global_ranks = self._members or list(range(handle.ranks))
        handle.backend = self._communicator
        self._private_buckets = PrivateBuckets(self.memory)
        _flight_recorder.add_group(self)

    def is_used_natively(self) -> bool:
        """Returns whether a process group, or an unfinished Work of the program's, needs it."""
        return bool(self._references > 1 or self._communicator.has_referenced_works())

    def release(self) -> None:
        """Such a group must release its store with its last reference, to free the port."""
        self._is_standalone = True
        _lifetime.retain_when_dropped(self)

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        if self._is_standalone and not is_finalizing():  # which may have cleared this module
            self._is_dropped = True
            self.release_store_if_dropped()
            _lifetime.retain_dropped(self)

    def release_store_if_dropped(self) -> None:
        if self._is_dropped and self._references == 1:
            self._store = None

    def shutdown(self) -> None:
        super().shutdown()
        # This object may live on. A TCPStore would keep its port, and hang a forked child.
        self._store = None

    # ---- Memory and compression

    def watch_buckets(self) -> None:
        super().watch_buckets()
        self._watch_buckets()

    def _watch_bucket(self, tensor: Tensor) -> None:
        if not tensor.is_cpu or tensor.layout is not torch.strided:
            return
        if self._buckets is not None:
            self._buckets.see(tensor)
        elif self._size > 1 and is_private_bucket():
            self._private_buckets.see(tensor)

    # ---- Sparse tensors

    def all_gather_single(self, output: Tensor, tensor: Tensor, opts: Any = None) -> Any:
        return self._allgather_base(output, tensor, opts or AllgatherOptions())

    def _allreduce_sparse(self, tensors: list[Tensor], options: Any) -> Any:
        # Its all_gather must really complete, also while this thread is coalescing.
        works, self._local.works = getattr(self._local, "works", None), None
        try:
            finish, inputs = _sparse.start(self, tensors, options)
        finally:
            self._local.works = works
        if works is not None or not options.asyncOp:
            finish()
            return self._join([], tensors)
        work = self._defer(tensors, inputs)

        def resolve(error: BaseException | None) -> None:
            status = 0 if error is None else getattr(error, "status", Invalid.status)
            work._resolve(status, str(error))

        BackgroundRequest(self._handle, finish, resolve)
        return work

    # ---- Groups from this one

    @property
    def options(self) -> _Options:
        options = _Options(self.name(), self._timeout)
        options.group_name = super().options.group_name
        return options

    def _split(self, store: Any, ranks: list[int], options: Any) -> NativeBackend | None:
        if not all(0 <= rank < self._size for rank in ranks):
            raise Invalid(
                f"rank {self._rank}: split_group: ranks {ranks}: use 0 to {self._size - 1}"
            )
        if self._rank not in ranks:
            return None
        own = ranks.index(self._rank)
        o = _connect.describe(store, own, len(ranks), options._timeout, options.group_name)
        o.global_ranks_in_group = [self._global_ranks[rank] for rank in ranks]
        return self._child(o, _connect.derive(self, ranks, o.timeout, self._behavior))

    def _merge(self, store: Any, options: Any, rank: int, size: int) -> NativeBackend:
        o = _connect.describe(store, rank, size, options._timeout, options.group_name)
        joined, is_native = _connect.connect(o, None, self._behavior)
        if not is_native:
            joined[0].destroy(0.0)
            raise Invalid(f"rank {rank}: merge_remote_group: all ranks need the native backend")
        return self._child(o, joined)

    def shrink(
        self, ranks_to_exclude: Sequence[int], shrink_flags: int = 0, opts_override: Any = None
    ) -> NativeBackend:
        return _shrink.shrink(self, NativeBackend, ranks_to_exclude, shrink_flags, opts_override)

    def _child(self, o: Any, joined: Joined) -> NativeBackend:
        child = NativeBackend(o, joined, self._behavior)
        child._lifetime.release()
        return child

    # ---- New members

    def _get_reconfigure_handle(self) -> str:
        return self._membership.handle

    def _reconfigure(self, options: Any) -> None:
        self._membership.reconfigure(self, options)

    # ---- Coalescing. Operations start at once, but their Works do not wait.

    def _is_coalescing(self) -> bool:
        """After an exception, torch's ``with`` block ends without calling end_coalescing."""
        if getattr(self._local, "works", None) is None:
            return False
        if self._local.block is not None and self._local.block.gi_frame is None:
            self._stop_coalescing()
            return False
        return True

    def _stop_coalescing(self) -> None:
        self._local.works = self._local.block = None
        self._count_coalescing(-1)

    def _coalesce(self, work: Any) -> None:
        self._local.works.append(work)

    def start_coalescing(self, device: Any = None) -> None:
        if not self._is_coalescing():
            self._count_coalescing(1)
        self._local.works, self._local.block = [], coalescing_block()

    def end_coalescing(self, device: Any = None) -> Any:
        if not self._is_coalescing():
            raise Invalid(f"rank {self._rank}: end_coalescing without start_coalescing")
        works = self._local.works
        self._stop_coalescing()
        return self._join(works, [tensor for work in works for tensor in work.result()])


def _stop_threads() -> None:
    extension.stop_future_threads(_handles.EXIT_SECONDS)


leave_alone(__name__)
_handles.exit_hooks.append(_stop_threads)
_flight_recorder.install(extension)
_process_group.install()
