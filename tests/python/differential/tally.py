# SPDX-License-Identifier: Apache-2.0
"""Counts of what a campaign has compared, which show that it was not vacuous."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Sequence

import torch

from differential import gloo_limits
from differential.interpreter import Observations
from differential.operations import OPERATIONS
from differential.program import COMPLETIONS, LAYOUTS, SERVER_FLAGS, SUBCLASSES, Program, Step

MAX_GLOO_FAILURE_RATE = 0.01

_REQUIRED = {
    "ranks": ("2", "3", "4"),
    "group": ("default", "subgroup", "size 1"),
    "dtype": gloo_limits.FLOATS + gloo_limits.INTEGERS + gloo_limits.COMPLEX,
    "op": ("SUM", "AVG", "PRODUCT", "MIN", "MAX", "BAND", "BOR", "BXOR"),
    "size": ("0-dim", "empty", "< 1 KiB", "< 256 KiB", ">= 256 KiB"),
    "layout": LAYOUTS,
    "subclass": SUBCLASSES,
    "completion": COMPLETIONS,
    "feature": ("earlier result", "overlap", "alias", "adjacent"),
}
# Kinds of programs. The report also lists rarer ones, which a short campaign may lack.
_KINDS = (
    "read after a barrier",
    "polled output",
    "dropped Work",
    "sparse, root first",
    *SERVER_FLAGS,
)
_REPLACEMENT_KINDS = (
    "short message",
    "message of another dtype",
    "empty with mixed dtypes",
    "rank without data",
    "split sizes on some ranks",
    "continues after a rank left",
    "needs a rank that left",
    "work after destroying a subgroup",
    "work after destroying all groups",
)


def _size_class(step: Step) -> str:
    size = math.prod(step.shape) * getattr(torch, step.dtype).itemsize
    if not step.shape or not size:
        return "empty" if step.shape else "0-dim"
    return "< 1 KiB" if size < 1 << 10 else "< 256 KiB" if size < 1 << 18 else ">= 256 KiB"


class Tally:
    def __init__(self, operations: Sequence[str], by_name: bool = False) -> None:
        self.programs: set[Program] = set()
        self.gloo_failures: list[tuple[Program, str]] = []
        self.counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._required = {"operation": tuple(operations)}
        usable = {name for name, op in OPERATIONS.items() if not (by_name and op.replacement_only)}
        if set(operations) == usable:  # a subset may lack any property
            self._required.update(_REQUIRED, kind=_KINDS + (() if by_name else _REPLACEMENT_KINDS))

    def add(self, program: Program, observations: list[Observations]) -> None:
        """Records a program whose results were equal. Counts steps, but programs for a kind."""
        self.programs.add(program)
        kinds = {f"rank leaves by {step.form}" for step in program.steps if step.kind == "leave"}
        kinds |= {flag for flag in SERVER_FLAGS if getattr(program, flag)}
        for index, step in enumerate(program.steps):
            features = {name for rank in observations for name in rank.get((index, "features"), ())}
            keys = [
                ("operation", step.operation),
                ("ranks", str(program.ranks)),
                ("group", {0: "default", 1: "size 1"}.get(len(step.group), "subgroup")),
                ("completion", step.completion),
                *features,
            ]
            if any(category == "layout" for category, _ in features):
                keys += [("dtype", step.dtype), ("subclass", step.subclass)]
                keys.append(("size", _size_class(step)))
            if OPERATIONS[step.operation].reduces:
                keys.append(("op", step.op))
            for category, name in keys:
                if category == "kind":
                    kinds.add(name)
                else:
                    self.counts[category][name] += 1
        self.counts["kind"].update(kinds)

    def uncovered(self) -> list[str]:
        """Returns the operations and properties that no compared step had."""
        return [
            f"{category} {name}"
            for category, names in self._required.items()
            for name in names
            if not self.counts[category][name]
        ]

    def gaps(self, programs: int) -> list[str]:
        """Returns the reasons why the campaign proves less than `programs` programs should."""
        gaps = [f"never compared: {name}" for name in self.uncovered()]
        if len(self.programs) < programs:
            gaps.append(f"compared only {len(self.programs)} of {programs} programs")
        if len(self.gloo_failures) > MAX_GLOO_FAILURE_RATE * programs:
            gaps.append(f"Gloo failed on {len(self.gloo_failures)} programs")
        return gaps

    def report(self) -> str:
        lines = [f"Gloo failed: {p.to_json()}\n{error}" for p, error in self.gloo_failures]
        for category in ("operation", *_REQUIRED, "short message bytes"):
            counts = sorted(self.counts[category].items())
            lines.append(f"{category}: " + ", ".join(f"{name} {count}" for name, count in counts))
        lines.append("programs of each kind:")
        lines += [f"{count:6} {name}" for name, count in sorted(self.counts["kind"].items())]
        steps = sum(self.counts["operation"].values())
        lines.append(
            f"{len(self.programs)} distinct programs with {steps} operations gave equal results; "
            f"Gloo failed on {len(self.gloo_failures)} others"
        )
        return "\n".join(lines)
