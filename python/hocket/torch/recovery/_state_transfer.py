# SPDX-License-Identifier: Apache-2.0
"""Sends training state between ranks."""

from __future__ import annotations

import contextlib
import io
import pickle
import sys
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from types import SimpleNamespace
from typing import Any

import torch

from ..._comm import Comm
from ._replica_checks import reject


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
