# SPDX-License-Identifier: Apache-2.0
"""The two shapes of the Python backend.

A backend in Python is a ProcessGroup, which then is the group, whatever other devices were named
beside; from torch 2.14 on it can be a Backend inside torch's own group instead. There C++ stands
between the program and its Work, and is_completed and source_rank need a patch. So it is a
Backend only in a group that has other devices too.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any

import torch
from torch._C import _distributed_c10d as _c10d

from ...._handle import exit_hooks
from ... import _patches
from ...base._behavior import Behavior
from .. import _reconfigure, _shrink
from .._group import Group, Joined, Part
from . import _accesses, _work
from ._collectives import Collectives
from ._options import OptionsAddress
from ._tensors import check

exit_hooks.append(_work.stop)  # after the groups have been closed


class PythonGroup(Group, Collectives):
    """The Python backend, common to both shapes."""

    supports_shrinking = True

    def _settle(self, o: Any, joined: Joined, behavior: Behavior) -> None:
        self._timeout = o.timeout
        super()._settle(o, joined, behavior)
        self._title, self._name, self._desc = behavior.name, self._key, "undefined"

    def _attach(self, joined: Joined) -> None:
        super()._attach(joined)
        self._begin(self._handle)
        self.set_timeout(self._timeout)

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

    def shrink(
        self, ranks_to_exclude: Sequence[int], shrink_flags: int = 0, opts_override: Any = None
    ) -> ProcessGroup:
        return _shrink.shrink(self, ProcessGroup, ranks_to_exclude, shrink_flags, opts_override)

    def _reduce_parts(
        self, parts: Sequence[Part], result: torch.Tensor, whole: torch.Tensor, opts: Any
    ) -> Any:
        """See reduce_parts in extension/native/backend.hpp. All tensors are contiguous."""
        name = "hk_reduce_scatter" if whole.numel() > result.numel() else "hk_all_reduce"
        code, _, op = self._reduction(opts, result, name, result.numel())
        batch = []
        self._begin_call()
        for out, in_, wire, algorithm, residual, targets in parts:
            check(out, name.removeprefix("hk_"))
            _accesses.report([in_], is_write=False, is_staged=False)
            _accesses.report([out], is_write=True, is_staged=False)
            _accesses.report(targets, is_write=True, is_staged=True)
            options = OptionsAddress(
                wire=wire.encode(),
                algorithm=algorithm and algorithm.encode(),
                residual=None if residual is None else residual.data_ptr(),
            )
            call = getattr(self._hold, name), in_.data_ptr(), out.data_ptr(), out.numel(), code, op
            post = None
            if targets:
                pieces = out.split([t.numel() for t in targets])
                post = functools.partial(torch._foreach_copy_, targets, pieces)
            batch.append(((*call, options), (out, in_, residual, options), post))
        return self._together(opts, batch, [result], [whole], name)

    def _set_sequence_number_for_group(self) -> None:
        self._count = 0

    def _get_sequence_number_for_group(self) -> int:
        return self._count

    def _wait_for_pending_works(self) -> None:
        self._handle.finish(self._timeout.total_seconds())

    def _enable_collectives_timing(self) -> None:
        return None


@functools.cache
def _receive_shutdown() -> None:
    def replacement(original: Callable[[Any], None], _name: str) -> Callable[[Any], None]:
        return lambda group: group.shutdown() if isinstance(group, Group) else original(group)

    _patches.apply("shutdown", replacement)


class ProcessGroup(PythonGroup, _c10d.ProcessGroup):  # type: ignore[misc]
    """The shape of a group for the CPU alone, and of every group until torch 2.13."""

    bound_device_id = None
    supports_splitting = supports_time_estimate = supports_window = False
    supports_reconfigure = _reconfigure.IS_AVAILABLE
    supports_coalescing = True

    def __init__(self, o: Any, joined: Joined, behavior: Behavior) -> None:
        _c10d.ProcessGroup.__init__(self, o.group_rank, o.group_size)
        _receive_shutdown()
        self._settle(o, joined, behavior)
        self._membership = _reconfigure.Membership(self._rank, is_native=False)

    def get_reconfigure_handle(self) -> str:
        return self._membership.handle

    def reconfigure(self, opts: Any) -> Any:
        self._membership.reconfigure(self, opts)
        return _work.work(None, [])

    def getGroupName(self) -> str:
        return self._name

    def setGroupName(self, name: str) -> None:
        self._name = name

    def getGroupDesc(self) -> str:
        return self._desc

    def setGroupDesc(self, desc: str) -> None:
        self._desc = desc

    _set_group_name, _set_group_desc = setGroupName, setGroupDesc
    group_name, group_desc = property(getGroupName), property(getGroupDesc)
    _get_backend, _get_backend_name = Group.get_backend, Group.name

    @property
    def _device_types(self) -> list[torch.device]:
        return [torch.device("cpu")]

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

    class Backend(PythonGroup, _c10d.Backend):  # type: ignore[misc]
        """The shape in a group that has other devices too."""

        supports_splitting = supports_time_estimate = False

        def __init__(self, o: Any, joined: Joined, behavior: Behavior) -> None:
            _c10d.Backend.__init__(self, o.group_rank, o.group_size)
            _work.forward_through_wrappers()
            self._settle(o, joined, behavior)

        @property
        def supports_coalescing(self) -> bool:
            """Without it, batch_isend_irecv returns a Work for each message, as on Gloo."""
            return not self._behavior.independent_messages

        @property
        def options(self) -> Any:
            return _c10d.Backend.Options("hocket", self._timeout)

    _Beside = Backend
