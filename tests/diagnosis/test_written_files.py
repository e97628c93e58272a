# SPDX-License-Identifier: Apache-2.0
"""Traces, logs and flight records leave room for the user's files."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest
from flight_jobs import HOCKET, SCRIPTED_RANK

UNSHARE = ["unshare", "--map-root-user", "--mount"]
CALLS = "'all_reduce size=1' 'repeat size=1 times=20000'"  # 4 MB of trace for each rank
KIB, MIB = 1 << 10, 1 << 20


def shell(folder: Path, script: str, disk: str = "") -> str:
    """Returns all output. With a size, `folder`/disk is a file system of its own."""
    prefix = f"""
        hocket() {{ {shlex.quote(str(HOCKET))} "$@"; }}
        rank={shlex.quote(str(SCRIPTED_RANK))}
        job() {{ n=$1; shift; hocket run -n $n --timeout 100 -- "$rank" "$@"; }}
        free() {{ echo free $(($(stat -f -c '%a * %S' disk))); }}
        export HOCKET_FLIGHT_RECORDER=records
    """
    command = ["bash", "-c", prefix + script]
    if disk:
        (folder / "disk").mkdir()
        mount = [*UNSHARE, "sh", "-ec", f'mount -t tmpfs -o size={disk} x disk; exec "$@"', "sh"]
        if subprocess.run([*mount, "true"], cwd=folder, capture_output=True).returncode:
            pytest.skip("no mount namespaces")
        command = [*mount, *command]
    done = subprocess.run(
        command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    return done.stdout


def free_bytes(output: str) -> list[int]:
    return [int(n) for n in re.findall(r"^free (\d+)$", output, re.M)]


@pytest.mark.parametrize("limit", ["export HOCKET_TRACE_BYTES=128K", "ulimit -f 24000"])
def test_a_trace_stops_at_its_size(tmp_path: Path, limit: str) -> None:
    most, calls = (128 * KIB, 2000) if "BYTES" in limit else (24000 * KIB, 150000)
    script = f"'all_reduce size=1' 'repeat size=1 times={calls}' 'print finished'"
    log = shell(tmp_path, f"{limit}; HOCKET_TRACE=t job 1 {script}")
    assert log.count("stops here") == 1 and "finished" in log, log
    assert most * 0.9 < sum(file.stat().st_size for file in tmp_path.glob("t/*")) <= most
    for command in "trace", "doctor":
        assert "stopped at its size limit" in shell(tmp_path, f"hocket {command} t")
    assert re.search(r"^0 .*\d +- +-  \S+, \d+$", shell(tmp_path, "hocket trace t"), re.M)


def test_the_traces_of_a_process_share_the_size(tmp_path: Path) -> None:
    """A rank that is killed afterwards has still recorded the stop."""
    calls = "'barrier comm=1' barrier 'repeat size=2 times=9000'"
    script = f"'group comm=1 size=1' {calls} 'group comm=2 size=1' 'barrier comm=2' sigkill"
    shell(tmp_path, f"HOCKET_TRACE_BYTES=128K HOCKET_TRACE=t job 1 {script}")
    sizes = [file.stat().st_size for file in tmp_path.glob("t/*")]
    assert len(sizes) == 2 and sum(sizes) <= 128 * KIB
    assert "stopped at its size limit" in shell(tmp_path, "hocket trace t --partial")


def test_a_wrong_trace_size_is_refused(tmp_path: Path) -> None:
    assert "HOCKET_TRACE_BYTES" in shell(tmp_path, "HOCKET_TRACE_BYTES=lots job 1 barrier")


def test_many_ranks_leave_most_of_a_small_disk(tmp_path: Path) -> None:
    calls = CALLS.replace("20000", "2000")
    script = f"HOCKET_TRACE=disk/t job 16 {calls}; free; hocket trace disk/t; hocket doctor disk/t"
    output = shell(tmp_path, script, disk="4m")
    assert 2.9 * MIB < free_bytes(output)[0] < 3.5 * MIB, output
    assert "left for your files" in output and output.count("to leave room on its disk") == 2


def test_a_series_of_traces_does_not_fill_a_disk(tmp_path: Path) -> None:
    script = f"for i in $(seq 12); do HOCKET_TRACE=disk/$i job 1 {CALLS}; done; free"
    output = shell(tmp_path, f"{script}; hocket trace disk/12", disk="1m")
    assert free_bytes(output)[0] > 90 * KIB and output.count("stops here") == 12, output
    assert "its disk had no room" in output


def test_a_log_file_stops(tmp_path: Path) -> None:
    log = "HOCKET_DEBUG=INFO HOCKET_DEBUG_FILE=disk/log"
    output = shell(tmp_path, f"head -c 950K /dev/zero > disk/a; {log} job 1 barrier; free", "1m")
    assert free_bytes(output) == [72 * KIB] and output.count("disk/log stops here") == 1, output
    with (tmp_path / "log").open("wb") as file:
        file.truncate(1 << 30)
    assert "stops here" in shell(tmp_path, f"{log.replace('disk/', '')} job 1 barrier")
    assert (tmp_path / "log").stat().st_size == 1 << 30


def test_flight_records_do_not_fill_a_disk(tmp_path: Path) -> None:
    script = "HOCKET_FLIGHT_RECORDER=disk job 1 barrier sigkill"
    output = shell(tmp_path, f"for i in $(seq 12); do {script}; done; free", disk="2m")
    assert free_bytes(output)[0] > 1.2 * MIB, output
    filled = f"head -c 1750K /dev/zero > disk/data; {script}; free"
    (tmp_path / "disk").rmdir()
    output = shell(tmp_path, filled, disk="2m")
    assert free_bytes(output)[0] > 290 * KIB and "cannot create a flight record" in output, output


def inflate(tmp_path: Path, known: set[Path], total_bytes: int) -> set[Path]:
    """Returns the new records, after making them as large as those of many more ranks."""
    files = set(tmp_path.glob("records/*.hkflight")) - known
    for file in files:
        times = file.stat()
        os.truncate(file, total_bytes // len(files))
        os.utime(file, ns=(times.st_atime_ns, times.st_mtime_ns))
    return files


FAILURES = {
    "after calls": "job 4 barrier 0:sigkill sleep",
    "before any call": "job 4 0:sigkill sleep",
    "during bootstrap": """
        for r in 0 1 2 3; do
            HOCKET_JOB=$PWD HOCKET_RANK=$r HOCKET_RANKS=5 "$rank" barrier &
            until hocket why $! > /dev/null || ! kill -0 $!; do sleep 0.01; done
        done
        kill -STOP $(jobs -p); kill -KILL $(jobs -p); wait
    """,
}


@pytest.mark.parametrize("failure", FAILURES)
def test_pruning_keeps_the_newest_failed_job_whole(tmp_path: Path, failure: str) -> None:
    shell(tmp_path, FAILURES[failure])
    older = inflate(tmp_path, set(), 12 * MIB)
    shell(tmp_path, FAILURES[failure])
    newer = inflate(tmp_path, older, 40 * MIB)
    assert len(older) == len(newer) == 4
    shell(tmp_path, "job 1 barrier; job 3 barrier; job 1 barrier")
    assert set(tmp_path.glob("records/*.hkflight")) == newer


def test_pruning_removes_whole_jobs(tmp_path: Path) -> None:
    jobs: list[set[Path]] = []
    for _ in range(3):
        shell(tmp_path, FAILURES["after calls"])
        jobs.append(inflate(tmp_path, set().union(*jobs), 10 * MIB))
    shell(tmp_path, "job 1 barrier")
    assert set(tmp_path.glob("records/*.hkflight")) == jobs[1] | jobs[2]


def test_pruning_spares_the_dead_ranks_of_a_running_job(tmp_path: Path) -> None:
    script = """
        for r in 0 1 2; do
            HOCKET_JOB=$PWD HOCKET_RANK=$r HOCKET_RANKS=3 "$rank" barrier 0:sleep sigkill &
            pids[r]=$!
        done
        wait ${pids[1]} ${pids[2]}
        truncate -s 20M records/*
        job 1 barrier sigkill; job 1 barrier
        kill ${pids[0]}; wait
    """
    shell(tmp_path, script)
    assert len(list(tmp_path.glob("records/*.hkflight"))) >= 3
