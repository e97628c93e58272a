# SPDX-License-Identifier: Apache-2.0
"""The backend of ray.util.collective, for NumPy arrays and CPU tensors.

Ray passes each operand in a list with one entry per GPU, which is a single entry here.

Group names are scoped by the Ray namespace. A name is free again after destroy_collective_group, or
after its actors have died. Non-contiguous operands and lists are copied.
"""

from __future__ import annotations

import ctypes
import inspect
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any

import numpy
from ray.util.collective.collective_group.base_collective_group import BaseGroup

from .. import _arrays
from .._bootstrap import init
from .._errors import Invalid, Unsupported
from .._tables import Op
from ._store import connect

BACKEND = "HOCKET"
_OPS = {"SUM": Op.SUM, "PRODUCT": Op.PROD, "MIN": Op.MIN, "MAX": Op.MAX}
_options: dict[str, dict[str, Any]] = {}  # by group name


def set_group_options(group_name: str = "default", **options: Any) -> None:
    """Sets keyword arguments of hocket.init for this process's later groups of that name.

    Ray passes no options to a backend, not even ``gloo_timeout``. Raises Invalid for unknown ones.
    """
    known = [
        p.name for p in inspect.signature(init).parameters.values() if p.kind == p.KEYWORD_ONLY
    ]
    if unknown := sorted(options.keys() - known):
        raise Invalid(f"set_group_options: {unknown[0]} is no option: use {', '.join(known)}")
    _options[group_name] = options


def _op(options: Any) -> Op:
    return Op.SUM if options is None else _OPS[options.reduceOp.name]


def _timeout(options: Any) -> float | None:
    """Returns the seconds of ``timeout_ms``: a timedelta, negative if it is unset."""
    limit = getattr(options, "timeout_ms", None)
    return limit.total_seconds() if limit and limit.total_seconds() > 0 else None


@contextmanager
def _contiguous(array: Any, what: str, write: bool) -> Iterator[Any]:
    """Yields the array, or a contiguous copy, which with ``write`` is copied back afterwards."""
    if isinstance(array, numpy.ndarray):
        if write and not array.flags.writeable:  # as are arrays from Ray's object store
            raise Invalid(f"{what} is read-only: pass a copy, such as numpy.array(x)")
        dense = array if array.flags.c_contiguous else numpy.ascontiguousarray(array)
    elif getattr(array, "is_cpu", False):
        array = array.detach()
        dense = array.contiguous()
    else:
        raise Unsupported(f"{what} is not in host memory: pass a NumPy array or a CPU tensor")
    yield dense
    if write and dense is not array:
        array[...] = dense


class Group(BaseGroup):  # type: ignore[misc]
    """One rank of a collective group."""

    def __init__(self, world_size: int, rank: int, group_name: str) -> None:
        super().__init__(world_size, rank, group_name)
        self._comm = connect(rank, world_size, group_name, _options.get(group_name, {}))

    @classmethod
    def backend(cls) -> str:
        return BACKEND

    @classmethod
    def check_backend_availability(cls) -> bool:
        return True  # a library that cannot be loaded raises its own error, which says why

    def destroy_group(self) -> None:
        self._comm.destroy()

    def allreduce(self, tensors: list[Any], options: Any = None) -> None:
        with self._operand("allreduce", tensors, write=True) as array:
            self._comm.all_reduce(array, _op(options), out=array, timeout=_timeout(options))

    def barrier(self, options: Any = None) -> None:
        self._comm.barrier(timeout=_timeout(options))

    def reduce(self, tensors: list[Any], options: Any = None) -> None:
        root = getattr(options, "root_rank", 0)
        with self._operand("reduce", tensors, write=self.rank == root) as array:
            self._comm.reduce(array, root, _op(options), out=array, timeout=_timeout(options))

    def broadcast(self, tensors: list[Any], options: Any = None) -> None:
        root = getattr(options, "root_rank", 0)
        with self._operand("broadcast", tensors, write=self.rank != root) as array:
            self._comm.broadcast(array, root, timeout=_timeout(options))

    def allgather(self, lists: list[list[Any]], tensors: list[Any], options: Any = None) -> None:
        with self._operand("allgather", tensors, write=False) as array:
            with self._parts("allgather", lists[0], array, write=True) as parts:
                gathered = self._comm.all_gather(array, timeout=_timeout(options))
                address = _arrays.view(gathered, "allgather").address
                for rank, part in enumerate(parts):
                    ctypes.memmove(part.address, address + rank * part.bytes, part.bytes)

    def reducescatter(
        self, tensors: list[Any], lists: list[list[Any]], options: Any = None
    ) -> None:
        with self._operand("reducescatter", tensors, write=True) as array:
            with self._parts("reducescatter", lists[0], array, write=False) as parts:
                joined = _arrays.empty(array, (self.world_size, *array.shape))
                address = _arrays.view(joined, "reducescatter").address
                for rank, part in enumerate(parts):
                    ctypes.memmove(address + rank * part.bytes, part.address, part.bytes)
            self._comm.reduce_scatter(joined, _op(options), out=array, timeout=_timeout(options))

    def send(self, tensors: list[Any], options: Any) -> None:
        with self._operand("send", tensors, write=False) as array:
            self._comm.send(array, options.dst_rank, timeout=_timeout(options))

    def recv(self, tensors: list[Any], options: Any) -> None:
        with self._operand("recv", tensors, write=True) as array:
            self._comm.recv(array, options.src_rank, timeout=_timeout(options))

    def _operand(self, call: str, tensors: list[Any], write: bool) -> AbstractContextManager[Any]:
        if len(tensors) != 1:
            raise Unsupported(
                f"rank {self.rank}: {call}_multigpu has {len(tensors)} tensors, but hocket takes "
                "one in host memory: use the NCCL backend"
            )
        return _contiguous(tensors[0], f"rank {self.rank}: {call}: tensor", write)

    @contextmanager
    def _parts(
        self, call: str, parts: list[Any], like: Any, write: bool
    ) -> Iterator[list[_arrays.View]]:
        """Yields the memory of a tensor list, whose entries must match ``like``."""
        if len(parts) != self.world_size:
            raise Invalid(
                f"rank {self.rank}: {call}: tensor_list has {len(parts)} entries: pass one for "
                f"each of the {self.world_size} ranks"
            )
        wanted = _arrays.view(like, f"rank {self.rank}: {call}: tensor")
        with ExitStack() as stack:
            views = []
            for index, part in enumerate(parts):
                what = f"rank {self.rank}: {call}: tensor_list[{index}]"
                view = _arrays.view(stack.enter_context(_contiguous(part, what, write)), what)
                if (view.shape, view.element) != (wanted.shape, wanted.element):
                    raise Invalid(
                        f"{what} has shape {view.shape} and type {part.dtype}: pass the shape and "
                        f"type of tensor, {wanted.shape} and {like.dtype}"
                    )
                views.append(view)
            yield views
