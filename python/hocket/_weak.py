# SPDX-License-Identifier: Apache-2.0
"""A weak table that cannot lose a signal.

The containers of `weakref` run Python code when an entry dies. A pending signal's handler then runs
there, and Python discards its exception.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Iterator
from typing import Any


class WeakTable:
    """Has each key, by its identity, until it dies. Without values it serves as a set."""

    def __init__(self) -> None:
        self._entries: dict[int, tuple[weakref.ref[Any], Any]] = {}

    def add(self, key: object, value: object = None) -> None:
        remove = functools.partial(self._entries.pop, id(key))
        self._entries[id(key)] = weakref.ref(key, remove), value

    def discard(self, key: object) -> None:
        self._entries.pop(id(key), None)

    def clear(self) -> None:
        self._entries.clear()

    def get(self, key: object) -> Any:
        return self._entries.get(id(key), (None, None))[1]

    def __contains__(self, key: object) -> bool:
        return id(key) in self._entries

    def __iter__(self) -> Iterator[Any]:
        keys = [reference() for reference, _ in self._entries.copy().values()]
        return iter([key for key in keys if key is not None])
