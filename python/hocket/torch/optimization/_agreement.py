# SPDX-License-Identifier: Apache-2.0
"""Finds the optimizations that only some ranks of a group have.

A respawned rank follows its job. A group that connects several jobs only warns, since a change
could make each job's own replicas differ. `reconfigure` compares nothing.
"""

from __future__ import annotations

import contextlib
import logging
import os
import time
from collections.abc import Collection
from typing import Any

import torch.distributed as dist

from ..._errors import escaped
from ..._handle import Handle
from ..base import _tree

INSTALL_SECONDS = 60  # ranks import parts of PyTorch for the items, which the others wait for
PUBLISH_SECONDS = 2.0  # for a straggler, if no collective precedes the first step


def _difference(item: str, having: int, lacking: int) -> str:
    return f"rank {having} has {item}, but rank {lacking} does not"


def _warn(differences: dict[str, str], can_turn_off: bool) -> None:
    text = "; ".join(differences.values())
    if "fused-adam" in differences and can_turn_off:
        text += ". All ranks now turn fused-adam off, so that their replicas stay equal"
    elif "fused-adam" in differences:
        text += ". Replicas in this group would round differently"
    if text:
        logging.getLogger("hocket").warning(
            "hocket: %s. Give all ranks the same HOCKET_OPTIMIZE, optimize() calls and environment",
            escaped(text),
        )


def compare(
    handle: Handle, items: Collection[str], own: set[str], has_other_peers: bool, seconds: float
) -> dict[str, bool]:
    """Collective. Returns whether the ranks agree on each item.

    It omits fused-adam if a rank has other peers, since a change would make their replicas differ.
    """
    facts = {f"{has} {item}": (item in own) == has for item in items for has in (True, False)}
    facts["bound"] = has_other_peers and "fused-adam" in own
    first = _tree.first_ranks(handle, facts, int(1e6 * (seconds + INSTALL_SECONDS)))
    differences = {
        item: _difference(item, first[f"True {item}"], first[f"False {item}"])
        for item in items
        if f"True {item}" in first and f"False {item}" in first
    }
    if handle.rank == 0:
        _warn(differences, "bound" not in first)
    agrees = {item: item not in differences for item in items}
    if has_other_peers or "bound" in first:
        del agrees["fused-adam"]
    return agrees


class StoreComparison:
    """Compares through the default group's store, where the other ranks may not call hocket.

    That is on another backend, or for optimize() in a running job. A store that fails is ignored,
    since its rank may have finished.
    """

    def __init__(self) -> None:
        self._items: set[str] = set()
        self._pid = 0  # a forked child must not use its parent's connection

    @staticmethod
    def _store() -> Any:
        return dist.PrefixStore("hocket/optimize", dist.distributed_c10d._get_default_store())

    def publish(self, items: set[str], compared: Collection[str] = ()) -> None:
        if dist.get_world_size() > 1 and dist.get_backend() != "fake":
            with contextlib.suppress(RuntimeError):
                for item in items:
                    self._store().set(f"{item}/{dist.get_rank()}", "on")
                self._items |= items.difference(compared)
                self._pid = os.getpid()

    def cancel(self) -> None:
        self._items = set()

    def finish(self) -> dict[str, bool]:
        """Returns whether the ranks agree on each item that is new since the last call."""
        items, self._items = self._items, set()
        if not items or self._pid != os.getpid() or not dist.is_initialized():
            return {}
        deadline, agrees, differences = time.monotonic() + PUBLISH_SECONDS, {}, {}
        with contextlib.suppress(RuntimeError):
            for item in sorted(items):
                # The first result holds for all, whatever is published later.
                own = self._first_difference(item, deadline) or "equal"
                result = self._store().compare_set(item, "", own).decode()
                if result == own != "equal":
                    differences[item] = own
                agrees[item] = result == "equal"
        _warn(differences, can_turn_off=True)
        return agrees

    def _first_difference(self, item: str, deadline: float) -> str | None:
        store, keys = self._store(), [f"{item}/{r}" for r in range(dist.get_world_size())]
        while not (store.check([item]) or store.check(keys)):
            if time.monotonic() > deadline:
                lacking = (r for r, key in enumerate(keys) if not store.check([key]))
                return next((_difference(item, dist.get_rank(), r) for r in lacking), None)
            time.sleep(0.02)
        return None
