# SPDX-License-Identifier: Apache-2.0
"""The two test tiers. HOCKET_TEST_SAMPLE is `all`, or the seed of a sample (default: 0).

A sample is a subset of what the full tier runs, so no seed fails where the full tier passes.
"""

from __future__ import annotations

import argparse
import os
import random
import re
from collections.abc import Iterable
from typing import TypeVar

T = TypeVar("T")

SETTING = os.environ.get("HOCKET_TEST_SAMPLE") or "0"
FULL = SETTING == "all"
if not (FULL or SETTING.isdecimal()):
    raise SystemExit(f"HOCKET_TEST_SAMPLE={SETTING}: give a number, or all")


def sample(items: Iterable[T], count: int, salt: str = "") -> list[T]:
    """Returns `count` of the items in their order, or all of them in the full tier."""
    population = list(items)
    if FULL or count >= len(population):
        return population
    chosen = random.Random(f"{SETTING} {salt}").sample(range(len(population)), count)
    return [population[index] for index in sorted(chosen)]


def shard(text: str) -> slice:
    """Parses the K/N of --shard: every Nth item, starting with the Kth."""
    match = re.fullmatch(r"(\d+)/(\d+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError(f"{text}: give K/N with K from 1 to N, such as 2/3")
    return slice(int(match[1]) - 1, None, int(match[2]))
