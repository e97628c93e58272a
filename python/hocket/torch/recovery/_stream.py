# SPDX-License-Identifier: Apache-2.0
"""Divides batches among ranks, and makes a loader's position part of the training state."""

from __future__ import annotations

import copy
from collections import UserDict
from collections.abc import Callable, Iterator, Mapping, Sized
from typing import Any

import torch

from ..diagnosis._checksums import checksum
from . import _leaving, _random_state
from ._notice import Notice
from ._replica_checks import reject
from ._snapshot import leaves


def map_columns(batch: Any, change: Callable[[Any], Any], is_row: Callable[[Any], bool]) -> Any:
    """A column has one entry for each sample. ``is_row`` tells the sequences of columns."""
    if isinstance(batch, Mapping):
        changed = {name: map_columns(value, change, is_row) for name, value in batch.items()}
        return type(batch)(changed) if isinstance(batch, UserDict) else changed
    if isinstance(batch, (list, tuple)) and is_row(batch):
        parts = [map_columns(value, change, is_row) for value in batch]
        return getattr(batch, "_make", type(batch))(parts)
    if isinstance(batch, str) or not isinstance(batch, Sized) or not getattr(batch, "ndim", 1):
        reject(f"a batch contains a single {type(batch).__name__}: give one for each sample")
    return change(batch)


def columns(batch: Any, is_row: Callable[[Any], bool]) -> list[Any]:
    found: list[Any] = []
    map_columns(batch, found.append, is_row)
    return found


class Stream:
    """Every rank reads each global batch. It stays one batch ahead, to know the last step.

    The state contains that batch, so a recovery reads nothing twice.
    """

    def __init__(self, loader: Any, epochs: int, notice: Notice) -> None:
        self._loader, self._epochs, self._notice = loader, epochs, notice
        collate = getattr(loader, "collate_fn", None)
        self._is_collated = getattr(collate, "__module__", "").startswith("torch.utils.data")
        self._iterator: Iterator[Any] | None = None
        self._state: dict[str, Any] = {"count": 0, "epoch": 0, "loader": None, "batch": None}
        if epochs:
            self.advance()

    @property
    def batch(self) -> Any:
        """That of the next step, or None."""
        return self._state["batch"]

    def state_dict(self) -> dict[str, Any]:
        return self._state

    def load_state_dict(self, state: dict[str, Any]) -> None:
        if state["count"] != self._state["count"]:
            self._iterator = None
        self._state = state

    def _open(self, epoch: int, position: Any) -> Iterator[Any]:
        if set_epoch := getattr(getattr(self._loader, "dataset", None), "set_epoch", None):
            set_epoch(epoch)
        if position is None:
            return iter(self._loader)
        generators = _random_state.save()  # a run without failures draws no seed here
        self._loader.load_state_dict(copy.deepcopy(position))
        iterator: Iterator[Any] = iter(self._loader)
        _random_state.restore(generators)
        return iterator

    def _read(self) -> None:
        epoch = self._state["epoch"]
        if self._iterator is None:
            self._iterator = self._open(epoch, self._state["loader"])
        if (batch := next(self._iterator, None)) is None and (epoch := epoch + 1) < self._epochs:
            self._iterator = self._open(epoch, None)
            if (batch := next(self._iterator, None)) is None:
                reject(f"batches: loader is empty in epoch {epoch}: make it start again")
        position = None if batch is None else copy.deepcopy(self._loader.state_dict())
        count = self._state["count"] + 1
        self._state = {"count": count, "epoch": epoch, "loader": position, "batch": batch}

    def advance(self) -> None:
        try:
            self._read()
        except _leaving.WORKER_ERRORS:
            if not self._notice.exit:
                raise
            self._iterator = None  # the signal has killed its workers
            self._read()

    def is_row(self, values: Any) -> bool:
        if all(isinstance(value, (str, bytes, int, float)) for value in values):
            return False
        if isinstance(values, list) and not self._is_collated:
            reject(
                "batches: a list in a batch may hold samples or their fields: make collate_fn "
                "return tensors, alone or in a tuple or a dictionary"
            )
        return True

    def digest(self) -> int:
        values = [checksum(value) for _, value in leaves(columns(self.batch, self.is_row))]
        return checksum(torch.tensor(values, device="cpu"))
