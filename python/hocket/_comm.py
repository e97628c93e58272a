# SPDX-License-Identifier: Apache-2.0
"""Communicators for arrays: :class:`Comm`, and :class:`Work` for asynchronous operations.

All ranks make the same collective calls in the same order. Without ``async_op`` a call returns the
result when it is there; with it, a Work, and until that is finished the arrays belong to the
operation: do not write what is sent, do not touch what is received.

The library implements Work and the methods that have no body. _comm.pyi has the types.

docs/guides/python.md has the main rules. These cover the rarer cases:

- Non-root ranks of a scatter must pass out. exscan returns None on rank 0. recv returns the source
  rank. Only sendrecv accepts None as a peer.
- After Ctrl-C, a collective goes on, and owns its arrays until the next barrier() returns. A send
  goes on with a copy of its data. A receive leaves its message to the next one. A message that is
  in transfer, or whose array a pending call has yet to write, gets 1 s; then Ctrl-C aborts.
- As in MPI, elements pair up by their position and storage. So ranks may see one buffer as (2, 3)
  and (3, 2), as complex numbers and pairs of floats, or as bool and uint8.
- send and recv copy arrays of dtypes without reductions, to compare the dtype.
- An array that is not C-contiguous is copied, and so is a view of some fields. New results are in C
  order. If all ranks have Fortran arrays, x.T avoids the copies.
- Python's True is summed as 1. A Python integer must fit into an int64; a result need not.
- Read-only arrays, scalars, bytes, and JAX, TensorFlow and Arrow arrays are no outputs (Invalid).
- The _object methods use pickle protocol 5, so a blocking call sends large contiguous arrays
  without a copy.
- If one rank of a _v or _object collective cannot send its argument, it raises its own error, and
  the ranks that need the data raise Invalid. The communicator still works, except after gather_v.
- broadcast of a scalar returns the root's.
- Exceptions of pickle, such as TypeError, pass through unchanged.

In the _v and _object methods, timeout applies to each of their operations, and Ctrl-C aborts the
communicator, except in send_object and in a recv_object without a message. They reserve the tags
below -2**31 + 2**20.

Ctrl-C in shrink, grow or admit aborts the old communicator and cancels the call.
"""

from __future__ import annotations

import atexit
import operator
import weakref
from collections.abc import Sequence
from typing import Generic, TypeVar

from . import _errors, _native, _recovery, _stats
from ._handle import EXIT_SECONDS, Handle, note_exit
from ._library import binding

_DESTROY_SECONDS = 30.0  # compared by identity: a caller's own 30.0 is a hard limit
ANY_SOURCE = -1
_T = TypeVar("_T", covariant=True)


class _NativeType(type):
    """Stands for the library's type of the same name. A Protocol would read the properties."""

    def __instancecheck__(cls, instance: object) -> bool:
        return (type(instance).__module__, type(instance).__name__) == ("hocket", cls.__name__)


class Work(Generic[_T], metaclass=_NativeType):
    """A nonblocking operation. Dropping it does not stop it."""

    def wait(self, timeout=None):
        """Waits for the operation, and returns its result.

        Raises its failure, or WaitExpired after ``timeout`` seconds, which leaves it in flight.
        """

    def test(self):
        """Returns whether the operation has ended, without blocking; wait() raises its failure."""

    @property
    def result(self):
        """What wait() returns or raises. Raises Invalid while the operation is in flight."""

    @property
    def source(self):
        """The rank that sent the message, once a receive has finished."""


def wait_all(works, timeout=None):
    """Waits for each Work, and returns the list of their results.

    Raises the first failure, or WaitExpired after ``timeout`` seconds. It has then returned none
    of them, so wait_any still finds each.
    """
    return binding().wait_all(works, timeout)


def wait_any(works, timeout=None):
    """Returns the index of a finished Work that no wait has returned yet, or None if none is left.

    Raises that operation's failure, or WaitExpired after ``timeout`` seconds.
    """
    return binding().wait_any(works, timeout)


def _check_ints(call: str, *arguments: tuple[str, int]) -> None:
    """Raises Invalid for a value that ctypes would truncate."""
    for name, value in arguments:
        if not hasattr(value, "__index__") or not -(2**31) <= operator.index(value) < 2**31:
            raise _errors.Invalid(f"{call}: {name} is {value!r}: pass an integer of 32 bits")


_alive: weakref.WeakSet[Comm] = weakref.WeakSet()


@atexit.register
def _leave() -> None:
    note_exit()
    for comm in list(_alive):
        comm._handle.destroy(EXIT_SECONDS)


