#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Checks recovery.pml: it must hold in each configuration, and fail with each planted error."""

import argparse
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))

from sample import shard
from spin import errors

# Configurations, as macro definitions. The model has 3 members unless they say otherwise.
SMALL = [
    "NEWCOMERS=1 CRASHES=1",
    "MEMBERS=2 NEWCOMERS=1 CUTS=1",
    "MEMBERS=2 NEWCOMERS=1 CRASHES=2 ONE_HOST",
    "MEMBERS=1 NEWCOMERS=2 CRASHES=1",
    "PAUSES=1 ABORTS=1",
]
LARGE = [
    "PAUSES=1 CRASHES=1",
    "CRASHES=1 CUTS=1",
    "MEMBERS=4 CRASHES=3 STEPS=2 ONE_HOST",
    "MEMBERS=4 CUTS=1",
    "CRASHES=1 CUTS=1 ONE_HOST",
    "MEMBERS=2 NEWCOMERS=1 CRASHES=1 CUTS=1 ONE_HOST",
    "NEWCOMERS=1 CUTS=1",
    "NEWCOMERS=1 CRASHES=2 ONE_HOST",
    "MEMBERS=2 NEWCOMERS=2 CRASHES=1 ABORTS=1",
    "MEMBERS=2 NEWCOMERS=1 CRASHES=1 CUTS=1 STEPS=2 GROW_STEP=2",
]
# Each planted error, and a configuration that must expose it.
PLANTED = {
    "NO_QUORUM": "MEMBERS=2 CUTS=1",
    "NO_RESIGNATION": "PAUSES=1 ABORTS=1",
    "NO_TRANSFER": "CRASHES=1",
    "REUSED_ATTEMPT": "MEMBERS=2 ABORTS=1",
    "STALE_LINKS": "CUTS=1",
    "NO_JOINT_QUORUM": "MEMBERS=2 NEWCOMERS=1 CUTS=1",
    "EARLY_JOINING": "MEMBERS=1 NEWCOMERS=2 CRASHES=1",
    "NO_STATE_HOLDER": "MEMBERS=1 NEWCOMERS=1 CRASHES=1 ONE_HOST",
}


def check(large: bool, part: slice, folder: str) -> int:
    """Prints one line for each run, and returns the number of wrong results."""
    model = Path(__file__).resolve().with_suffix(".pml")
    # Partial order reduction gains little, as nearly all state is global.
    cflags = "-DNOREDUCE" + (" -O2 -DCOLLAPSE -DMEMLIM=6000" if large else "")
    wrong = 0
    for macros in (LARGE if large else SMALL)[part]:
        found, states = errors(model, macros, folder, cflags)
        verdict = "does not hold" if found else f"{states} states"
        print(f"{model.name}: {macros}: {verdict}", flush=True)
        wrong += found
    for planted, macros in {} if large else PLANTED.items():
        found, _ = errors(model, f"{planted} {macros}", folder, cflags)
        print(f"{model.name}: planted error {planted}: {'found' if found else 'not found'}")
        wrong += not found
    return wrong


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--large", action="store_true", help="larger configurations (minutes)")
    parser.add_argument("--shard", type=shard, default="1/1", metavar="K/N", help="every Nth one")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        sys.exit(check(args.large, args.shard, scratch) > 0)
