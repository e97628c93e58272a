# SPDX-License-Identifier: Apache-2.0
"""Draws random programs with hypothesis."""

from __future__ import annotations

import functools
import math
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, TypeVar

import hypothesis  # type: ignore[import-not-found, unused-ignore]
import torch

from differential import gloo_limits
from differential.operations import OPERATIONS
from differential.program import LAYOUTS, UNWAITED, Program, Step, World

MAX_STEPS = 8
# Most tensors are tiny. The others reach the protocols and algorithms for larger messages.
SIZE_LIMITS_BYTES = (0,) * 24 + (1 << 10,) * 3 + (1 << 14,) * 2 + (1 << 17,) * 2 + (1 << 20,)
RECEIVE_LIMITS_BYTES = (0, 0, 1 << 8, 1 << 13, 1 << 18, 1 << 20)  # of buffers for short messages
# These kinds of steps are rare because they cost new processes or connections.
EVENTS = (None,) * 11 + ("leave",) * 2 + ("destroy",) * 2
TAGS = (0, 1, 7, 65536, 2**31 - 1)

T = TypeVar("T")


@functools.cache
def _bare(name: str) -> Step:
    return Step(name)


@functools.cache
def _placements(name: str, world: World) -> Sequence[Step]:
    """Returns the operation with each group and root on which Gloo is deterministic."""
    ranks = range(world.ranks)
    groups = [tuple(rank for rank in ranks if mask >> rank & 1) for mask in range(1 << len(ranks))]
    steps = (
        Step(name, group, root=root) for group in groups for root in range(len(group or ranks))
    )
    return [step for step in steps if gloo_limits.is_deterministic(step, world)]


