# SPDX-License-Identifier: Apache-2.0
"""Runs programs on Gloo and on a candidate backend, and compares the results."""

from __future__ import annotations

import contextlib
import shlex
from collections.abc import Sequence
from dataclasses import replace

from differential import generator, shrinker
from differential.cluster import Backend, Cluster, RankFailure
from differential.interpreter import Observations
from differential.operations import OPERATIONS
from differential.program import Program
from differential.tally import Tally

GLOO = Backend("gloo", reference=True)
MAX_REPORTED_DIFFERENCES = 4


class Difference(Exception):
    """The candidate failed, or gave other results, on a program that Gloo completed."""

    def __init__(self, program: Program, details: str, candidate: Backend) -> None:
        options = "--by-name --replay" if candidate.by_name else "--replay"
        if candidate.settings:
            options = f"--settings {shlex.quote(candidate.settings)} {options}"
        replay = f"tests/python/differential/main.py {options} {shlex.quote(program.to_json())}"
        super().__init__(f"{details}\nReplay with:\n  scripts/with_torch build {replay}")
        self.program = program


def _without_exits(program: Program) -> Program:
    """Saves forking the reference's ranks again.

    However a rank leaves, Gloo's peers see only closed sockets. Gloo as the candidate checks that.
    """
    steps = tuple(
        replace(step, operation="leave.destroy") if step.kind == "leave" else step
        for step in program.steps
    )
    return replace(program, steps=steps)


def _discard_all_gather_futures(program: Program, ranks: list[Observations]) -> None:
    """Under hocket's own name, the future of an all_gather holds the outputs in another form."""
    for index, step in enumerate(program.steps):
        if step.kind.startswith("all_gather"):
            for observations in ranks:
                observations.pop((index, "future values"), None)


def _differences(expected: list[Observations], actual: list[Observations]) -> list[str]:
    return [
        f"rank {rank}, step {key[0]}, {key[1]}:\n"
        f"  Gloo:      {gloo.get(key)!s:.1500}\n  candidate: {actual[rank].get(key)!s:.1500}"
        for rank, gloo in enumerate(expected)
        for key in {**gloo, **actual[rank]}
        if gloo.get(key) != actual[rank].get(key)
    ]


class Campaign(contextlib.ExitStack):
    """Owns the rank processes, so use it in a with statement."""

    def __init__(self, candidate: Backend, operations: Sequence[str] = tuple(OPERATIONS)) -> None:
        super().__init__()
        self._candidate, self._by_name = candidate, candidate.by_name
        if self._by_name:
            operations = [name for name in operations if not OPERATIONS[name].replacement_only]
        self.tally = Tally(operations, self._by_name)
        self._operations = operations
        self._references = {ranks: Cluster(GLOO, ranks) for ranks in (2, 3, 4)}
        self._candidates = {ranks: Cluster(candidate, ranks) for ranks in (2, 3, 4)}
        for cluster in [*self._references.values(), *self._candidates.values()]:
            self.callback(cluster.stop)

    def candidate_is_native(self) -> bool:
        self._candidates[2].start()
        return self._candidates[2].native

    def compare(self, program: Program) -> None:
        """Adds the program to the tally, or raises Difference."""
        try:
            expected = self._references[program.ranks].run(_without_exits(program))
        except RankFailure as failure:
            self.tally.gloo_failures.append((program, str(failure)))
            return
        try:
            actual = self._candidates[program.ranks].run(program, expected)
        except RankFailure as failure:
            raise Difference(program, str(failure), self._candidate) from None
        if self._by_name:
            _discard_all_gather_futures(program, expected + actual)
        if differences := _differences(expected, actual):
            self._candidates[program.ranks].stop()  # its state may affect later programs
            details = "\n".join(differences[:MAX_REPORTED_DIFFERENCES])
            raise Difference(program, details, self._candidate)
        self.tally.add(program, actual)

    def run(self, programs: int, seed: int) -> None:
        """Compares `programs` distinct programs, and more until everything is covered.

        Raises the first Difference.
        """

        def check(program: Program) -> bool:
            if program not in self.tally.programs:
                self.compare(program)
            return len(self.tally.programs) >= programs and not self.tally.uncovered()

        generator.generate(self._operations, seed, 2 * programs + 1000, check, self._by_name)

    def shrink(self, difference: Difference) -> Difference:
        """Returns the difference that a minimal program shows."""
        found = {difference.program: difference}

        def fails(program: Program) -> bool:
            try:
                self.compare(program)
            except Difference as smaller:
                found[program] = smaller
            return program in found

        return found[shrinker.shrink(difference.program, fails)]
