# SPDX-License-Identifier: Apache-2.0
"""Sends training state between ranks.

The root broadcasts a table in JSON, and then sends the buffers that it lists: a pickle without the
tensors, torch.save's archive of the rare kinds of tensors, and the storages of all others.
"""

from __future__ import annotations

import contextlib
import io
import json
import pickle
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import torch
from torch import UntypedStorage

from ..._comm import Comm
from ..._errors import escaped
from . import _tensor_table
from ._replica import Replica
from ._replica_checks import reject
from ._unpickler import AllowList, Pickler, Unpickler

_REMEDY = "If you trust that, pass it to torch.serialization.add_safe_globals on all ranks"
_MESSAGE_BYTES = 16 << 20  # the most that a rank holds of a state that it does not need
_SMALL_BYTES = 128 << 10  # below it, two copies cost less than a message
_PACKED_BYTES = 1 << 20  # of a message with small buffers, which stays in the cache
_TAG = 0x7FFF5354  # unlikely to match a receive that the program has posted


class Serialized(NamedTuple):
    pickled: memoryview
    archive: memoryview  # empty if each tensor has a row
    storages: list[UntypedStorage]  # in host memory
    rows: list[Any]

    def buffers(self, is_written: bool) -> list[memoryview]:
        storages = (_tensor_table.bytes_of(storage, is_written) for storage in self.storages)
        return [self.pickled, self.archive, *storages]


def _archive_of(tensors: list[Any]) -> memoryview:
    stream = io.BytesIO()
    if tensors:
        torch.save(tensors, stream)
    return stream.getbuffer()


def serialize(value: Any) -> Serialized:
    """The result shares the memory of ordinary CPU tensors."""
    pickler = Pickler(value)
    rows, storages, rare = _tensor_table.describe(pickler.tensors)
    storages = [storage.cpu() for storage in storages]
    return Serialized(pickler.stream.getbuffer(), _archive_of(rare), storages, rows)


def allow_list(state: Any, replica: Replica) -> AllowList:
    return AllowList(state, [*replica.objects, *replica.modules()], replica.optimizers)


def _load_tensors(archive: memoryview, allowed: AllowList) -> Any:
    if not archive:
        return []
    # Before PyTorch 2.6, an older format than ZIP ignores weights_only.
    if bytes(archive[:4]) != b"PK\x03\x04":
        raise pickle.UnpicklingError("has no archive of tensors")
    with contextlib.ExitStack() as stack:
        if hasattr(torch.serialization, "safe_globals"):  # from PyTorch 2.5
            known = set(map(id, torch.serialization.get_safe_globals()))  # it would remove these
            added = [value for key, value in allowed.callables.items() if key not in known]
            stack.enter_context(torch.serialization.safe_globals(added))
        try:
            return torch.load(io.BytesIO(archive), map_location="cpu", weights_only=True)
        except pickle.UnpicklingError as error:  # its text recommends weights_only=False
            name = re.search(r"GLOBAL (\S+)", str(error))
            what = name[1] if name else "an attribute that weights_only refuses"
            raise pickle.UnpicklingError(f"has a tensor with {what}") from None


@contextlib.contextmanager
def _parsing() -> Iterator[None]:
    try:
        yield
    except (ArithmeticError, LookupError, MemoryError, RuntimeError, TypeError, ValueError) as e:
        reject(
            f"cannot load the tensors of another rank ({escaped(repr(e))}): check that this rank "
            "has enough memory, and the same versions of hocket and PyTorch"
        )


def deserialize(data: Serialized, allowed: AllowList) -> Any:
    try:
        rare = _load_tensors(data.archive, allowed)
        with _parsing():
            rare = list(reversed(rare))
            tensors = [
                rare.pop() if row is None else _tensor_table.rebuild(row, data.storages)
                for row in data.rows
            ]
        return Unpickler(data.pickled, tensors, allowed).load()
    except pickle.UnpicklingError as error:
        reject(
            f"the state of another rank {escaped(str(error))}, which this rank's own state does "
            f"not allow. {_REMEDY}"
        )


def _broadcast_table(comm: Comm, root: int, table: bytes = b"") -> bytes | bytearray:
    size = bytearray(len(table).to_bytes(8, "little"))
    comm.broadcast(size, root)
    with _parsing():
        data = table or bytearray(int.from_bytes(size, "little"))
    comm.broadcast(data, root)
    return data


def _parse(table: bytes | bytearray) -> tuple[list[int], list[Any], list[Any]]:
    """Returns the sizes of the buffers, the roles of the storages and the rows of the tensors."""
    with _parsing():
        sizes, roles, rows = json.loads(table)
        if not _tensor_table.are_counts(sizes) or len(sizes) != 2 + len(roles):
            raise ValueError("the sizes are invalid")
    return sizes, roles, rows


