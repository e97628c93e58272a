# SPDX-License-Identifier: Apache-2.0
"""Collects measurements of all libraries at one core-to-core latency.

On a virtual machine that latency can triple from one second to the next, and the time of a call
with it. The fastest of several libraries would then be the one that was lucky.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable
from typing import NamedTuple

from bounds import MAX_LATENCY_CHANGE

EXTRA_ROUNDS = 4  # at most, for each round that is asked for
QUANTILES = {"low": 0.05, "usual": 0.5, "high": 0.95}

Case = tuple[str, int]  # pattern and bytes


class Sample(NamedTuple):
    us: float
    latency_before_us: float
    latency_after_us: float

    def distance(self, latency_us: float) -> float:
        """Returns the largest factor by which its latency differed from this one."""
        return math.exp(max(abs(math.log(us / latency_us)) for us in self[1:]))


def collect(
    cases: dict[str, list[Case]],
    run: Callable[[str, list[Case]], dict[Case, Sample]],
    rounds: int,
    latency: str,
) -> tuple[dict[Case, dict[str, list[float]]], float]:
    """Runs each library's cases in interleaved rounds, then repeats those measured at another
    latency. Returns `rounds` times by case and library, and the latency."""
    samples: dict[str, dict[Case, list[Sample]]] = {
        name: {case: [] for case in its} for name, its in cases.items()
    }
    order, reference_us = list(cases), 0.0

    def is_complete(found: list[Sample]) -> bool:
        if not reference_us:
            return False
        return sum(s.distance(reference_us) <= MAX_LATENCY_CHANGE for s in found) >= rounds

    for number in range(1, rounds * (1 + EXTRA_ROUNDS * (rounds > 1)) + 1):
        for name in order:
            missing = [case for case, found in samples[name].items() if not is_complete(found)]
            for case, sample in (run(name, missing) if missing else {}).items():
                samples[name][case].append(sample)
        order.append(order.pop(0))
        if number == rounds:
            seen = sorted(
                s.latency_after_us for its in samples.values() for f in its.values() for s in f
            )
            reference_us = seen[int(QUANTILES[latency] * len(seen))]

    times: dict[Case, dict[str, list[float]]] = {}
    for name, its in samples.items():
        if short := sum(not is_complete(found) for found in its.values()):
            print(f"bench: {name}: {short} cases include another latency", file=sys.stderr)
        for case, found in its.items():
            found.sort(key=lambda s: max(s.distance(reference_us), MAX_LATENCY_CHANGE))
            times.setdefault(case, {})[name] = [s.us for s in found[:rounds]]
    return times, reference_us
