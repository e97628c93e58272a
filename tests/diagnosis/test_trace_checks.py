# SPDX-License-Identifier: Apache-2.0
"""`hocket doctor DIR` finds a planted fault for each check, and none in healthy jobs.

Verdicts depend on measured times, which other processes distort. So each such case runs on a
recorded trace of training_rank.c. `make bench NAME=verdicts` passes --live, which runs only these
cases, on new traces. With BLESS=1, a live case that passes replaces its recording. --rounds repeats
each healthy job.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import job
import pytest
from flight_jobs import BUILD, HOCKET

Trace = Callable[..., Path]
Checks = dict[str, dict[str, Any]]
NAMES = ["straggler", "topology", "bucket-size", "overlap", "compression", "accumulation"]
TWO_HOSTS = "-n 2 --hosts-of 1 --pace 200mbit"
FOUR_RANKS = "-n 4 --hosts-of 2 --pace 200mbit"
RECORDINGS = Path(__file__).with_name("traces")


def unpack(recording: Path, folder: Path) -> None:
    with tarfile.open(recording) as archive:
        for member in archive:
            (folder / member.name).write_bytes(archive.extractfile(member).read())


@pytest.fixture
def live_trace(tmp_path_factory: pytest.TempPathFactory) -> Trace:
    def run(launch: str, settings: str = "", **variables: str) -> Path:
        folder = tmp_path_factory.mktemp("trace")
        program = [BUILD / "tests/training_rank", *settings.split()]
        command = [HOCKET, "run", *launch.split(), "--bind", "none", "--", *program]
        variables.setdefault("HOCKET_LOSSLESS", "off")  # its gradients are zeros
        done = job.run(command, {"HOCKET_TRACE": folder, **variables}, timeout_s=120)
        assert done.returncode == 0, done.stdout
        return folder

    return run


@pytest.fixture
def trace(request: pytest.FixtureRequest, live_trace: Trace, tmp_path: Path) -> Iterator[Trace]:
    recording = RECORDINGS / f"{request.node.originalname.removeprefix('test_')}.tar.xz"
    folders, failures = [], request.session.testsfailed

    def get(*arguments: str, **variables: str) -> Path:
        if request.config.getoption("live"):
            folders.append(live_trace(*arguments, **variables))
            return folders[-1]
        unpack(recording, tmp_path)
        return tmp_path

    yield get
    if folders and os.environ.get("BLESS") and request.session.testsfailed == failures:
        with tarfile.open(recording, "w:xz") as archive:
            for file in sorted(folders[-1].iterdir()):
                archive.add(file, file.name)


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
    print(f"\n{name}: {check['verdict']} {check['measured']}\n  expected: {verdict}", *patterns)
    found = check["verdict"] == verdict and all(re.search(pattern, text) for pattern in patterns)
    assert found, f"{name}: expected {verdict} with {patterns}: {json.dumps(checks, indent=1)}"
    assert verdict != "problem" or (check["remedy"] and check["speedup"] >= 1.1), check


def expect_healthy(checks: Checks) -> None:
    assert not having(checks, "problem"), json.dumps(checks, indent=1)


def test_healthy_hosts(trace: Trace, rounds: int) -> None:
    for _ in range(rounds):
        checks = doctor(trace("-n 4 --hosts-of 2 --pace 1gbit", "forward_ms=60"))
        expect_healthy(checks)
        assert having(checks, "ok") == set(NAMES), checks
        # The layers are equal, so only the pauses tell the steps apart.
        expect(checks, "bucket-size", "ok", r"0\.5 MiB per step in 8 all_reduces")
        expect(checks, "topology", "ok", "on 2 hosts, with 1.00 times")


def test_link_rate_is_per_host(tmp_path: Path) -> None:
    unpack(RECORDINGS / "healthy_hosts.tar.xz", tmp_path)  # two ranks per host
    checks = doctor(tmp_path, "--link-rate", "1400mbit")
    assert checks == doctor(tmp_path, "--link", "700mbit")
    assert checks != doctor(tmp_path, "--link", "1400mbit")


def test_healthy_single_host(trace: Trace, rounds: int) -> None:
    for _ in range(rounds):
        checks = doctor(trace("-n 3", "forward_ms=60"))
        expect_healthy(checks)
        for name in "topology", "compression":
            expect(checks, name, "skipped", "one host")


def test_large_buckets(trace: Trace) -> None:
    checks = doctor(trace(TWO_HOSTS, "layers=2 kib=1024 forward_ms=70 backward_ms=90"))
    expect(checks, "bucket-size", "problem", "in 2 all_reduces", r"smaller.*bucket_cap_mb=0\.")
    expect(checks, "overlap", "ok", "see bucket-size")


def test_small_buckets(trace: Trace) -> None:
    settings = "layers=200 kib=1 mode=1 forward_ms=3 backward_ms=0"
    checks = doctor(trace("-n 4 --hosts-of 1", settings))
    expect(checks, "bucket-size", "problem", "larger", "bucket_cap_mb=", "hocket/train.h")


def test_blocking_calls(trace: Trace) -> None:
    checks = doctor(trace(TWO_HOSTS, "kib=256 mode=1 forward_ms=50 backward_ms=80"))
    expect(checks, "overlap", "problem", "hides 0 %", "all_reduces block", "hk_buckets_ready")


def test_late_calls(trace: Trace) -> None:
    checks = doctor(trace(TWO_HOSTS, "kib=256 mode=2 forward_ms=50 backward_ms=80"))
    expect(checks, "overlap", "problem", "start after backward")


def test_small_call_after_the_last_bucket(trace: Trace) -> None:
    checks = doctor(trace(TWO_HOSTS, "layers=2 kib=2048 forward_ms=40 backward_ms=8 used_map=1"))
    expect(checks, "compression", "problem", "HOCKET_GRADIENT_WIRE=fp8")
    assert checks["compression"]["speedup"] > 2


def test_slow_link(trace: Trace) -> None:
    checks = doctor(trace(TWO_HOSTS, "kib=512 forward_ms=40 backward_ms=8"))
    expect(checks, "compression", "problem", "as f32", "HOCKET_GRADIENT_WIRE=fp8\\.", "numerics")
    expect(checks, "topology", "skipped", "one rank")


def test_small_batch(trace: Trace) -> None:
    settings = "kib=1024 forward_ms=30 backward_ms=0"
    checks = doctor(trace(TWO_HOSTS, settings, HOCKET_WIRE="int8"))
    expect(checks, "compression", "ok", "as int8")
    expect(checks, "accumulation", "problem", "no_sync", "batch size")
    assert 1.2 <= checks["accumulation"]["speedup"] <= 4, checks


def test_flat_algorithm(trace: Trace) -> None:
    settings = "layers=1 kib=1024 forward_ms=10 backward_ms=0"
    checks = doctor(trace(FOUR_RANKS, settings, HOCKET_ALGO="all_reduce:ring"))
    expect(checks, "topology", "problem", "as ring on 2 hosts, with 1.50 times", "hierarchical")
    expect(checks, "compression", "problem", "and unset HOCKET_ALGO")
    expect(checks, "combined", "problem", "topology, .*compression")
    assert checks["combined"]["speedup"] == max(c["speedup"] or 0 for c in checks.values()), checks


def test_straggler(trace: Trace) -> None:
    checks = doctor(trace(FOUR_RANKS, "kib=4 slow_from=3 slow_ms=60"))
    expect(checks, "straggler", "problem", "rank 3 is the latest", "give rank 3")
    assert having(checks, "problem") == {"straggler"}, checks


def test_straggler_under_any_load(live_trace: Trace) -> None:
    checks = doctor(live_trace(FOUR_RANKS, "layers=1 kib=4 steps=8 slow_from=3 slow_ms=250"))
    expect(checks, "straggler", "problem", "rank 3 is the latest", "give rank 3")


def test_slow_host_with_varying_sizes(trace: Trace) -> None:
    checks = doctor(trace(FOUR_RANKS, "kib=4 slow_from=2 slow_ms=60 grows=1"))
    expect(checks, "straggler", "problem", "rank [23] is the latest", "2 ranks are late")


def test_sharded(live_trace: Trace) -> None:
    checks = doctor(live_trace("-n 2", "sharded=1"))
    for name in "bucket-size", "overlap":
        expect(checks, name, "skipped", "FSDP")


def test_too_short(live_trace: Trace) -> None:
    for launch, settings, reason in ("-n 2", "steps=4", "too few steps"), ("-n 1", "steps=1", "no"):
        checks = doctor(live_trace(launch, f"layers=1 {settings}"))
        for name in NAMES:
            expect(checks, name, "skipped", reason)


def test_partial(live_trace: Trace) -> None:
    folder = live_trace("-n 2", "layers=1 forward_ms=5 backward_ms=0 steps=40")
    file = max(folder.iterdir())
    whole = file.read_bytes()
    file.write_bytes(whole[: len(whole) // 2])
    assert "of a partial trace" in doctor(folder, "--partial")["accumulation"]["measured"]
    file.write_bytes(whole[: len(whole) // 12])
    expect(doctor(folder, "--partial"), "straggler", "skipped", "partial")
    file.unlink()
    expect(doctor(folder), "straggler", "skipped", "files of some ranks are missing")


@pytest.mark.parametrize("end", ["sigkill", "return"])
def test_trace_of_a_job_that_never_destroys(end: str, tmp_path: Path) -> None:
    script = ["1:compute size=40", "all_reduce size=4096", "repeat size=2 times=11"]
    script += ["await_signal", "sigkill"] if end == "sigkill" else ["return"]

    def report() -> str:
        return job.run([HOCKET, "trace", tmp_path, "--partial"]).stdout

    with job.Job({"HOCKET_TRACE": tmp_path}) as ranks:
        ranks.start_ranks([BUILD / "tests/scripted_rank", *script], [job.local] * 2)
        if end == "return":
            assert ranks.wait() == [0, 0]
        job.wait_until(report, re.compile(r"waiting for rank 1.*\nall_reduce +12 ", re.S).search)
    assert "waiting for rank 1" in report()


def test_no_verdict_without_operations(tmp_path: Path) -> None:
    with job.Job({"HOCKET_TRACE": tmp_path}) as ranks:
        ranks.start_ranks([BUILD / "tests/scripted_rank", "sigkill"], [job.local])
        ranks.wait()
    assert job.run([HOCKET, "trace", tmp_path, "--partial"]).stdout.startswith("# No finding")
    last = job.run([HOCKET, "doctor", tmp_path, "--partial"]).stdout.splitlines()[-1]
    assert last.startswith("no verdict: ")


def test_other_files_are_skipped(live_trace: Trace) -> None:
    folder = live_trace("-n 2", "layers=1 steps=2")
    before = job.run([HOCKET, "trace", folder]).stdout
    (folder / "empty.hktrace").touch()
    (folder / "._copy.hktrace").write_bytes(bytes(4096))
    (folder / "folder.hktrace").mkdir()
    (folder / "link.hktrace").symlink_to("nowhere")
    os.mkfifo(folder / "fifo.hktrace")
    done = job.run([HOCKET, "trace", folder], split_errors=True)
    assert (done.returncode, done.stdout, done.stderr.count(": skipped ")) == (0, before, 5)
