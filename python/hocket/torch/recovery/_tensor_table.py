# SPDX-License-Identifier: Apache-2.0
"""Describes dense tensors as views of storages, whose bytes can be sent from where they are."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, UntypedStorage, nn

from ..diagnosis._checksums import is_plain
from ._snapshot import read_address

_DTYPES = {
    str(value): value
    for name, value in vars(torch).items()
    if isinstance(value, torch.dtype) and not name.startswith(("qint", "quint"))
}


def is_ordinary(value: Any) -> bool:
    """Returns whether a row of the table says all about it."""
    if type(value) not in (Tensor, nn.Parameter) or not is_plain(value) or vars(value):
        return False
    return value.device.type in ("cpu", "cuda") and not (value.is_conj() or value.is_neg())


def _storage_key(value: Any) -> int | None:
    if not isinstance(value, Tensor):
        return int(value.untyped()._cdata)
    return int(value.untyped_storage()._cdata) if torch._C._has_storage(value) else None


def describe(tensors: Sequence[Any]) -> tuple[list[Any], list[UntypedStorage], list[Any]]:
    """Returns a row for each tensor, the storages of the rows, and the tensors whose row is None.

    Those are the rare kinds, such as sparse ones, and all that share a storage with them.
    """
    ordinary = list(map(is_ordinary, tensors))
    shared = {_storage_key(t) for t, has_row in zip(tensors, ordinary) if not has_row}
    rows: list[Any] = []
    numbers: dict[int, int] = {}
    storages: list[UntypedStorage] = []
    for t, has_row in zip(tensors, ordinary):
        if not has_row or (storage := t.untyped_storage())._cdata in shared:
            rows.append(None)
            continue
        if (number := numbers.setdefault(storage._cdata, len(numbers))) == len(storages):
            storages.append(storage)
        flags = t.requires_grad, type(t) is nn.Parameter
        rows.append((number, str(t.dtype), t.storage_offset(), t.shape, t.stride(), *flags))
    return rows, storages, [t for t, row in zip(tensors, rows) if row is None]


def are_counts(values: Sequence[Any]) -> bool:
    return all(type(n) is int and 0 <= n < 1 << 62 for n in values)


def rebuild(row: Sequence[Any], storages: Sequence[UntypedStorage]) -> Tensor:
    """Checks a peer's row: set_() would enlarge a storage that is too small."""
    number, dtype, offset, shape, strides, requires_grad, is_parameter = row
    if not are_counts((number, offset, *shape, *strides)) or len(shape) != len(strides):
        raise ValueError("a tensor has an invalid shape")
    tensor = torch.empty(0, dtype=_DTYPES[dtype], device="cpu")
    end = 0 if 0 in shape else offset + 1 + sum((n - 1) * s for n, s in zip(shape, strides))
    if end * tensor.element_size() > storages[number].nbytes():
        raise ValueError("a tensor exceeds its storage")
    tensor.set_(storages[number], offset, shape, strides)
    if is_parameter:
        return nn.Parameter(tensor, requires_grad)
    return tensor.requires_grad_() if requires_grad else tensor


def bytes_of(storage: UntypedStorage, is_written: bool) -> memoryview:
    """The storage is in host memory. The view keeps it, as an interrupted operation resumes."""
    address = storage.data_ptr() if is_written else read_address(storage)
    array: Any = (ctypes.c_char * storage.nbytes()).from_address(address)
    array.storage = storage
    return memoryview(array).cast("B")
