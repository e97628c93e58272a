# SPDX-License-Identifier: Apache-2.0
"""Runs limits.c: the hardware bounds, and the core-to-core latency around each measurement."""

from __future__ import annotations

import json
import os
from argparse import Namespace
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

from common import Result, interleave, output

MAX_TRIES, MAX_LATENCY_CHANGE = 3, 1.6


def build_limits(args: Namespace) -> None:
    source = Path(__file__).with_name("limits.c")
    output(["cc", "-O3", "-march=native", source, "-o", args.out / "limits", "-pthread"])


def limits(args: Namespace, *copy_sizes: int) -> dict[str, Any]:
    """Returns the hardware bounds of limits.c; none on a single CPU."""
    if len(os.sched_getaffinity(0)) < 2:
        return {}
    return dict(json.loads(output([args.out / "limits", *copy_sizes])))


def core_latency(args: Namespace) -> float:
    """Skips the probe, which is slow on a busy machine, for a quick run of one round."""
    return float(limits(args, 0).get("line_us", 1)) if args.rounds > 1 else 1


def interleave_at_stable_latency(
    names: Collection[str], run: Callable[[str], Result], args: Namespace
) -> dict[str, list[Result]]:
    """Repeats a run if the core-to-core latency is not that of the start of its round."""
    latency, round_latency, runs = core_latency(args), 0.0, 0

    def run_until_stable(name: str) -> Result:
        nonlocal latency, round_latency, runs
        if runs % len(names) == 0:
            round_latency = latency
        runs += 1
        for _ in range(MAX_TRIES):
            result = run(name)
            seen = [round_latency, latency, latency := core_latency(args)]
            if max(seen) <= MAX_LATENCY_CHANGE * min(seen):
                break
        return result

    return interleave(names, args.rounds, run_until_stable)
