# SPDX-License-Identifier: Apache-2.0
"""Communicators for arrays: :class:`Comm`, and :class:`Work` for asynchronous operations.

All ranks make the same collective calls in the same order. Without ``async_op`` a call returns the
result when it is there; with it, a Work, and until that is finished the arrays belong to the
operation: do not write what is sent, do not touch what is received.
"""

from __future__ import annotations

import atexit
import ctypes
import weakref
from collections.abc import Callable, Sequence
from typing import Any

from . import _arrays, _errors, _recovery, _uncaught
from ._handle import EXIT_SECONDS, Handle, Request, note_exit
from ._library import Options
from ._tables import BOOLEAN_OPS, DTYPES, Op

_DESTROY_SECONDS = 30.0  # compared by identity: a caller's own 30.0 is a hard limit
ANY_SOURCE = -1


def _op(op: Op | str, v: _arrays.View, what: str) -> int:
    """The library's reduction for elements of that kind.

    Booleans: SUM, MAX and BOR are or; PROD, MIN and BAND are and.
    """
    try:
        number = Op[op.upper()] if isinstance(op, str) else Op(op)
    except (KeyError, ValueError):
        raise _errors.Invalid(
            f"{what}: op {op!r} is none of {', '.join(o.name.lower() for o in Op)}"
        ) from None
    if v.kind == "b":
        if number is Op.AVG:
            raise _errors.Unsupported(f"{what}: avg is not defined for booleans")
        return BOOLEAN_OPS[number]
    if v.kind == "c" and number not in (Op.SUM, Op.AVG):
        raise _errors.Unsupported(
            f"{what}: {number.name.lower()} is not defined for complex numbers"
        )
    return int(number)


class Work:
    """An operation under way. Dropping it does not stop it."""

    __slots__ = ("_request", "result", "_source")

    def __init__(self, request: Request, result: Any, source: ctypes.c_int | None = None) -> None:
        self._request, self.result, self._source = request, result, source

    def wait(self, timeout: float | None = None) -> Any:
        """The result, when it is there.

        Raises the operation's failure; WaitExpired after ``timeout`` seconds, which harms nothing.
        """
        self._request.wait(timeout)
        return self.result

    def test(self) -> bool:
        """Has it finished, well or not? Moves things on and never waits. wait() then tells how."""
        return self._request.poll()

    @property
    def source(self) -> int | None:
        """Of a finished receive: the rank whose message it was."""
        return None if self._source is None else self._source.value


_alive: weakref.WeakSet[Comm] = weakref.WeakSet()


@atexit.register
def _leave() -> None:
    note_exit()
    for comm in list(_alive):
        comm._handle.destroy(EXIT_SECONDS)


