# SPDX-License-Identifier: Apache-2.0
"""Adds the schedulers that the program has not passed. A new rank would start them anew."""

from __future__ import annotations

import contextlib
import functools
import gc
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from .. import _patches
from . import _instances
from ._replica import Replica
from ._replica_checks import reject

_running: list[Replica] = []


def _is_scheduler(kind: type) -> bool:
    """Those of other packages, such as timm's, have no common base class."""
    is_named = any("Schedul" in base.__name__ or "LR" in base.__name__ for base in kind.__mro__)
    is_other = is_named and (hasattr(kind, "parameters") or hasattr(kind, "param_groups"))
    return is_named and not is_other and hasattr(kind, "step") and hasattr(kind, "load_state_dict")


def _parts(values: Sequence[Any]) -> Iterator[Any]:
    """Yields the schedulers inside these objects, as in SequentialLR or AcceleratedScheduler."""
    for value in values:
        for attribute in getattr(value, "__dict__", {}).values():
            items = attribute if isinstance(attribute, (list, tuple)) else [attribute]
            yield from (item for item in items if _is_scheduler(type(item)))


def _by_place(replica: Replica) -> list[tuple[tuple[int, str], Any]]:
    positions = {id(optimizer): i for i, optimizer in enumerate(replica.optimizers)}
    found = [
        ((positions[key], type(s).__name__), s)
        for s in _instances.find(_is_scheduler, replica.optimizers[0])
        if (key := id(getattr(s, "__dict__", {}).get("optimizer"))) in positions
    ]
    passed = [o for o in replica.objects if _is_scheduler(type(o))]
    covered = set(map(id, [*replica.objects, *_parts([*passed, *(s for _, s in found)])]))
    return [(place, s) for place, s in found if id(s) not in covered]


def forgotten(replica: Replica) -> list[Any]:
    """Returns them in an order that is the same on all ranks."""
    if not _by_place(replica):
        return []
    gc.collect()  # ranks differ in their garbage
    found = _by_place(replica)
    places = [place for place, _ in found]
    for place in places:
        if places.count(place) > 1:
            reject(f"an optimizer has several {place[1]} that are no arguments: pass each of them")
    return [scheduler for _, scheduler in sorted(found, key=lambda entry: entry[0])]


def _checked(original: Callable[..., None], _name: str) -> Callable[..., None]:
    @functools.wraps(original)
    def construct(self: Any, optimizer: Any, *arguments: Any, **keywords: Any) -> None:
        if any(optimizer is known for replica in _running for known in replica.optimizers):
            reject(
                f"a recovery cannot restore this {type(self).__name__}: create it before the loop, "
                "and use SequentialLR for several phases"
            )
        original(self, optimizer, *arguments, **keywords)

    return construct


@functools.cache
def _install() -> None:
    _patches.apply("schedulers", _checked)


@contextlib.contextmanager
def refusing_new_ones(replica: Replica) -> Iterator[None]:
    _install()
    _running.append(replica)
    try:
        yield
    finally:
        _running.remove(replica)
