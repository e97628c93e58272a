#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""`hocket doctor DIR` finds a planted fault for each check, and none in healthy jobs.

run_trace_checks.py BIN [--healthy N]    --healthy: only the healthy jobs, N times in a row
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

Checks = dict[str, dict[str, Any]]
NAMES = ["straggler", "topology", "bucket-size", "overlap", "compression", "accumulation"]
TWO_HOSTS = "-n 2 --hosts-of 1 --pace 200mbit"
FOUR_RANKS = "-n 4 --hosts-of 2 --pace 200mbit"

parser = argparse.ArgumentParser(usage=__doc__)
parser.add_argument("bin", type=Path)
parser.add_argument("--healthy", type=int)
ARGS = parser.parse_args()
HOCKET, PROGRAM = ARGS.bin / "hocket", ARGS.bin / "training_rank"
WORK = tempfile.TemporaryDirectory()


def trace(launch: str, settings: str = "", **env: str) -> Path:
    folder = tempfile.mkdtemp(dir=WORK.name)
    command = [HOCKET, "run", *launch.split(), "--bind", "none", "--", PROGRAM, *settings.split()]
    env = {**os.environ, "HOCKET_TRACE": folder, **env}
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return Path(folder)


def doctor(folder: Path, *options: str) -> Checks:
    done = subprocess.run([HOCKET, "doctor", folder, "--json", *options], capture_output=True)
    assert done.returncode in (0, 1) and not done.stderr, done.stderr
    checks = {check["name"]: check for check in json.loads(done.stdout)["checks"]}
    assert list(checks)[: len(NAMES)] == NAMES, checks
    assert done.returncode == bool(having(checks, "problem")), checks
    return checks


def having(checks: Checks, verdict: str) -> set[str]:
    return {name for name, check in checks.items() if check["verdict"] == verdict}


def expect(checks: Checks, name: str, verdict: str, *patterns: str) -> None:
    check = checks[name]
    text = f"{check['measured']}\n{check['remedy']}"
    found = check["verdict"] == verdict and all(re.search(pattern, text) for pattern in patterns)
    assert found, f"{name}: expected {verdict} with {patterns}: {json.dumps(checks, indent=1)}"
    assert verdict != "problem" or (check["remedy"] and check["speedup"] >= 1.1), check


def expect_healthy(checks: Checks) -> None:
    assert not having(checks, "problem"), json.dumps(checks, indent=1)


def healthy_hosts() -> None:
    checks = doctor(trace("-n 4 --hosts-of 2 --pace 1gbit", "forward_ms=60"))
    expect_healthy(checks)
    assert having(checks, "ok") == set(NAMES), checks
    # The layers are equal, so only the pauses tell the steps apart.
    expect(checks, "bucket-size", "ok", r"0\.5 MiB per step in 8 all_reduces")
    expect(checks, "topology", "ok", "on 2 hosts, with 1.00 times")


def healthy_single_host() -> None:
    checks = doctor(trace("-n 3", "forward_ms=60"))
    expect_healthy(checks)
    for name in "topology", "compression":
        expect(checks, name, "skipped", "one host")


def large_buckets() -> None:
    checks = doctor(trace(TWO_HOSTS, "layers=2 kib=1024 forward_ms=70 backward_ms=90"))
    expect(checks, "bucket-size", "problem", "in 2 all_reduces", r"smaller.*bucket_cap_mb=0\.")
    expect(checks, "overlap", "ok", "see bucket-size")


def small_buckets() -> None:
    settings = "layers=200 kib=1 mode=1 forward_ms=3 backward_ms=0"
    checks = doctor(trace("-n 4 --hosts-of 1", settings))
    expect(checks, "bucket-size", "problem", "larger", "bucket_cap_mb=", "hocket/train.h")


def blocking_calls() -> None:
    checks = doctor(trace(TWO_HOSTS, "kib=256 mode=1 forward_ms=50 backward_ms=80"))
    expect(checks, "overlap", "problem", "hides 0 %", "all_reduces block", "hk_buckets_ready")


