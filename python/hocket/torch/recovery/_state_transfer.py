# SPDX-License-Identifier: Apache-2.0
"""Sends training state between ranks.

The data is torch.save's archive of the tensors, a pickle of the rest, and the archive's size.
"""

from __future__ import annotations

import contextlib
import io
import pickle
import re
from collections.abc import Callable
from typing import Any

import torch

from ..._comm import Comm
from ..._errors import escaped
from ._replica import Replica
from ._replica_checks import reject
from ._unpickler import AllowList, Pickler, Unpickler

_REMEDY = "If you trust that, pass it to torch.serialization.add_safe_globals on all ranks"


def serialize(value: Any) -> memoryview:
    pickler, stream = Pickler(value), io.BytesIO()
    torch.save(pickler.tensors, stream)
    stream.writelines([pickler.stream.getbuffer(), stream.tell().to_bytes(8, "little")])
    return stream.getbuffer()


def broadcast(comm: Comm, root: int, make: Callable[[], Any]) -> memoryview:
    """Returns the bytes that ``make`` returns on the root."""
    data = memoryview(make() if comm.rank == root else b"")
    size = bytearray(len(data).to_bytes(8, "little"))
    comm.broadcast(size, root)
    if comm.rank != root:
        data = memoryview(bytearray(int.from_bytes(size, "little")))
    comm.broadcast(data, root)
    return data


def allow_list(state: Any, replica: Replica) -> AllowList:
    return AllowList(state, [*replica.objects, *replica.modules()], replica.optimizers)


def _load_tensors(archive: memoryview, allowed: AllowList) -> Any:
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


def deserialize(data: memoryview, allowed: AllowList) -> Any:
    size = int.from_bytes(data[-8:], "little")
    try:
        return Unpickler(data[size:-8], _load_tensors(data[:size], allowed), allowed).load()
    except pickle.UnpicklingError as error:
        reject(
            f"the state of another rank {escaped(str(error))}, which this rank's own state does "
            f"not allow. {_REMEDY}"
        )


def transfer(
    comm: Comm, root: int, is_receiver: bool, own_state: Callable[[], Any], replica: Replica
) -> Any:
    """A collective. Returns the root's ``own_state()`` on the receivers."""
    data = broadcast(comm, root, lambda: serialize(own_state()))
    return deserialize(data, allow_list(own_state(), replica)) if is_receiver else None


def _check_state(state: Any, replica: Replica) -> None:
    """Copies no ordinary tensor."""
    pickler, allowed, archive = Pickler(state), allow_list(state, replica), io.BytesIO()
    ordinary = torch.Tensor, torch.nn.Parameter
    torch.save([t for t in pickler.tensors if type(t) not in ordinary or vars(t)], archive)
    _load_tensors(archive.getbuffer(), allowed)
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
