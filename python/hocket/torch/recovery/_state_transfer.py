# SPDX-License-Identifier: Apache-2.0
"""Sends training state between ranks, and finds the ranks whose state differs."""

from __future__ import annotations

import array
import contextlib
import ctypes
import hashlib
import io
import json
import pickle
import sys
import zlib
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from types import SimpleNamespace
from typing import Any, NamedTuple

import torch
from torch import Tensor

from ..._comm import Comm
from ._replica_checks import reject
from ._replica_state import SCALARS
from ._snapshot import is_plain

_NAMES_SHOWN = 3


class Difference(NamedTuple):
    root: int  # a rank with the most common state
    ranks: list[int]  # those with another
    names: str  # of values that differ on the first of them


class _Pickler(pickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        """With weights_only, PyTorch appends to nothing but lists."""
        return (deque, (list(value), value.maxlen)) if type(value) is deque else NotImplemented


def serialize(value: Any) -> memoryview:
    stream = io.BytesIO()
    torch.save(value, stream, pickle_module=SimpleNamespace(__name__="pickle", Pickler=_Pickler))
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


def _numpy_types() -> list[Any]:
    """Returns what the pickles of numeric arrays and scalars refer to."""
    if (numpy := sys.modules.get("numpy")) is None:
        return []
    makers = [value.__reduce__()[0] for value in (numpy.zeros(1), numpy.float64())]
    dtypes = {type(numpy.dtype(code)) for code in "?bhilqBHILQefdFD"}
    return [numpy.ndarray, numpy.dtype, *makers, *dtypes]


def classes_beside(optimizers: Iterable[Any]) -> list[type]:
    """Returns the classes of the packages that define these, apart from PyTorch.

    An optimizer may create such objects in its first step, so a new rank's state has none yet.
    """
    packages = {type(o).__module__.partition(".")[0] for o in optimizers} - {"torch"}
    modules = [m for name, m in sys.modules.copy().items() if name.partition(".")[0] in packages]
    classes = {v for module in modules for v in vars(module).values() if isinstance(v, type)}
    return [c for c in classes if str(c.__module__).partition(".")[0] in packages]


def _load(data: memoryview, allowed: Iterable[Any]) -> Any:
    with contextlib.ExitStack() as stack:
        if hasattr(torch.serialization, "safe_globals"):  # from PyTorch 2.5
            known = torch.serialization.get_safe_globals()  # the context would remove these
            added = [kind for kind in (deque, *_numpy_types(), *allowed) if kind not in known]
            stack.enter_context(torch.serialization.safe_globals(added))
        return torch.load(io.BytesIO(data), map_location="cpu", weights_only=True)


def deserialize(
    data: memoryview, own_state: Callable[[], Any], allowed: Sequence[type] = ()
) -> Any:
    """Lets ``data`` run any code only if this rank's own state cannot be loaded without that."""
    try:
        return _load(data, allowed)
    except pickle.UnpicklingError as error:
        refusal = error
    try:
        _load(serialize(own_state()), allowed)
    except pickle.UnpicklingError:
        return torch.load(io.BytesIO(data), map_location="cpu", weights_only=False)
    reject(
        "the state of another rank holds objects of a type that this rank's does not. If you "
        "expect that, pass the type to torch.serialization.add_safe_globals on all ranks. "
        f"{refusal}"
    )


def _checksum(value: Any) -> int:
    """Objects of unknown types count as equal."""
    if isinstance(value, Tensor) and value.is_sparse:
        value = value.detach().coalesce()
        return _checksum(value.indices()) ^ _checksum(value.values())
    if isinstance(value, Tensor) and is_plain(value):
        dense = value.detach().cpu().resolve_conj().contiguous()
        return zlib.crc32((ctypes.c_char * dense.nbytes).from_address(dense.data_ptr()))
    if type(value).__module__ == "numpy" and hasattr(value, "shape"):
        return 0 if value.dtype.hasobject else zlib.crc32(value.tobytes())
    return zlib.crc32(repr(value).encode()) if isinstance(value, SCALARS) else 0


def compare(comm: Comm, values: Iterable[tuple[str, Any]], preferred: int) -> Difference | None:
    """A collective. Between equally common states, that of rank ``preferred`` wins."""
    checksums: Counter[str] = Counter()
    for name, value in values:
        checksums[name] += 1 + _checksum(value)  # two optimizers may give the same name
    table = bytearray(json.dumps(checksums, sort_keys=True).encode())
    digests = comm.all_gather(array.array("Q", hashlib.blake2b(table, digest_size=8).digest()))
    votes = Counter(digests)
    if len(votes) == 1:
        return None
    root = max(range(comm.ranks), key=lambda rank: (votes[digests[rank]], rank == preferred))
    ranks = [rank for rank in range(comm.ranks) if digests[rank] != digests[root]]
    expected = json.loads(bytes(broadcast(comm, root, lambda: table)))
    names = [name for name in {**checksums, **expected} if checksums[name] != expected.get(name)]
    text = ", ".join(names[:_NAMES_SHOWN])
    if len(names) > _NAMES_SHOWN:
        text += f" and {len(names) - _NAMES_SHOWN} more values"
    first = broadcast(comm, ranks[0], lambda: bytearray(text.encode()))
    return Difference(root, ranks, bytes(first).decode())