def late_calls() -> None:
    checks = doctor(trace(TWO_HOSTS, "kib=256 mode=2 forward_ms=50 backward_ms=80"))
    expect(checks, "overlap", "problem", "start after backward")


def slow_link() -> None:
    checks = doctor(trace(TWO_HOSTS, "kib=512 forward_ms=40 backward_ms=8"))
    expect(checks, "compression", "problem", "as f32", "HOCKET_WIRE=int8\\.", "numerics")
    expect(checks, "topology", "skipped", "one rank")


def small_batch() -> None:
    settings = "kib=1024 forward_ms=30 backward_ms=0"
    checks = doctor(trace(TWO_HOSTS, settings, HOCKET_WIRE="int8"))
    expect(checks, "compression", "ok", "as int8")
    expect(checks, "accumulation", "problem", "no_sync", "batch size")
    assert 1.2 <= checks["accumulation"]["speedup"] <= 4, checks


def flat_algorithm() -> None:
    settings = "layers=1 kib=1024 forward_ms=10 backward_ms=0"
    checks = doctor(trace(FOUR_RANKS, settings, HOCKET_ALGO="all_reduce:ring"))
    expect(checks, "topology", "problem", "as ring on 2 hosts, with 1.50 times", "hierarchical")
    expect(checks, "compression", "problem", "and unset HOCKET_ALGO")
    expect(checks, "combined", "problem", "topology, .*compression")
    assert checks["combined"]["speedup"] == max(c["speedup"] or 0 for c in checks.values()), checks


def straggler() -> None:
    checks = doctor(trace(FOUR_RANKS, "kib=4 slow_from=3 slow_ms=60"))
    expect(checks, "straggler", "problem", "rank 3 is the latest", "give rank 3")
    assert having(checks, "problem") == {"straggler"}, checks


def slow_host_with_varying_sizes() -> None:
    checks = doctor(trace(FOUR_RANKS, "kib=4 slow_from=2 slow_ms=60 grows=1"))
    expect(checks, "straggler", "problem", "rank [23] is the latest", "2 ranks are late")


def sharded() -> None:
    checks = doctor(trace("-n 2", "sharded=1"))
    for name in "bucket-size", "overlap":
        expect(checks, name, "skipped", "FSDP")


def too_short() -> None:
    for launch, settings, reason in ("-n 2", "steps=4", "too few steps"), ("-n 1", "steps=1", "no"):
        checks = doctor(trace(launch, f"layers=1 {settings}"))
        for name in NAMES:
            expect(checks, name, "skipped", reason)


def partial() -> None:
    folder = trace("-n 2", "layers=1 forward_ms=5 backward_ms=0 steps=40")
    file = max(folder.iterdir())
    whole = file.read_bytes()
    file.write_bytes(whole[: len(whole) // 2])
    assert "of a partial trace" in doctor(folder, "--partial")["accumulation"]["measured"]
    file.write_bytes(whole[: len(whole) // 12])
    expect(doctor(folder, "--partial"), "straggler", "skipped", "partial")
    file.unlink()
    expect(doctor(folder), "straggler", "skipped", "files of some ranks are missing")
    shutil.rmtree(folder)


HEALTHY = [healthy_hosts, healthy_single_host]
FAULTS = [large_buckets, blocking_calls, late_calls, slow_link, small_batch, flat_algorithm]
FAULTS += [straggler, slow_host_with_varying_sizes, sharded, small_buckets, too_short, partial]


def passes(case: Callable[[], None]) -> bool:
    try:
        case()
    except AssertionError as error:
        print(f"FAILED {case.__name__}: {error}")
        return False
    return True


def main() -> int:
    cases = HEALTHY * ARGS.healthy if ARGS.healthy else HEALTHY + FAULTS
    with WORK, ThreadPoolExecutor(1 if ARGS.healthy else 4) as pool:
        passed = sum(pool.map(passes, cases))
    print(f"{passed} of {len(cases)} jobs were judged as expected")
    return passed < len(cases)


if __name__ == "__main__":
    sys.exit(main())
