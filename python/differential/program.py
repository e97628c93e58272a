# SPDX-License-Identifier: Apache-2.0
"""A test program: steps that every rank executes in order, as data that can be replayed."""

from __future__ import annotations

import json
from dataclasses import dataclass, fields
from typing import Any

LAYOUTS = ("contiguous", "offset", "transposed", "sliced", "narrowed", "channels_last", "expanded")
SUBCLASSES = ("tensor", "parameter", "subclass", "async_collective", "inference")
COMPLETIONS = ("sync", "wait", "future", "poll", "barrier")


@dataclass(frozen=True)
class Step:
    """One operation. An operation ignores the fields that do not apply to it."""

    operation: str  # "KIND.FORM", a key of registry.OPERATIONS
    group: tuple[int, ...] = ()  # global ranks; empty for the default group
    dtype: str = "float32"
    op: str = "SUM"
    shape: tuple[int, ...] = (2,)  # of one rank's share
    layouts: tuple[str, ...] = ("contiguous",)  # cycled over the ranks and their tensors
    subclass: str = "tensor"
    root: int = 0  # rank in the group
    tag: int = 0
    alias: bool = False  # this rank's share of the larger argument is the other argument
    adjacent: bool = False  # the tensors of a list are views of one tensor
    completion: str = "sync"
    delay: int = 0  # number of later steps that start before this one is completed
    source: int | None = None  # earlier step whose result tensors are this step's inputs
    seed: int = 0  # for values, split sizes, peers and wait order

    def arguments(self) -> dict[str, Any]:
        """Returns the fields that differ from their defaults."""
        values = ((field, getattr(self, field.name)) for field in fields(self))
        return {field.name: value for field, value in values if value != field.default}


@dataclass(frozen=True)
class Program:
    ranks: int
    steps: tuple[Step, ...]

    def to_json(self) -> str:
        return json.dumps({"ranks": self.ranks, "steps": [s.arguments() for s in self.steps]})

    @staticmethod
    def from_json(text: str) -> Program:
        def step(arguments: dict[str, Any]) -> Step:
            frozen: dict[str, Any] = {
                k: tuple(v) if isinstance(v, list) else v for k, v in arguments.items()
            }
            return Step(**frozen)

        data = json.loads(text)
        return Program(data["ranks"], tuple(map(step, data["steps"])))