class Comm:
    """Ranks that communicate. Made by init(), split(), dup() or group().

    A context manager: leaving it destroys the communicator. An exception other than sys.exit(0)
    aborts its pending calls. May be used from several threads; the order of calls, the same on all
    ranks, is then the caller's affair.
    """

    __slots__ = ("_queue", "__dict__", "__weakref__")  # the library reads the first slot

    def __init__(self, handle: Handle) -> None:
        _native.install(Comm, _declared)
        self._handle, self._queue = handle, handle.queue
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

    def __exit__(self, kind: type[BaseException] | None, error: object, _: object) -> None:
        is_good = not kind or (isinstance(error, SystemExit) and error.code in (None, 0))
        self.destroy(_DESTROY_SECONDS if is_good else 0.0)

    # ---- Collectives

    @_native.method
    def all_reduce(
        self, array, op="sum", *, out=None, async_op=False, timeout=None, wire=None, residual=None
    ):
        """Reduces ``array`` over all ranks, and returns the result on each.

        ``out=array``: in place. ``wire``: how values travel between hosts, such as "int8"; None:
        as init() says. ``residual``: an array of f32 as long as ``array``, zeros at first. What
        rounding loses is kept there, and added by the next call that gets it.
        """

    @_native.method
    def all_gather(self, array, *, out=None, async_op=False, timeout=None):
        """Every rank's ``array`` in rank order: shape (ranks, *array.shape).

        Python numbers give a list.
        """

    @_native.method
    def reduce_scatter(self, array, op="sum", *, out=None, async_op=False, timeout=None, wire=None):
        """This rank's part of the reduction over ranks of ``array``, which is split along its first
        axis: shape (n / ranks, ...). ``wire``: as in all_reduce.
        """

    @_native.method
    def broadcast(self, array, root=0, *, async_op=False, timeout=None):
        """Overwrites ``array`` on every rank with the root's.

        Returns the array or, for a scalar, the root's value.
        """

    @_native.method
    def reduce(self, array, root=0, op="sum", *, out=None, async_op=False, timeout=None, wire=None):
        """The reduction over ranks of ``array``, on the root; None elsewhere.

        ``out`` counts on the root only. ``wire``: as in all_reduce.
        """

    @_native.method
    def gather(self, array, root=0, *, out=None, async_op=False, timeout=None):
        """Every rank's ``array``, on the root: shape (ranks, *array.shape); None elsewhere.

        Python numbers give a list. ``out`` counts on the root only.
        """

    @_native.method
    def scatter(self, array=None, root=0, *, out=None, async_op=False, timeout=None):
        """This rank's part of the root's ``array``, split along its first axis.

        Elsewhere ``out`` is needed, and ``array`` is not read.
        """

    @_native.method
    def all_to_all(self, array, *, out=None, async_op=False, timeout=None):
        """Part q of ``array``, split along its first axis, goes to rank q; part q of the result is
        from rank q. ``out=array`` needs a temporary copy.
        """

    @_native.method
    def scan(self, array, op="sum", *, out=None, async_op=False, timeout=None):
        """The reduction of ``array`` over ranks 0 to this one. ``out=array``: in place."""

    @_native.method
    def exscan(self, array, op="sum", *, out=None, async_op=False, timeout=None):
        """The reduction of ``array`` over the ranks before this one.

        Rank 0 gets None, and leaves ``out`` unchanged.
        """

    @_native.method
    def barrier(self, *, async_op=False, timeout=None):
        """Returns when every rank has entered.

        A blocking barrier also waits for the collectives whose calls Ctrl-C has interrupted.
        """

    # ---- Unequal lengths

    @_native.method
    def all_gather_v(self, array, *, out=None, timeout=None):
        """Concatenates the ranks' arrays along the first axis, whose lengths may differ."""

    @_native.method
    def gather_v(self, array, root=0, *, out=None, timeout=None):
        """Like all_gather_v, on the root; None elsewhere."""

    @_native.method
    def scatter_v(self, arrays=None, root=0, *, out=None, timeout=None):
        """Returns this rank's entry of the root's list of arrays, whose shapes may differ.

        The root may instead pass one array, which is split as by numpy.array_split.
        """

    @_native.method
    def all_to_all_v(self, arrays, *, timeout=None):
        """Sends entry q of a list of arrays to rank q, and returns the list of those received.

        They may differ only in the length of the first axis.
        """

    # ---- Objects

    @_native.method
    def broadcast_object(self, obj=None, root=0, *, timeout=None):
        """Returns the root's ``obj`` on every rank."""

    @_native.method
    def all_gather_object(self, obj, *, timeout=None):
        """Returns the list of every rank's ``obj``."""

    @_native.method
    def gather_object(self, obj, root=0, *, timeout=None):
        """Returns the list of every rank's ``obj`` on the root; None elsewhere."""

    @_native.method
    def scatter_object(self, objects=None, root=0, *, timeout=None):
        """Returns this rank's entry of the root's list."""

    @_native.method
    def send_object(self, obj, peer, tag=0, *, async_op=False, timeout=None):
        """Sends ``obj``, as it is during this call, to a recv_object of ``peer``."""

    @_native.method
    def recv_object(self, peer=ANY_SOURCE, tag=0, *, return_source=False, timeout=None):
        """Returns the object of a send_object, or with ``return_source`` (object, sender)."""

    # ---- Point to point

    @_native.method
    def send(self, array, peer, tag=0, *, async_op=False, timeout=None):
        """Sends ``array`` to ``peer``; messages with the same source and tag match in order.

        Finished when the receive has matched and the bytes have left.
        """

    @_native.method
    def recv(self, array, peer=ANY_SOURCE, tag=0, *, async_op=False, timeout=None):
        """Receives into ``array``, which must have the sender's count and type.

        Returns the source's rank; with ``async_op`` a Work that has it as ``source``.
        """

    @_native.method
    def sendrecv(
        self,
        array,
        dest,
        source=ANY_SOURCE,
        tag=0,
        *,
        out=None,
        recv_tag=None,
        async_op=False,
        timeout=None,
    ):
        """Sends ``array`` to ``dest`` while it receives from ``source``, and returns what came.

        That is ``out``, which may be ``array``, or else new and like ``array``. A ``dest`` or
        ``source`` of None leaves out that half. ``recv_tag`` defaults to ``tag``.
        """

    def stats(self):
        """Returns this rank's messages, bytes and times since the communicator was created."""
        return _stats.read(self._handle)

    # ---- Other communicators

    def split(self, color: int, key: int = 0) -> Comm | None:
        """Collective.

        Ranks of one color (>= 0) form a communicator, ordered by (key, rank); color -1 takes no
        part and gets None. Both are integers of 32 bits.
        """
        _check_ints(f"rank {self.rank}: split", ("color", color), ("key", key))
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
        _check_ints(f"rank {self.rank}: group", ("tag", tag), *(("a rank", r) for r in ranks))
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


_declared = dict(vars(Comm))
