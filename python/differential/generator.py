# SPDX-License-Identifier: Apache-2.0
"""Draws random programs with hypothesis."""

from __future__ import annotations

import math
import tempfile
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import hypothesis  # type: ignore[import-not-found, unused-ignore]
import torch

from differential import gloo_limits
from differential.operations import OPERATIONS
from differential.program import COMPLETIONS, LAYOUTS, Program, Step

MAX_STEPS = 8
# Most tensors are tiny. The others reach the protocols and algorithms for larger messages.
SIZE_LIMITS_BYTES = (0,) * 24 + (1 << 10,) * 3 + (1 << 14,) * 2 + (1 << 17,) * 2 + (1 << 20,)
TAGS = (0, 1, 7, 65536, 2**31 - 1)

T = TypeVar("T")


class _Generator:
    def __init__(self, draw: Any, operations: Sequence[str]) -> None:
        self._draw = draw
        self._operations = operations
        self._ranks = self._integer(2, 4)
        self._steps: list[Step] = []

    def program(self) -> Program:
        for _ in range(self._integer(1, MAX_STEPS)):
            self._steps.append(self._step())
        return Program(self._ranks, tuple(self._steps))

    def _integer(self, low: int, high: int) -> int:
        return int(self._draw(hypothesis.strategies.integers(low, high)))

    def _choice(self, choices: Sequence[T]) -> T:
        return choices[self._integer(0, len(choices) - 1)]

    def _group(self, min_size: int) -> tuple[int, ...]:
        subsets = (
            tuple(rank for rank in range(self._ranks) if mask >> rank & 1)
            for mask in range(1 << self._ranks)
        )
        subgroups = [ranks for ranks in subsets if len(ranks) >= min_size]
        subgroups += [ranks for ranks in subgroups if len(ranks) > 1]
        return self._choice([(), self._choice(subgroups)])

    def _shape(self, dtype: str, accepts_empty: bool) -> tuple[int, ...]:
        sizes = (2, 1, 3, 4, 5) * 3 + ((0,) if accepts_empty else ())
        shape = [self._choice(sizes) for _ in range(self._choice((1, 0, 1, 2, 2, 2, 3, 4, 4)))]
        limit_bytes = self._choice(SIZE_LIMITS_BYTES)
        if limit_bytes and shape and all(shape):
            rows = limit_bytes // (math.prod(shape[1:]) * getattr(torch, dtype).itemsize)
            shape[0] = max(1, rows * self._choice((4, 3, 2)) // 4 + self._choice((0, 1, -1)))
        return tuple(shape)

    def _source(self, name: str, dtypes: Sequence[str]) -> int | None:
        """Chooses an earlier step whose tensors the operation accepts, or none."""
        candidates = [
            index
            for index, step in enumerate(self._steps)
            if step.dtype in dtypes
            and step.subclass in gloo_limits.subclasses(name)
            and (all(step.shape) or gloo_limits.accepts_empty(name))
        ]
        distance = self._choice((0, 0, 0, 1, 1, 2))
        return candidates[-distance] if 0 < distance <= len(candidates) else None

    def _step(self) -> Step:
        name = self._choice(self._operations)
        operation = OPERATIONS[name]
        group = self._group(2 if operation.point_to_point else 1)
        dtypes = gloo_limits.dtypes(name, operation.reduces)
        dtype = self._choice(dtypes)
        shape = self._shape(dtype, gloo_limits.accepts_empty(name))
        subclass = self._choice(("tensor", *gloo_limits.subclasses(name)))
        source = self._source(name, dtypes)
        if source is not None:
            earlier = self._steps[source]
            dtype, shape, subclass = earlier.dtype, earlier.shape, earlier.subclass
        completion = self._choice(COMPLETIONS[:1] if operation.blocking else COMPLETIONS)
        if operation.point_to_point and completion == "barrier":
            completion = "wait"  # a barrier completes only collectives
        return Step(
            name,
            group,
            dtype,
            self._choice(gloo_limits.reduce_ops(name, dtype) if operation.reduces else ["SUM"]),
            shape,
            tuple(self._choice(LAYOUTS[:2] + LAYOUTS) for _ in range(self._integer(1, 3))),
            subclass,
            root=self._integer(0, (len(group) or self._ranks) - 1),
            tag=self._choice(TAGS if operation.point_to_point else [0]),
            alias=self._integer(0, 3) == 3,
            adjacent=self._integer(0, 3) == 3,
            completion=completion,
            delay=self._integer(0, 0 if completion == "sync" else 4),
            source=source,
            seed=self._integer(0, 255),
        )


def _similar(program: Program, other: Program) -> bool:
    """Detects the small mutations with which hypothesis follows up each new example."""
    known = {(step.operation, step.seed) for step in other.steps}
    return 2 * sum((s.operation, s.seed) in known for s in program.steps) >= len(program.steps)


class _Stop(BaseException):
    """Leaves hypothesis, which would run the example again after an Exception."""


def generate(
    operations: Sequence[str], seed: int, limit: int, check: Callable[[Program], bool]
) -> None:
    """Passes up to `limit` programs of the named operations to `check`, until it returns True."""
    previous, count = Program(0, ()), 0

    def draw_program(draw: Any) -> Program:
        return _Generator(draw, operations).program()

    def example(program: Program) -> None:
        nonlocal previous, count
        if _similar(program, previous):
            return
        previous, count = program, count + 1
        try:
            if check(program) or count == limit:
                raise _Stop
        except Exception as error:
            raise _Stop from error

    settings = hypothesis.settings(
        max_examples=20 * limit,
        phases=[hypothesis.Phase.generate],
        database=None,
        deadline=None,
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    programs = hypothesis.strategies.composite(draw_program)()
    test = hypothesis.seed(seed)(settings(hypothesis.given(programs)(example)))
    with tempfile.TemporaryDirectory(prefix="hypothesis-") as home:
        hypothesis.configuration.set_hypothesis_home_dir(home)  # not the working directory
        try:
            test()
        except _Stop as stop:
            if stop.__cause__:
                raise stop.__cause__ from None
        finally:
            hypothesis.configuration.set_hypothesis_home_dir(None)
