# SPDX-License-Identifier: Apache-2.0
"""Runs Ray Train, ray.util.collective and the recipes of docs/ray.md on a two-node Ray cluster."""

from __future__ import annotations

import argparse
import re
import sys
import time
from pathlib import Path

import ray_cluster
from ray_cluster import ROOT, Nodes

PAGE = (ROOT / "docs/ray.md").read_text()
TRAINING = "python -m ray_training"


def recipe(part: str) -> str:
    """Returns the command of the manual that contains `part`."""
    (command,) = (block for block in re.findall(r"```sh\n(.*?)\n```", PAGE, re.S) if part in block)
    return command


# Name, shell command, a pattern that its output must contain, and whether --quick runs it.
CASES = [
    ("collective groups", "python -m ray_groups", "passed: stale_id", True),
    (
        "HOCKET_REPLACE in the driver: a killed worker is named, the retry reaches the losses",
        recipe("HOCKET_REPLACE").replace("python train.py", f"{TRAINING} replace"),
        "passed: replace",
        True,
    ),
    ("TorchConfig: a worker's exception is visible", f"{TRAINING} exception", "passed", False),
    ("TorchConfig: retry, losses and settings", f"{TRAINING} config", "passed", False),
    ("a worker on Gloo fails the run", f"{TRAINING} gloo_remains", "passed", False),
    ("HOCKET_REPLACE=off", f"HOCKET_REPLACE=off {TRAINING} replace_off", "passed", False),
    ("recipe: collective", recipe("ray_collective.py"), r"sums: \[\[3.0", False),
    ("recipe: Ray Train", recipe("ray_train.py"), "rank 1 on hocket: loss", False),
]


def report(name: str, has_passed: bool, details: str) -> bool:
    print(f"ok: {name}" if has_passed else f"FAILED: {name}\n{details}", flush=True)
    return has_passed


def run_case(nodes: Nodes, name: str, command: str, pattern: str) -> bool:
    begin = time.monotonic()
    result = nodes.run(0, "bash", "-c", command, timeout=600)
    has_passed = result.returncode == 0 and bool(re.search(pattern, result.stdout))
    return report(f"{name} ({time.monotonic() - begin:.0f} s)", has_passed, result.stdout[-8000:])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=Path, required=True)
    parser.add_argument("--quick", action="store_true")
    arguments = parser.parse_args()
    build = arguments.build.resolve()
    packages = ray_cluster.install(build)
    with Nodes(2) as nodes:
        (nodes.folder / "examples").symlink_to(ROOT / "examples")
        ray_cluster.start(nodes, build, packages)
        results = [
            run_case(nodes, name, command, pattern)
            for name, command, pattern, is_quick in CASES
            if is_quick or not arguments.quick
        ]
        attempts = [ray_cluster.unrouted_attempts(nodes, node) for node in range(2)]
        name = "no process tried to reach an address outside the cluster"
        results.append(report(name, not any(attempts), f"attempts by node: {attempts}"))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