class Comm:
    """Ranks that communicate. Made by init(), split(), dup() or group().

    A context manager: leaving it destroys the communicator. May be used from several threads; the
    order of calls, the same on all ranks, is then the caller's affair.
    """

    def __init__(self, handle: Handle) -> None:
        self._handle = handle
        self.rank: int = handle.rank
        self.ranks: int = handle.ranks
        _alive.add(self)

    def __repr__(self) -> str:
        return (
            f"<hocket.Comm rank {self.rank} of "
            f"{self.ranks}{'' if self._handle.at else ', destroyed'}>"
        )

    def __enter__(self) -> Comm:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.destroy(0.0 if kind else _DESTROY_SECONDS)

    # ---- Collectives

    def all_reduce(
        self,
        array: Any,
        op: Op | str = Op.SUM,
        *,
        out: Any = None,
        async_op: bool = False,
        timeout: float | None = None,
        wire: str | None = None,
        residual: Any = None,
    ) -> Any:
        """The reduction over ranks of ``array``, on every rank, of its shape.

        ``out=array``: in place. ``wire``: how values travel between hosts, such as "int8"; None:
        as init() says. ``residual``: an array of f32 as long as ``array``, zeros at first. What
        rounding loses is kept there, and added by the next call that gets it.
        """
        v = _arrays.view(array, "all_reduce: array", out is array)
        out, o = self._out("all_reduce", out, array, v, v.shape, v.count)
        lost = None if residual is None else self._residual(residual, v)
        return self._go(
            "hk_all_reduce",
            (v.address, o.address, v.count, v.code, _op(op, v, "all_reduce")),
            (v, o, lost),
            out,
            async_op,
            timeout,
            wire=wire,
            residual=lost,
        )

    def all_gather(
        self, array: Any, *, out: Any = None, async_op: bool = False, timeout: float | None = None
    ) -> Any:
        """Every rank's ``array`` in rank order: shape (ranks, *array.shape)."""
        v = _arrays.view(array, "all_gather: array", out is array)
        out, o = self._out(
            "all_gather", out, array, v, (self.ranks, *v.shape), self.ranks * v.count
        )
        return self._go(
            "hk_all_gather", (v.address, o.address, v.count, v.code), (v, o), out, async_op, timeout
        )

    def reduce_scatter(
        self,
        array: Any,
        op: Op | str = Op.SUM,
        *,
        out: Any = None,
        async_op: bool = False,
        timeout: float | None = None,
        wire: str | None = None,
    ) -> Any:
        """This rank's part of the reduction over ranks of ``array``, which is split along its first
        axis: shape (n / ranks, ...). ``wire``: as in all_reduce.
        """
        v = _arrays.view(array, "reduce_scatter: array", out is array)
        shape = self._part("reduce_scatter", v)
        out, o = self._out("reduce_scatter", out, array, v, shape, v.count // self.ranks)
        call = (v.address, o.address, v.count // self.ranks, v.code, _op(op, v, "reduce_scatter"))
        return self._go("hk_reduce_scatter", call, (v, o), out, async_op, timeout, wire=wire)

    def broadcast(
        self, array: Any, root: int = 0, *, async_op: bool = False, timeout: float | None = None
    ) -> Any:
        """``array`` becomes the root's, in place, on every rank."""
        v = _arrays.view(array, "broadcast: array", self.rank != root)
        return self._go(
            "hk_broadcast",
            (v.address, v.address, v.count, v.code, root),
            (v,),
            array,
            async_op,
            timeout,
        )

    def reduce(
        self,
        array: Any,
        root: int = 0,
        op: Op | str = Op.SUM,
        *,
        out: Any = None,
        async_op: bool = False,
        timeout: float | None = None,
        wire: str | None = None,
    ) -> Any:
        """The reduction over ranks of ``array``, on the root; None elsewhere.

        ``out`` counts on the root only. ``wire``: as in all_reduce.
        """
        v = _arrays.view(array, "reduce: array", out is array and self.rank == root)
        o = None
        if self.rank == root:
            out, o = self._out("reduce", out, array, v, v.shape, v.count)
        call = (v.address, o.address if o else 0, v.count, v.code, _op(op, v, "reduce"), root)
        return self._go("hk_reduce", call, (v, o), out if o else None, async_op, timeout, wire=wire)

    def gather(
        self,
        array: Any,
        root: int = 0,
        *,
        out: Any = None,
        async_op: bool = False,
        timeout: float | None = None,
    ) -> Any:
        """Every rank's ``array``, on the root: shape (ranks, *array.shape); None elsewhere.

        ``out`` counts on the root only.
        """
        v = _arrays.view(array, "gather: array", out is array and self.rank == root)
        o = None
        if self.rank == root:
            out, o = self._out(
                "gather", out, array, v, (self.ranks, *v.shape), self.ranks * v.count
            )
        call = (v.address, o.address if o else 0, v.count, v.code, root)
        return self._go("hk_gather", call, (v, o), out if o else None, async_op, timeout)

    def scatter(
        self,
        array: Any = None,
        root: int = 0,
        *,
        out: Any = None,
        async_op: bool = False,
        timeout: float | None = None,
    ) -> Any:
        """This rank's part of the root's ``array``, split along its first axis.

        Elsewhere ``out`` is needed, and ``array`` is not read.
        """
        v = None
        if self.rank == root:
            v = _arrays.view(array, "scatter: array", out is array)
            out, o = self._out(
                "scatter", out, array, v, self._part("scatter", v), v.count // self.ranks
            )
        elif out is None:
            raise _errors.Invalid(
                f"rank {self.rank}: scatter: pass out= on ranks other than the root, to be filled"
            )
        else:
            o = _arrays.view(out, "scatter: out", True)
        return self._go(
            "hk_scatter",
            (v.address if v else 0, o.address, o.count, o.code, root),
            (v, o),
            out,
            async_op,
            timeout,
        )

    def all_to_all(
        self, array: Any, *, out: Any = None, async_op: bool = False, timeout: float | None = None
    ) -> Any:
        """Part q of ``array``, split along its first axis, goes to rank q; part q of the result is
        from rank q. Not in place.
        """
        v = _arrays.view(array, "all_to_all: array", out is array)
        self._part("all_to_all", v)
        out, o = self._out("all_to_all", out, array, v, v.shape, v.count)
        return self._go(
            "hk_all_to_all",
            (v.address, o.address, v.count // self.ranks, v.code),
            (v, o),
            out,
            async_op,
            timeout,
        )

    def scan(
        self,
        array: Any,
        op: Op | str = Op.SUM,
        *,
        out: Any = None,
        async_op: bool = False,
        timeout: float | None = None,
    ) -> Any:
        """The reduction of ``array`` over ranks 0 to this one. ``out=array``: in place."""
        v = _arrays.view(array, "scan: array", out is array)
        out, o = self._out("scan", out, array, v, v.shape, v.count)
        call = (v.address, o.address, v.count, v.code, _op(op, v, "scan"))
        return self._go("hk_scan", call, (v, o), out, async_op, timeout)

    def exscan(
        self,
        array: Any,
        op: Op | str = Op.SUM,
        *,
        out: Any = None,
        async_op: bool = False,
        timeout: float | None = None,
    ) -> Any:
        """The reduction of ``array`` over the ranks before this one.

        Rank 0 gets None, and leaves ``out`` unchanged.
        """
        v = _arrays.view(array, "exscan: array", out is array and self.rank > 0)
        o = None
        if self.rank > 0:
            out, o = self._out("exscan", out, array, v, v.shape, v.count)
        call = (v.address, o.address if o else 0, v.count, v.code, _op(op, v, "exscan"))
        return self._go("hk_exscan", call, (v, o), out if o else None, async_op, timeout)

    def barrier(self, *, async_op: bool = False, timeout: float | None = None) -> Any:
        """Returns when every rank has entered.

        A blocking barrier also waits for the collectives whose calls Ctrl-C has interrupted.
        """
        _uncaught.note_current()
        earlier = () if async_op else self._handle.pending_collectives()
        work = self._go("hk_barrier", (), (), None, async_op, timeout)
        for request in earlier:
            request.wait(timeout)
        return work

    # ---- Point to point

    def send(
        self,
        array: Any,
        peer: int,
        tag: int = 0,
        *,
        async_op: bool = False,
        timeout: float | None = None,
    ) -> Any:
        """To ``peer``, matched in order by (source, tag).

        Finished when the receive has matched and the bytes have left.
        """
        v = _arrays.view(array, "send: array")
        return self._go(
            "hk_send", (v.address, v.count, v.code, peer), (v,), None, async_op, timeout, tag
        )

    def recv(
        self,
        array: Any,
        peer: int = ANY_SOURCE,
        tag: int = 0,
        *,
        async_op: bool = False,
        timeout: float | None = None,
    ) -> Any:
        """Fills ``array``, of the sender's count and type.

        Returns the source's rank; with ``async_op`` a Work that has it as ``source``.
        """
        v = _arrays.view(array, "recv: array", True)
        source = ctypes.c_int(-1)
        call = (v.address, v.count, v.code, peer)
        work = self._go("hk_recv", call, (v, source), array, async_op, timeout, tag, source=source)
        return work if async_op else source.value

    # ---- Other communicators

    def split(self, color: int, key: int = 0) -> Comm | None:
        """Collective.

        Ranks of one color (>= 0) form a communicator, ordered by (key, rank); color -1 takes no
        part and gets None.
        """
        made = self._handle.derive(self._handle.lib.free.hk_comm_split, color, key)
        return Comm(made) if made else None

    def dup(self) -> Comm:
        """Collective. Another communicator of the same ranks, with its own order and time limit."""
        made = self.split(0, self.rank)
        assert made is not None
        return made

    def group(self, ranks: Sequence[int], tag: int = 0) -> Comm:
        """A communicator of these ranks in this order, made by them alone, without a word between
        them. ``tag`` tells groups apart.
        """
        return Comm(self._handle.group(ranks, tag))

    def shrink(self, step: int = 0) -> tuple[Comm, _recovery.Agreement]:
        """Replaces this communicator with one of the ranks that survive a failure, in their order.

        All survivors call it, with the number of steps that they have completed. On success this
        communicator is destroyed. Raises NoQuorum if this rank must not continue.
        """
        handle, agreement = _recovery.shrink(self._handle, step)
        return self._replace(handle), agreement

    def grow(
        self, ranks: int, id: bytes | None = None, *, init_timeout: float | None = None
    ) -> Comm:
        """Collective. Replaces this communicator with one of ``ranks`` ranks; new ones call join().

        At least one member passes their ``id``. On success this communicator is destroyed. After
        BootFailed it still works.
        """
        return self._replace(_recovery.grow(self._handle, ranks, id, init_timeout))

    def admit(self, max_ranks: int) -> Comm | None:
        """Collective. Like grow(), with respawned processes that wait in init(), up to a size.

        Returns None, and keeps this communicator, if none has joined.
        """
        handle = _recovery.admit(self._handle, max_ranks)
        return self._replace(handle) if handle else None

    def abort(self) -> None:
        """Ends every pending and later operation on all ranks with Aborted.

        From any thread; never blocks. destroy() still frees.
        """
        self._handle.abort()

    def destroy(self, timeout: float = _DESTROY_SECONDS) -> None:
        """Waits up to ``timeout`` seconds for unfinished operations, aborts the rest, and frees.

        By default it waits 30 s, and longer while data is in flight. Any state is accepted;
        idempotent.
        """
        self._handle.destroy(timeout, deliver=timeout is _DESTROY_SECONDS)

    # ---- Inside

    def _replace(self, handle: Handle) -> Comm:
        new = Comm(handle)
        self.destroy()
        return new

    def _part(self, what: str, v: _arrays.View) -> tuple[int, ...]:
        """The shape of one rank's part of an array that is split along its first axis."""
        if not v.shape or v.shape[0] % self.ranks:
            raise _errors.Invalid(
                f"rank {self.rank}: {what}: an array of shape {v.shape} is not split by "
                f"{self.ranks} ranks along its first axis"
            )
        return (v.shape[0] // self.ranks, *v.shape[1:])

    def _out(
        self, what: str, out: Any, like: Any, v: _arrays.View, shape: tuple[int, ...], count: int
    ) -> tuple[Any, _arrays.View]:
        """Where the result goes: ``out``, checked to hold ``count`` elements of v's type, or a new
        array of ``shape``.
        """
        if out is like and count == v.count:
            return out, v
        if out is None:
            out = _arrays.empty(like, shape)
        o = _arrays.view(out, f"{what}: out", True)
        if v.code != o.code or o.count != count:
            raise _errors.Invalid(
                f"rank {self.rank}: {what}: out has {o.count} elements of {DTYPES[o.code]}, "
                "it needs "
                f"{count} of {DTYPES[v.code]}"
            )
        return out, o

    def _residual(self, residual: Any, v: _arrays.View) -> _arrays.View:
        """Checked, since the library writes to it."""
        lost = _arrays.view(residual, "all_reduce: residual", True)
        if DTYPES[lost.code] != "f32" or lost.count != v.count:
            raise _errors.Invalid(
                f"rank {self.rank}: all_reduce: residual has {lost.count} elements of "
                f"{DTYPES[lost.code]}, it needs {v.count} of f32"
            )
        return lost

    def _go(
        self,
        name: str,
        call: tuple[object, ...],
        keep: object,
        result: Any,
        async_op: bool,
        timeout: float | None,
        tag: int = 0,
        wire: str | None = None,
        residual: _arrays.View | None = None,
        source: ctypes.c_int | None = None,
    ) -> Any:
        handle = self._handle
        function: Callable[..., int] = getattr(handle.lib.hold, name)
        o = None
        if timeout is not None or tag or wire is not None or residual or source is not None:
            us = 0 if timeout is None else max(int(timeout * 1e6), 1)
            o = Options(ctypes.sizeof(Options), us, None, tag)
            o.source = None if source is None else ctypes.addressof(source)
            o.wire = None if wire is None else wire.encode()
            o.residual = None if residual is None else residual.address
        options = None if o is None else ctypes.addressof(o)
        if async_op:
            return Work(handle.submit(function, *call, options=options, keep=keep), result, source)
        handle.call(function, *call, options=options, keep=keep)
        return result
