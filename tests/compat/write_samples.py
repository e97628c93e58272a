# SPDX-License-Identifier: Apache-2.0
"""Lets releases write the samples of test_stored_files.py.

Usage: scripts/with_torch build tests/compat/write_samples.py VERSION...

samples/FORMAT/VERSION.tar.xz holds the files, and in `expected` what that release made of them.
A sample that equals the format's previous one is left out.
"""

from __future__ import annotations

import contextlib
import io
import json
import os
import signal
import sys
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from releases import COMMITS, HERE, Release, build_release

sys.path.append(str(HERE.parent / "support"))
from job import Job, local, wait_until  # noqa: E402

SAMPLES = HERE / "samples"
PYTHON = "env", "HOCKET_TORCH_BACKEND=python", sys.executable  # saves building an extension


def plan_verdicts(release: Release) -> list[str]:
    files = sorted(Path().glob("*.txt"))
    return [release.hocket("plan", file, "--check").splitlines()[0] for file in files]


def timeline(release: Release) -> list[list[object]]:
    release.hocket("trace", "trace", "-o", "trace.json")
    events = json.loads(Path("trace.json").read_text())["traceEvents"]
    Path("trace.json").unlink()
    return sorted([e["name"], e["pid"], e["ts"], e["dur"]] for e in events if e["ph"] == "X")


def tune_rows(release: Release) -> list[list[str]]:
    listing = release.hocket("info", "tune", HOCKET_TUNE="hocket/tune").splitlines()
    return [line.split() for line in listing if line.startswith("  ")]


def diagnosis(release: Release) -> Any:
    return json.loads(release.hocket("why", "records", "--json", "--calls", 1024))["jobs"][0]


def write_plans(release: Release) -> object:
    if release.version == "0.1":
        hierarchical = "two_level"
        placements = ["--per-host 2 --window 64", "--ranks 8 --per-host 2 --dealt", "--per-host 4"]
    else:
        hierarchical = "hierarchical_ring"
        placements = ["--hosts 2+2 --chunk 64", "--hosts 5+2+1 --rates 1,1,0.5"]
    calls = [f"all_reduce {hierarchical} {placement}" for placement in placements]
    calls += [
        f"{call} --ranks 4 --count 7"
        for call in ("all_reduce direct --redop avg", "broadcast binomial", "all_to_all pairwise")
    ]
    for i, call in enumerate(calls):
        Path(f"{i}.txt").write_text(release.hocket("plan", *call.split()))
    return plan_verdicts(release)


def write_trace(release: Release) -> object:
    release.launch(release.compile("../binary", HERE / "operations.c"), HOCKET_TRACE="trace")
    return timeline(release)


def write_training_trace(release: Release) -> None:
    program = release.compile("../binary", HERE.parent / "diagnosis/training_rank.c")
    release.launch(program, "forward_ms=60", HOCKET_TRACE="trace")


def write_tune(release: Release) -> object:
    release.hocket("tune", "-n", 3, "--time", 1, XDG_CACHE_HOME=Path.cwd())
    with Path("hocket/tune").open("a") as file:
        file.write("all_reduce 2 own 0-4000 ring\nall_reduce 2 shared 0-4000 ring\nhost0 117\n")
    return tune_rows(release)


def write_topology(release: Release) -> object:
    Path("../libhwloc.so.15").touch()
    release.hocket("topo", "--capture", "hwloc.xml")
    release.hocket("topo", "--capture", "sysfs.xml", LD_LIBRARY_PATH=Path.cwd().parent)
    return {file: release.hocket("topo", "--from", file) for file in ("hwloc.xml", "sysfs.xml")}


def write_c_state(release: Release) -> object:
    return release.launch(release.compile("../binary", HERE / "checkpoint.c"), "save", per_host=1)


def write_python_state(release: Release) -> object:
    return release.launch(*PYTHON, HERE / "checkpoint.py", "save", per_host=1)


def write_pickles(release: Release) -> object:
    return release.launch(*PYTHON, HERE / "pickles.py", "save", per_host=1)


def write_flight_records(release: Release) -> object:
    rank = release.compile("../binary", HERE.parent / "support/scripted_rank.c")
    script = ["barrier", "repeat size=1 times=1100", "1:sigkill", "all_reduce size=7"]
    release.launch("sh", "-c", '"$@"; true', "sh", rank, *script, HOCKET_FLIGHT_RECORDER="records")
    return diagnosis(release)


def write_signal_marks(release: Release) -> None:
    """Only 0.5 had a handler for SIGTERM, which marked the flight record."""
    code = "import hocket, time; c = hocket.init(); c.barrier(); print(flush=True); time.sleep(99)"
    with Job({**release.env, "HOCKET_FLIGHT_RECORDER": "records"}) as job:
        ranks = job.start_ranks([sys.executable, "-c", code], [local] * 3)
        wait_until(lambda: all(rank.output for rank in ranks))
        ranks[1].signal(signal.SIGKILL)
        job.kill(grace_s=30)


VERSIONS = list(COMMITS)
WRITERS: dict[Callable[[Release], object], list[str]] = {
    write_plans: VERSIONS,
    write_trace: VERSIONS,
    write_training_trace: VERSIONS,
    write_tune: VERSIONS[1:],
    write_topology: VERSIONS[1:],
    write_c_state: VERSIONS[1:],
    write_flight_records: VERSIONS[2:],
    write_signal_marks: ["0.5"],
    write_python_state: VERSIONS[1:],
    write_pickles: VERSIONS[1:],
}


def read_archive(path: Path) -> dict[str, bytes]:
    with tarfile.open(path) as archive:
        return {m.name: file.read() for m in archive if (file := archive.extractfile(m))}


def store(files: dict[str, bytes], folder: Path, version: str) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    earlier = [folder / f"{v}.tar.xz" for v in VERSIONS[: VERSIONS.index(version)]]
    if files in [read_archive(path) for path in earlier if path.exists()]:
        return
    with tarfile.open(folder / f"{version}.tar.xz", "w:xz") as archive:
        for name, content in sorted(files.items()):
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))


def write(writer: Callable[[Release], object], release: Release) -> None:
    with tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as stack:
        os.environ.update(HOME=home, XDG_CACHE_HOME=home, LC_ALL="C")
        Path(home, "sample").mkdir()
        stack.callback(os.chdir, Path.cwd())
        os.chdir(Path(home, "sample"))
        Path("expected").write_text(json.dumps(writer(release)))
        files = {str(path): path.read_bytes() for path in Path().rglob("*") if path.is_file()}
    store(files, SAMPLES / writer.__name__.removeprefix("write_"), release.version)


def main() -> None:
    cache = Path(os.environ["HOCKET_LIBRARY"]).parent / "releases"
    for version in sys.argv[1:]:
        for writer, versions in WRITERS.items():
            if version in versions:
                write(writer, build_release(version, cache))


if __name__ == "__main__":
    main()
