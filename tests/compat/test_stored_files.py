# SPDX-License-Identifier: Apache-2.0
"""This build reads the files that earlier releases have written with write_samples.py."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from releases import HERE, ROOT, Release
from write_samples import (
    PYTHON,
    SAMPLES,
    diagnosis,
    plan_verdicts,
    read_archive,
    timeline,
    tune_rows,
)


def samples(kind: str) -> Any:
    archives = sorted((SAMPLES / kind).iterdir())
    versions = [path.name.removesuffix(".tar.xz") for path in archives]
    return pytest.mark.parametrize("archive", archives, ids=versions)


@pytest.fixture
def expected(archive: Path) -> Any:
    """Unpacks the sample into the working folder. Returns what its writer made of it."""
    for name, content in read_archive(archive).items():
        Path(name).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        Path(name).write_bytes(content)
    return json.loads(Path("expected").read_text())


@samples("plans")
def test_plans(expected: Any, new: Release) -> None:
    assert len(expected) >= 5 and plan_verdicts(new) == expected
    for file in Path().glob("*.txt"):
        new.hocket("plan", file, "--cost")
    assert new.hocket("plan", "all_reduce", "ring").endswith("# hocket plan format 1\n")


@samples("trace")
def test_trace(expected: Any, new: Release) -> None:
    assert {"barrier", "send", "recv", "all_reduce"} <= {event[0] for event in expected}
    assert timeline(new) == expected


@samples("training_trace")
def test_checks_of_a_trace(archive: Path, expected: None, new: Release) -> None:
    done = subprocess.run([new.command, "doctor", "trace", "--json"], capture_output=True)
    checks = json.loads(done.stdout)["checks"]
    measured = {check["name"]: check["measured"] for check in checks}
    lacks_hosts = archive.name.startswith(("0.1.", "0.2."))
    assert "in 8 all_reduces" in measured["bucket-size"]
    assert ("older trace" if lacks_hosts else "one host") in measured["topology"]


@samples("tune")
def test_tune_file(expected: Any, new: Release) -> None:
    """Choices apply only to the machine in their header, so this one is named there."""
    new.hocket("tune", "-n", 3, "--time", 1, XDG_CACHE_HOME=Path.cwd() / "own")
    machine = re.compile(r"\d+ CPUs: .*")
    own, file = machine.findall(Path("own/hocket/tune").read_text())[0], Path("hocket/tune")
    file.write_text(machine.sub(own, file.read_text()))
    assert len(expected) >= 3 and tune_rows(new) == expected
    perf = "perf", "all_reduce", "-n", 2, "-b", 1000, "-e", 1000
    assert " ring\n" in new.hocket(*perf, HOCKET_TUNE="hocket/tune")


def test_link_file(new: Release) -> None:
    """Only a job on several machines writes one, so this is a text that 0.2 to 0.9 read."""
    Path("links").write_text("node-a 117\nnode-b.example 1170\n")
    rates = re.findall(r"(\S+) +(\d+) MB/s", new.hocket("info", "tune", HOCKET_TUNE="links"))
    assert rates == [("node-a", "117"), ("node-b.example", "1170")]


def test_secret_file(new: Release) -> None:
    """Up to 0.9, users wrote it. These are contents that those releases accept."""
    binary = new.compile("binary", ROOT / "examples/all_reduce.c")
    file = Path("secret")
    file.touch(0o600)
    for secret in bytes(range(32)), b"x" * 31 + b"\n", b"y" * 4096:
        file.write_bytes(secret)
        new.launch(binary, per_host=1, HOCKET_SECRET_FILE=file, HOCKET_SECURITY="private")


@samples("topology")
def test_topology_capture(expected: Any, new: Release) -> None:
    Path("libhwloc.so.15").touch()
    with_and_without_hwloc = {}, {"LD_LIBRARY_PATH": Path.cwd()}
    for file, text in expected.items():
        for reader in with_and_without_hwloc:
            assert new.hocket("topo", "--from", file, **reader) == text


@samples("flight_records")
def test_flight_records(expected: Any, new: Release) -> None:
    job = diagnosis(new)
    assert (job["cause"], job["culprits"], job["partial"]) == ("died", [1], None)
    for theirs, ours in zip(expected["ranks"], job["ranks"]):
        assert len(ours["calls"]) == 1024 and theirs.items() <= ours.items()


@samples("signal_marks")
def test_signal_marks_in_flight_records(expected: None, new: Release) -> None:
    assert diagnosis(new)["culprits"] == [1]


# A run that resumes from a checkpoint ends like the run that wrote it.


@samples("c_state")
def test_c_checkpoints(expected: str, new: Release) -> None:
    binary = new.compile("binary", HERE / "checkpoint.c")
    assert expected and new.launch(binary, "load", per_host=1) == expected


@samples("python_state")
def test_torch_checkpoints(expected: str, new: Release) -> None:
    output = new.launch(sys.executable, HERE / "checkpoint.py", "load", per_host=1)
    assert expected and output == expected


@samples("pickles")
def test_torch_pickles(expected: str, new: Release) -> None:
    assert expected and new.launch(*PYTHON, HERE / "pickles.py", "load", per_host=1) == expected
