# SPDX-License-Identifier: Apache-2.0
"""An earlier release writes each kind of file, and this build reads it."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from releases import COMMITS, HERE, Release, build_release


def test_plans(old: Release, new: Release) -> None:
    variants = ["--ranks 4", "--ranks 4 --redop avg --count 7"]
    if old.version == "0.1":
        variants += ["--per-host 2 --window 64", "--ranks 8 --per-host 2 --dealt", "--per-host 4"]
    else:
        variants += ["--hosts 2+2 --chunk 64", "--hosts 5+2+1 --rates 1,1,0.5"]
    pattern = r"(all_to_all|all_[a-z]+|reduce_scatter|[a-z]+)_(?!test)(\w+)"
    stems = [file.stem for file in old.source.glob("src/algo/*.c")]
    names = [re.fullmatch(pattern, re.sub("^site_", "all_reduce_site_", stem)) for stem in stems]
    algorithms = [name.groups() for name in names if name]
    assert len(algorithms) >= 32
    for op, algorithm in algorithms:
        for variant in variants:
            variant = variant.replace("avg", "max") if "scan" in op else variant
            call = ["plan", op, algorithm, *variant.split()]
            Path("plan.txt").write_text(old.hocket(*call))
            before, after = (r.hocket("plan", "plan.txt", "--check") for r in (old, new))
            assert before.splitlines()[0] == after.splitlines()[0], call
            new.hocket("plan", "plan.txt", "--cost")
            assert new.hocket(*call).endswith("# hocket plan format 1\n")


def timeline(release: Release) -> list[tuple[object, ...]]:
    release.hocket("trace", "trace", "-o", "trace.json")
    events = json.loads(Path("trace.json").read_text())["traceEvents"]
    return sorted((e["name"], e["pid"], e["ts"], e["dur"]) for e in events if e["ph"] == "X")


def test_trace(old: Release, new: Release) -> None:
    names = f"-DNAMES_OF_0_1={int(old.version == '0.1')}"
    old.launch(old.compile("binary", HERE / "operations.c", names), HOCKET_TRACE="trace")
    expected = timeline(old)
    assert {"barrier", "send", "recv", "all_reduce"} <= {event[0] for event in expected}
    assert timeline(new) == expected


def test_tune_file(since_0_2: Release, new: Release) -> None:
    since_0_2.hocket("tune", "-n", 3, "--time", 1)
    with Path("hocket/tune").open("a") as file:
        file.write("all_reduce 2 own 0-4000 ring\nall_reduce 2 shared 0-4000 ring\nhost0 117\n")
    rows = []
    for release in since_0_2, new:
        assert " ring\n" in release.hocket("perf", "all_reduce", "-n", 2, "-b", 1000, "-e", 1000)
        listing = release.hocket("info", "tune", HOCKET_TUNE="hocket/tune").splitlines()
        rows.append([line.split() for line in listing if line.startswith("  ")])
    assert len(rows[0]) >= 3 and rows[0] == rows[1]


def test_link_file(since_0_2: Release, new: Release) -> None:
    """Only a job on several machines writes one, so this is a text that the old release reads."""
    Path("links").write_text("node-a 117\nnode-b.example 1170\n")
    for release in since_0_2, new:
        rates = re.findall(
            r"(\S+) +(\d+) MB/s", release.hocket("info", "tune", HOCKET_TUNE="links")
        )
        assert rates == [("node-a", "117"), ("node-b.example", "1170")]


def test_secret_file(since_0_2: Release, new: Release) -> None:
    binary = since_0_2.compile("binary", since_0_2.source / "examples/all_reduce.c")
    file = Path("secret")
    file.touch(0o600)
    for secret in bytes(range(32)), b"x" * 31 + b"\n", b"y" * 4096:
        file.write_bytes(secret)
        for release in since_0_2, new:
            release.launch(binary, per_host=1, HOCKET_SECRET_FILE=file, HOCKET_SECURITY="private")


def test_topology_capture(since_0_2: Release, new: Release) -> None:
    Path("libhwloc.so.15").touch()
    with_and_without_hwloc = {}, {"LD_LIBRARY_PATH": Path.cwd()}
    for writer in with_and_without_hwloc:
        since_0_2.hocket("topo", "--capture", "host.xml", **writer)
        expected = since_0_2.hocket("topo", "--from", "host.xml")
        for reader in with_and_without_hwloc:
            # On a machine with GPUs, their matrix follows after an empty line.
            output = new.hocket("topo", "--from", "host.xml", **reader)
            assert output == expected or (
                output.startswith(expected.rstrip() + "\n\n") and "\nGPU0 " in output
            )


def check_resume(old: Release, new: Release, *program: object) -> None:
    """A run that resumes from the old release's checkpoint ends like the run that wrote it."""
    expected = old.launch(*program, "save", per_host=1)
    assert expected
    assert new.launch(*program, "load", per_host=1) == expected


def test_c_checkpoints(since_0_2: Release, new: Release) -> None:
    check_resume(since_0_2, new, since_0_2.compile("binary", HERE / "checkpoint.c"))


def test_python_checkpoints(since_0_2: Release, new: Release) -> None:
    check_resume(since_0_2, new, sys.executable, HERE / "checkpoint.py")


def test_pickles(since_0_2: Release, new: Release) -> None:
    python = "env", "HOCKET_TORCH_BACKEND=python", sys.executable  # saves building an extension
    check_resume(since_0_2, new, *python, HERE / "pickles.py")


def test_checks_of_a_trace(old: Release, new: Release) -> None:
    program = old.compile("binary", HERE.parent / "diagnosis/training_rank.c")
    old.launch(program, "forward_ms=60", HOCKET_TRACE="trace")
    done = subprocess.run([new.command, "doctor", "trace", "--json"], capture_output=True)
    checks = json.loads(done.stdout)["checks"]
    measured = {check["name"]: check["measured"] for check in checks}
    assert "in 8 all_reduces" in measured["bucket-size"]
    assert ("older trace" if old.version in ("0.1", "0.2") else "one host") in measured["topology"]


@pytest.mark.parametrize("version", [v for v in COMMITS if v not in ("0.1", "0.2")])
def test_flight_records(version: str, new: Release) -> None:
    old = build_release(version, new.build / "releases")
    rank = old.compile("binary", HERE.parent / "support/scripted_rank.c")
    script = ["barrier", "repeat size=1 times=1100", "1:sigkill", "all_reduce size=7"]
    old.launch("sh", "-c", '"$@"; true', "sh", rank, *script, HOCKET_FLIGHT_RECORDER="records")
    before, after = (
        json.loads(release.hocket("why", "records", "--json", "--calls", 1024))["jobs"][0]
        for release in (old, new)
    )
    assert (after["cause"], after["culprits"], after["partial"]) == ("died", [1], None)
    for theirs, ours in zip(before["ranks"], after["ranks"]):
        assert len(ours["calls"]) == 1024 and theirs.items() <= ours.items()
