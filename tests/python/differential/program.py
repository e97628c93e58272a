# SPDX-License-Identifier: Apache-2.0
"""A test program: steps that every rank executes in order, as data that can be replayed."""

from __future__ import annotations

import itertools
import json
from dataclasses import dataclass, fields, replace
from typing import Any

LAYOUTS = ("contiguous", "offset", "transposed", "sliced", "narrowed", "channels_last", "expanded")
SUBCLASSES = ("tensor", "parameter", "subclass", "async_collective", "inference")
COMPLETIONS = ("sync", "wait", "future", "poll", "barrier", "output")
SERVER_FLAGS = ("foreign", "from_stores", "listens")  # of a Program
UNWAITED = ("barrier", "output")  # results are read after a barrier, or polled until they appear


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
    short: bool = False  # messages have any dtype, and any size that fits the receive buffer
    mixed_dtypes: bool = False  # if the shape is empty, each rank has another dtype
    drop: bool = False  # an unwaited operation's Work and inputs are released at once
    first: bool = False  # the root returns from an asynchronous call before the others enter it

    @property
    def kind(self) -> str:
        return self.operation.partition(".")[0]

    @property
    def form(self) -> str:
        return self.operation.partition(".")[2]

    def arguments(self) -> dict[str, Any]:
        """Returns the fields that differ from their defaults."""
        values = ((field, getattr(self, field.name)) for field in fields(self))
        return {field.name: value for field, value in values if value != field.default}


@dataclass(frozen=True)
class World:
    """The ranks and groups of a program between two steps."""

    ranks: int
    departed: frozenset[int] = frozenset()
    destroyed: frozenset[tuple[int, ...]] = frozenset()  # () stands for all groups

    def after(self, step: Step) -> World:
        if step.kind == "leave":
            return replace(self, departed=self.departed | {step.root})
        if step.kind == "destroy":
            return replace(self, destroyed=self.destroyed | {step.group})
        return self

    def members(self, group: tuple[int, ...]) -> tuple[int, ...]:
        return group or tuple(range(self.ranks))

    def survivors(self, group: tuple[int, ...]) -> list[int]:
        """Returns the group ranks of the members that have not left."""
        return [i for i, rank in enumerate(self.members(group)) if rank not in self.departed]

    def is_intact(self, group: tuple[int, ...]) -> bool:
        return self.departed.isdisjoint(self.members(group))

    def is_destroyed(self, group: tuple[int, ...]) -> bool:
        return not self.destroyed.isdisjoint([(), group])


@dataclass(frozen=True)
class Program:
    ranks: int
    steps: tuple[Step, ...]
    foreign: bool = False  # the default group is Gloo's, as it is NCCL's in a GPU job
    from_stores: bool = False  # subgroups do not derive from the default group
    listens: bool = False  # threads wait for a command in another group

    def worlds(self) -> list[World]:
        """Returns the state before each step, and after the last."""
        return list(itertools.accumulate(self.steps, World.after, initial=World(self.ranks)))

    def to_json(self) -> str:
        return json.dumps({**vars(self), "steps": [s.arguments() for s in self.steps]})

    @staticmethod
    def from_json(text: str) -> Program:
        def step(arguments: dict[str, Any]) -> Step:
            frozen: dict[str, Any] = {
                k: tuple(v) if isinstance(v, list) else v for k, v in arguments.items()
            }
            return Step(**frozen)

        data = json.loads(text)
        return Program(**{**data, "steps": tuple(map(step, data["steps"]))})