def _messages(sizes: Sequence[int]) -> Iterator[tuple[int, list[tuple[int, int, int]]]]:
    """Yields the size of each message, and its parts as (buffer, start, stop)."""
    packed = 0
    parts: list[tuple[int, int, int]] = []
    for number, size in enumerate(sizes):
        if size >= _SMALL_BYTES:
            for start in range(0, size, _MESSAGE_BYTES):
                stop = min(start + _MESSAGE_BYTES, size)
                yield stop - start, [(number, start, stop)]
        elif size:
            if packed + size > _PACKED_BYTES:
                yield packed, parts
                packed, parts = 0, []
            packed += size
            parts.append((number, 0, size))
    if parts:
        yield packed, parts


def _send(comm: Comm, receivers: list[int], state: Any, replica: Replica) -> None:
    data = serialize(state)
    buffers, known = data.buffers(is_written=False), replica.storages_by_role(with_gradients=True)
    role_of = {storage._cdata: role for role, storage in known.items()}
    sizes, roles = list(map(len, buffers)), [role_of.get(s._cdata) for s in data.storages]
    _broadcast_table(comm, comm.rank, json.dumps([sizes, roles, data.rows]).encode())
    for _, parts in _messages(sizes):
        views = [buffers[number][start:stop] for number, start, stop in parts]
        message = views[0] if len(views) == 1 else b"".join(views)
        if len(receivers) == 1:
            comm.send(message, receivers[0], _TAG)
        else:
            comm.broadcast(message, comm.rank)


def _receive(comm: Comm, root: int, is_alone: bool, known: dict[str, UntypedStorage]) -> Serialized:
    """Overwrites the ``known`` storages whose role the root names, and allocates the others."""
    sizes, roles, rows = _parse(_broadcast_table(comm, root))
    with _parsing():
        storages = []
        for role, size in zip(roles, sizes[2:]):
            own = known.pop(role, None)
            fits = own is not None and own.nbytes() == size
            storages.append(own if fits else UntypedStorage(size, device="cpu"))
        pickled, archive = (memoryview(bytearray(size)) for size in sizes[:2])
    data = Serialized(pickled, archive, storages, rows)
    buffers, packed = data.buffers(is_written=True), memoryview(bytearray(_PACKED_BYTES))
    for size, parts in _messages(sizes):
        views = [buffers[number][start:stop] for number, start, stop in parts]
        message = views[0] if len(views) == 1 else packed[:size]
        if is_alone:
            comm.recv(message, root, _TAG)
        else:
            comm.broadcast(message, root)
        for view in views if len(views) > 1 else ():
            view[:], message = message[: len(view)], message[len(view) :]
    return data


def _pass_on(comm: Comm, root: int, receivers: list[int]) -> None:
    """Takes part in the broadcasts without keeping their data."""
    table = _broadcast_table(comm, root)
    if len(receivers) != 1:
        sizes, scratch = _parse(table)[0], memoryview(bytearray(_MESSAGE_BYTES))
        for size, _ in _messages(sizes):
            comm.broadcast(scratch[:size], root)


def transfer(
    comm: Comm,
    root: int,
    is_receiver: bool,
    own_state: Callable[[], Any],
    replica: Replica,
    with_gradients: bool = False,
) -> Any:
    """A collective. Returns the root's ``own_state()`` on the receivers, which must load it.

    They receive into their parameters, buffers and optimizer state, and ``with_gradients`` into
    their gradients. After an error they are back at their snapshot.
    """
    flags = comm.all_gather(bytes([is_receiver]))
    receivers = [rank for rank, flag in enumerate(flags) if flag]
    if comm.rank == root:
        return _send(comm, receivers, own_state(), replica)
    if not is_receiver:
        return _pass_on(comm, root, receivers)
    allowed, known = allow_list(own_state(), replica), replica.storages_by_role(with_gradients)
    try:
        return deserialize(_receive(comm, root, len(receivers) == 1, known), allowed)
    except Exception:
        replica.roll_back()
        raise


def _check_state(state: Any, replica: Replica) -> None:
    """Copies no ordinary tensor."""
    pickler, allowed = Pickler(state), allow_list(state, replica)
    ordinary = torch.Tensor, torch.nn.Parameter
    rare = [t for t in pickler.tensors if type(t) not in ordinary or vars(t)]
    _load_tensors(_archive_of(rare), allowed)
    Unpickler(pickler.stream.getbuffer(), pickler.tensors, allowed).load()


def check(replica: Replica) -> None:
    """Rejects a state that another rank with the same state would not load."""
    for position, owner in enumerate(replica.objects, 1):
        name = f"{type(owner).__name__}.state_dict() (argument {position})"
        state = owner.state_dict()
        try:
            _check_state(state, replica)
        except pickle.UnpicklingError as error:
            reject(
                f"no rank would load {name}, since its pickle {error}. {_REMEDY}, or else return "
                "plain data"
            )
        except (pickle.PicklingError, AttributeError, RuntimeError, TypeError) as error:
            reject(f"{name} cannot be pickled ({error}): return plain data from it")
