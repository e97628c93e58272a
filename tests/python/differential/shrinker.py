# SPDX-License-Identifier: Apache-2.0
"""Reduces a failing program to a minimal one.

Each failure restarts the ranks, and a hang costs a timeout. hypothesis's own shrinker needs
hundreds of failing runs; deleting steps and resetting fields needs about twenty.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

from differential import gloo_limits
from differential.program import SERVER_FLAGS, Program, Step


def _without_step(program: Program, index: int) -> Program:
    def renumber(step: Step) -> Step:
        if step.source is None or step.source < index:
            return step
        return replace(step, source=None if step.source == index else step.source - 1)

    rest = program.steps[:index] + program.steps[index + 1 :]
    return replace(program, steps=tuple(map(renumber, rest)))


def _simpler_steps(step: Step) -> Iterator[Step]:
    default = Step(step.operation)
    for name in step.arguments():
        if name != "operation":
            yield replace(step, **{name: getattr(default, name)})
    if len(step.layouts) > 1:
        yield from (replace(step, layouts=(layout,)) for layout in step.layouts)
    if step.shape and step.shape[0] > 4:
        yield replace(step, shape=(step.shape[0] // 4, *step.shape[1:]))


def _simpler_programs(program: Program) -> Iterator[Program]:
    steps = program.steps
    if len(steps) > 1:
        yield from (replace(program, steps=(replace(step, source=None),)) for step in steps)
        yield from (_without_step(program, index) for index in range(len(steps)))
    for flag in SERVER_FLAGS:
        if getattr(program, flag):
            yield replace(program, **{flag: False})  # type: ignore[arg-type]
    needed = max(2, *(1 + max((step.root, *step.group)) for step in steps))
    yield from (replace(program, ranks=ranks) for ranks in range(needed, program.ranks))
    for index, step in enumerate(steps):
        for simpler in _simpler_steps(step):
            yield replace(program, steps=(*steps[:index], simpler, *steps[index + 1 :]))


def _is_deterministic(program: Program) -> bool:
    return all(map(gloo_limits.is_deterministic, program.steps, program.worlds()))


def shrink(program: Program, fails: Callable[[Program], bool]) -> Program:
    """Returns a program that `fails`, and that no single simplification keeps failing."""
    tried = {program}
    while True:
        for candidate in _simpler_programs(program):
            if candidate not in tried and _is_deterministic(candidate):
                tried.add(candidate)
                if fails(candidate):
                    program = candidate
                    break
        else:
            return program
