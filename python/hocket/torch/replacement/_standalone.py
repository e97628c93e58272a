# SPDX-License-Identifier: Apache-2.0
"""Creates groups from a store, a rank and a size, outside of torch's table of groups.

A ProcessGroupGloo with its own devices stays on Gloo. PyTorch hides the settings of those devices,
so hocket cannot apply them.
"""

from __future__ import annotations

import functools
import logging
import sys
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import torch.distributed as dist

from .. import _create, _patches
from .._errors import Invalid
from ..backend import _backend_types, _connect, _gpu
from ..backend._group import Options, process_group_of
from ..backend._registry import is_cuda_build
from ..base._behavior import GLOO, HOCKET, Behavior
from ..optimization import _switch
from ..training import _beside

DEFAULT_TIMEOUT = timedelta(minutes=30)  # as Gloo's
# They construct Gloo where it is meant to stay: inside original(), for GPUs, and for DETAIL.
_REAL_GLOO_CALLERS = ("torch.distributed.distributed_c10d", _create.__name__, _beside.__name__)


def _new_backend(description: Any, options: Options | None, behavior: Behavior) -> Any:
    """Returns None in Gloo's place if the ranks have no native backend."""
    joined, is_native = _create.connect_recorded(description, options, behavior)
    if behavior.falls_back_to_gloo and not is_native:
        joined[0].destroy(0.0)
        return None
    description.group_id = joined[1]
    backend = _create.new_backend(description, joined, is_native, behavior, others={})
    backend._pg_options = options
    backend.release()
    return backend


def create_group(
    store: dist.Store,
    rank: int,
    size: int,
    *,
    timeout: timedelta = DEFAULT_TIMEOUT,
    options: Options | None = None,
) -> dist.ProcessGroup:
    """Returns a process group of ``size`` processes that pass the same store. It waits for them.

    It needs no default group. It lasts until ``shutdown()``, or until nothing refers to it.
    """
    if not 0 <= rank < size:
        raise Invalid(f"rank {rank}: create_group: size is {size}: use a rank from 0 to size - 1")
    if not isinstance(timeout, timedelta):
        raise Invalid(f"rank {rank}: create_group: timeout is {timeout!r}: pass a timedelta")
    if not isinstance(store, dist.Store):
        raise Invalid(f"rank {rank}: create_group: store is {store!r}: pass a torch Store")
    backend = _new_backend(_connect.describe(store, rank, size, timeout), options, HOCKET)
    if not dist.is_initialized():
        _switch.start(backend, rank)
    return process_group_of(backend, store)


@functools.cache
def _warn_once(reason: str) -> None:
    logging.getLogger("hocket").warning(
        "hocket: this program constructs ProcessGroupGloo itself, and that group stays on Gloo, "
        "because %s. hocket.torch.create_group is the alternative",
        reason,
    )


def _in_place_of_gloo(
    store: Any, rank: int, size: int, timeout: Any = DEFAULT_TIMEOUT, options: Any = None
) -> Any:
    """Takes the arguments of both of Gloo's constructors. Returns None if Gloo has to stay."""
    if options is not None or hasattr(timeout, "_devices"):
        return _warn_once("hocket cannot read the network devices in its options")
    if not isinstance(timeout, timedelta):
        timeout = timedelta(seconds=timeout)
    backend = _new_backend(_connect.describe(store, rank, size, timeout), None, GLOO)
    return backend or _warn_once("hocket's native backend is not in use")


def _why_gloo_keeps_gpus(is_cpu_only: bool) -> str | None:
    if is_cpu_only:
        return "HOCKET_REPLACE=gloo:cpu"
    return None if is_cuda_build() else "hocket on ROCm"


def replace_gloo_constructor(
    is_wanted: Callable[[], bool], is_cpu_only: Callable[[], bool]
) -> None:
    """Makes ProcessGroupGloo(...) return hocket's backend whenever ``is_wanted()``."""

    def replacement(original: Callable[..., Any], _name: str) -> Any:
        def new(cls: type, *args: Any, **kwargs: Any) -> Any:
            frame = sys._getframe().f_back
            caller = frame.f_globals.get("__name__") if frame else None
            if caller in _REAL_GLOO_CALLERS or not is_wanted():
                return original(cls)
            if cls is not dist.ProcessGroupGloo:
                _warn_once(f"{cls.__name__} is a subclass of it")
                return original(cls)
            if _gpu.is_gpu_build() and (cause := _why_gloo_keeps_gpus(is_cpu_only())):
                _warn_once(f"it may get CUDA tensors, which {cause} leaves to Gloo")
                return original(cls)
            # Python calls __init__ only on an object of the class itself.
            return _in_place_of_gloo(*args, **kwargs) or original(cls)

        return staticmethod(new)

    if dist.is_gloo_available():
        _patches.apply("gloo_constructor", replacement)
        # group._register_backend(..., ProcessGroupGloo(...)) looks up the method first.
        _backend_types.install()
