# SPDX-License-Identifier: Apache-2.0
"""The global random number generators of Python, NumPy, PyTorch's CPU and one CUDA device.

``device`` is that of the model. None means the current one.
"""

from __future__ import annotations

import array
import hashlib
import os
import pickle
import random
import sys
from collections.abc import Callable
from typing import Any

import torch

from ..._comm import Comm

_NAMES = ("python", "torch", "numpy", "cuda")


def _generators(device: Any) -> dict[str, tuple[Callable[[], Any], Callable[[Any], Any]]]:
    found: dict[str, Any] = {
        "python": (random.getstate, random.setstate),
        "torch": (torch.get_rng_state, torch.set_rng_state),
    }
    if module := sys.modules.get("numpy.random"):
        found["numpy"] = (lambda: module.get_state(legacy=False), module.set_state)
    if torch.cuda.is_initialized():
        found["cuda"] = (
            lambda: torch.cuda.get_rng_state(device or "cuda"),
            lambda state: torch.cuda.set_rng_state(state, device or "cuda"),
        )
    return found


def save(device: Any = None) -> dict[str, Any]:
    return {name: get() for name, (get, _) in _generators(device).items()}


def restore(states: dict[str, Any], device: Any = None) -> None:
    for name, (_, put) in _generators(device).items():
        if name in states:
            put(states[name])


def _seed(name: str, value: int) -> None:
    if name == "numpy":
        sys.modules["numpy.random"].seed(value)
    elif name == "cuda":
        torch.cuda.manual_seed_all(value)
    else:
        (random.seed if name == "python" else torch.default_generator.manual_seed)(value)


def _digest(state: Any) -> int:
    data = pickle.dumps(state.tolist() if isinstance(state, torch.Tensor) else state)
    return 1 + int.from_bytes(hashlib.blake2b(data, digest_size=7).digest(), "little")


class SharedGenerators:
    """Finds the generators that all ranks have seeded alike. A transfer carries only those."""

    def __init__(self, device: Any) -> None:
        self._device = device
        self._seeds = {name: _digest(state) for name, state in save(device).items()}
        self._is_new = False
        self._shared: list[str] | None = None  # None: no two ranks of the job have compared theirs

    def compare(self, comm: Comm, is_new: bool) -> None:
        """A collective. The seeds of a new rank do not count: a member may have had its rank."""
        self._is_new = is_new
        own = [0 if is_new else self._seeds.get(name, 1) for name in _NAMES]
        table = comm.all_gather(array.array("Q", own))
        columns = [[seed for seed in table[k :: len(own)] if seed] for k in range(len(own))]
        if self._shared is None and len(columns[0]) > 1:
            self._shared = [name for name, seeds in zip(_NAMES, columns) if len(set(seeds)) == 1]

    def save(self) -> Any:
        return self._seeds, self._shared, save(self._device)

    def load(self, saved: Any) -> None:
        seeds, shared, states = saved
        if shared is None and (shared := self._shared) is None:
            shared = [name for name, seed in seeds.items() if self._seeds.get(name) == seed]
        self._shared = shared
        restore({name: state for name, state in states.items() if name in shared}, self._device)
        if self._is_new:
            self._is_new = False
            for name in _generators(self._device).keys() - set(shared):
                _seed(name, int.from_bytes(os.urandom(4), "little"))
