# SPDX-License-Identifier: Apache-2.0
"""The global random number generators of Python, NumPy and PyTorch's CPU."""

from __future__ import annotations

import hashlib
import pickle
import random
import sys
from collections.abc import Callable
from typing import Any

import torch


def _generators() -> dict[str, tuple[Callable[[], Any], Callable[[Any], Any]]]:
    found: dict[str, Any] = {
        "python": (random.getstate, random.setstate),
        "torch": (torch.get_rng_state, torch.set_rng_state),
    }
    if module := sys.modules.get("numpy.random"):
        found["numpy"] = (lambda: module.get_state(legacy=False), module.set_state)
    return found


def save() -> dict[str, Any]:
    return {name: get() for name, (get, _) in _generators().items()}


def restore(states: dict[str, Any]) -> None:
    for name, (_, put) in _generators().items():
        if name in states:
            put(states[name])


def digests() -> dict[str, str]:
    """Tells which generators two ranks have seeded alike."""
    states = {**save(), "torch": torch.get_rng_state().tolist()}
    return {name: hashlib.sha256(pickle.dumps(x)).hexdigest() for name, x in states.items()}