class _Generator:
    def __init__(
        self, draw: Any, operations: Sequence[str], by_name: bool, settings: Mapping[str, str]
    ) -> None:
        self._draw = draw
        self._settings = settings
        self._by_name = by_name
        self._operations = [n for n in operations if _bare(n).kind not in EVENTS]
        event = self._choice(EVENTS + ("leave",) * 8 if settings else EVENTS)
        self._events = [name for name in operations if _bare(name).kind == event]
        self._world = World(self._choice((2, 3, 3, 3, 4, 4, 4) if self._events else (2, 3, 4)))
        has_subgroups = settings.get("subgroups") != "off"
        self._foreign, self._from_stores, self._listens = (
            has_subgroups and self._chance(5) for _ in range(3)
        )
        # PyTorch's own Gloo has neither.
        self._foreign &= settings.get("tls") != "on" and settings.get("buffers") != "registered"
        self._steps: list[Step] = []
        self._reusable: list[int] = []  # the steps whose results later ones may take

    def program(self) -> Program:
        count = self._integer(5 if self._events else 1, MAX_STEPS)
        events = []
        if self._events:
            events = [self._integer(0, count - 3) for _ in range(self._choice((1, 1, 1, 2)))]
        for position in range(count):
            step = self._event() if position in events else self._step()
            if step:
                if not (position in events or self._raises(step) or step.completion == "output"):
                    self._reusable.append(len(self._steps))
                self._steps.append(step)
                self._world = self._world.after(step)
        flags = self._foreign, self._from_stores, self._listens
        return Program(self._world.ranks, tuple(self._steps), *flags)

    def _integer(self, low: int, high: int) -> int:
        return int(self._draw(hypothesis.strategies.integers(low, high)))

    def _choice(self, choices: Sequence[T]) -> T:
        return choices[self._integer(0, len(choices) - 1)]

    def _chance(self, one_in: int) -> bool:
        return self._integer(1, one_in) == one_in

    def _raises(self, step: Step) -> bool:
        return gloo_limits.must_raise(step, self._world)

    def _place(self, name: str) -> Step | None:
        steps = _placements(name, self._world)
        if self._settings.get("subgroups") == "off":
            steps = [step for step in steps if not step.group]
        elif (self._foreign or self._from_stores) and _bare(name).kind != "destroy":
            steps = [step for step in steps if step.group]
        if self._world.departed:
            raises = self._chance(3)
            steps = [step for step in steps if self._raises(step) == raises] or steps
        if self._world.destroyed and not self._chance(4):
            steps = [step for step in steps if self._world.is_destroyed(step.group)] or steps
        if self._chance(2):
            steps = [step for step in steps if not step.group] or steps
        elif self._chance(2):
            steps = [step for step in steps if len(step.group) > 1] or steps
        return self._choice(steps) if steps else None

    def _event(self) -> Step | None:
        name = self._choice(self._events)
        if _bare(name).kind == "destroy":
            step = self._place(name)
            return step and replace(step, root=0)
        steps = [step for step in _placements(name, self._world) if not step.group]
        return self._choice(steps) if steps else None

    def _name(self) -> str | None:
        """Chooses an operation. Favors those that have more cases than their few forms suggest."""
        names = self._operations
        if not self._world.departed:
            names = [name for name in names if _bare(name).kind != "departed_peer"]
        if () in self._world.destroyed or (self._world.destroyed and not self._chance(4)):
            ended = World(self._world.ranks, destroyed=frozenset([()]))
            names = [name for name in names if gloo_limits.is_deterministic(_bare(name), ended)]
        if self._chance(2 if self._world.departed else 8):
            names = [name for name in names if OPERATIONS[name].point_to_point] or names
        elif self._chance(16):
            kinds = ("all_reduce_sparse", "all_to_all_single_mixed")
            names = [name for name in names if _bare(name).kind in kinds] or names
        return self._choice(names) if names else None

    def _shape(self, dtype: str, accepts_empty: bool, limits: Sequence[int]) -> tuple[int, ...]:
        sizes = (2, 1, 3, 4, 5) * 3 + ((0,) if accepts_empty else ())
        shape = [self._choice(sizes) for _ in range(self._choice((1, 0, 1, 2, 2, 2, 3, 4, 4)))]
        limit_bytes = self._choice(limits)
        if limit_bytes and shape and all(shape):
            rows = limit_bytes // (math.prod(shape[1:]) * getattr(torch, dtype).itemsize)
            shape[0] = max(1, rows * self._choice((4, 3, 2)) // 4 + self._choice((0, 1, -1)))
        return tuple(shape)

    def _source(self, name: str, dtypes: Sequence[str]) -> int | None:
        """Chooses an earlier step whose tensors the operation accepts, or none."""
        candidates = [
            index
            for index, step in enumerate(self._steps)
            if index in self._reusable
            and step.dtype in dtypes
            and step.subclass in gloo_limits.subclasses(name)
            and (all(step.shape) or gloo_limits.accepts_empty(name))
        ]
        distance = self._choice((0, 0, 0, 1, 1, 2))
        return candidates[-distance] if 0 < distance <= len(candidates) else None

    def _step(self) -> Step | None:
        name = self._name()
        step = self._place(name) if name else None
        return step and self._with_completion(self._with_arguments(step))

    def _with_arguments(self, step: Step) -> Step:
        name, raises = step.operation, self._raises(step)
        operation = OPERATIONS[name]
        relaxed = not (self._by_name or raises or operation.blocking)
        short = relaxed and operation.point_to_point and self._chance(2)
        mixed = relaxed and not operation.point_to_point and step.kind != "barrier"
        mixed = mixed and self._chance(12)
        dtypes = gloo_limits.dtypes(name, operation.reduces)
        dtype = self._choice(dtypes)
        empty = gloo_limits.accepts_empty(name) and not raises
        limits: Sequence[int] = RECEIVE_LIMITS_BYTES if short else SIZE_LIMITS_BYTES
        if self._settings.get("lossless") == "on":
            limits = limits[-3:]  # it ignores small messages
        shape = self._shape(dtype, empty, limits)
        if mixed:
            shape = self._choice(((0,), (0,), (0, 3), (2, 0)))
        subclass = self._choice(("tensor", *gloo_limits.subclasses(name)))
        if self._settings.get("backend") == "python" and subclass == "async_collective":
            subclass = "tensor"
        source = None if mixed or raises else self._source(name, dtypes)
        if source is not None:
            earlier = self._steps[source]
            dtype, shape, subclass = earlier.dtype, earlier.shape, earlier.subclass
        return replace(
            step,
            dtype=dtype,
            op=self._choice(gloo_limits.reduce_ops(name, dtype) if operation.reduces else ["SUM"]),
            shape=shape,
            layouts=tuple(self._choice(LAYOUTS[:2] + LAYOUTS) for _ in range(self._integer(1, 3))),
            subclass=subclass,
            tag=self._choice(TAGS if operation.point_to_point else [0]),
            alias=self._chance(4),
            adjacent=self._chance(4),
            source=source,
            seed=self._integer(0, 255),
            short=short,
            mixed_dtypes=mixed,
        )

    def _with_completion(self, step: Step) -> Step:
        name = step.operation
        if OPERATIONS[name].blocking:
            return step
        if self._raises(step):
            return replace(step, completion=self._choice(("sync", "wait")))
        completion = self._choice(gloo_limits.completions(name))
        if completion == "sync":
            return step
        often = OPERATIONS[name].point_to_point or step.kind == "all_reduce_sparse"
        return replace(
            step,
            completion=completion,
            delay=self._integer(0, 4),
            drop=completion in UNWAITED and gloo_limits.can_drop(name) and self._chance(2),
            first=gloo_limits.returns_at_once(name) and self._chance(2 if often else 8),
        )


def _similar(program: Program, other: Program) -> bool:
    """Detects the small mutations with which hypothesis follows up each new example."""
    known = {(step.operation, step.seed) for step in other.steps}
    return 2 * sum((s.operation, s.seed) in known for s in program.steps) >= len(program.steps)


class _Stop(BaseException):
    """Leaves hypothesis, which would run the example again after an Exception."""


def generate(
    operations: Sequence[str],
    seed: int,
    limit: int,
    check: Callable[[Program], bool],
    by_name: bool = False,
    settings: Mapping[str, str] | None = None,
) -> None:
    """Passes up to `limit` programs of the named operations to `check`, until it returns True.

    With `by_name`, sizes and dtypes agree between ranks, as hocket requires under its own name.
    `settings` is a configuration of tests/support/configurations.py.
    """
    previous, count = Program(0, ()), 0

    def draw_program(draw: Any) -> Program:
        return _Generator(draw, operations, by_name, settings or {}).program()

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

    limits = hypothesis.settings(
        max_examples=20 * limit,
        phases=[hypothesis.Phase.generate],
        database=None,
        deadline=None,
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    programs = hypothesis.strategies.composite(draw_program)()
    test = hypothesis.seed(seed)(limits(hypothesis.given(programs)(example)))
    with tempfile.TemporaryDirectory(prefix="hypothesis-") as home:
        hypothesis.configuration.set_hypothesis_home_dir(home)  # not the working directory
        try:
            test()
        except _Stop as stop:
            if stop.__cause__:
                raise stop.__cause__ from None
        finally:
            hypothesis.configuration.set_hypothesis_home_dir(None)
