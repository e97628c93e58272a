# SPDX-License-Identifier: Apache-2.0
"""The parts of a step and doctor's advice, on written traces whose times are exact."""

import json
import subprocess

import pytest
from flight_jobs import HOCKET
from trace_files import COUNTER, PHASE, Rank, write

MB, STARTUP_MS, FAULT_NS = 1 << 20, 5000, 1500
COMPUTE, TO_BUCKET = "forward and backward", "DDP copy to bucket"
FSDP = {f"FSDP {what}": 10 for what in ("forward all_gather", "backward all_gather")}
FSDP |= {"FSDP reduce_scatter": 5, TO_BUCKET: 0, "other": 0}
TUNED = {"input": 2, COMPUTE: 80, TO_BUCKET: 3, "other": 2, "optimizer": 6}
COUNTERS = {
    "threads": 1,
    "cpus": 2,
    "cores": 2,
    "default malloc": 1,
    "available bytes": 9000 * MB,
    "parameters": 10,
    "parameter bytes": 100 * MB,
    "largest parameter bytes": 10 * MB,
    "shardable optimizer": 1,
}
UNFUSED = {"unfused Adam bytes": 100 * MB}


def report(folder):
    return subprocess.check_output([HOCKET, "trace", folder], text=True)


def parts_of(folder):
    header, *rows = report(folder).split("\n\n")[-1].replace("|", "").splitlines()
    names = header[11:].split()
    return {row[:11].strip(): dict(zip(names, map(float, row[11:].split()))) for row in rows}


def checks_of(folder):
    done = subprocess.run([HOCKET, "doctor", folder, "--json"], stdout=subprocess.PIPE)
    return {check["name"]: check for check in json.loads(done.stdout)["checks"]}


def problems_of(folder):
    return {name: c for name, c in checks_of(folder).items() if c["verdict"] == "problem"}


def trace(folder, phases=(), counters=(), faults=(), running=1, pause_ms=lambda rank, step: 0):
    """Two ranks run the phases, given in ms. "other" and FSDP's end with a collective of 2 ms."""
    ranks, now = [Rank(), Rank()], [STARTUP_MS] * 2
    for rank, entry in zip(ranks, (1, STARTUP_MS - 1)):
        rank.operation("broadcast", 0, 1)
        rank.operation("broadcast", entry, STARTUP_MS)
    for step in range(25):
        for name, ms in (TUNED | dict(phases)).items():
            ends = [now[r] + ms + pause_ms(r, step) * (name == "input") for r in range(2)]
            count = round(dict(faults).get(name, 0) * 1e6 / FAULT_NS)
            usage = {"seq": count, "size": count * FAULT_NS, "cpu_ms": running * ms}
            for r, rank in enumerate(ranks if ms else []):
                end = ends[r]
                if name.startswith(("other", "FSDP")):
                    rank.operation("all_reduce", end - 2, end := max(ends), size=100 * MB)
                rank.event(PHASE, name.encode(), (now[r], end), **usage)
                now[r] = end
        for r, rank in enumerate(ranks):
            for name, value in (COUNTERS | dict(counters) | {"step": step}).items():
                rank.event(COUNTER, name.encode(), (now[r], now[r]), size=value)
    write(folder / "t", ranks, max(now) + STARTUP_MS)
    return folder / "t"


def test_parts_and_finding_leave_out_startup_and_exit(tmp_path):
    folder = trace(tmp_path, faults={COMPUTE: 3}, pause_ms=lambda rank, _: 27 * (rank == 0))
    same = {"total": 120, "fwd+bwd": 80, "optimizer": 6, "copies": 3, "transfer": 2, "other": 0}
    same |= {"faults": 3, "gc": 0}
    parts = parts_of(folder)
    assert parts["rank 0"] == same | {"input": 29, "waiting": 0}
    assert parts["rank 1"] == same | {"input": 2, "waiting": 27}
    finding = "# 13 % of the time was communication; 87 % of that was waiting for rank 0."
    assert report(folder).startswith(finding)


SWITCH = "export HOCKET_OPTIMIZE=1 "
GC = {"gc ns": 10**7, "full gc ns": 10**7}
SLOW_UPDATE = {"optimizer": 40}
# The arguments of trace(), and the advice in its order, with a part of each line.
CASES = {
    "tuned": ({}, {}),
    "small gains": ({"counters": UNFUSED, "faults": {COMPUTE: 3}}, {}),
    "default": (
        {
            "phases": SLOW_UPDATE | {"DDP copy from bucket": 6},
            "counters": UNFUSED,
            "faults": {COMPUTE: 12, "optimizer": 10},
        },
        {"fused-adam": SWITCH, "allocator": SWITCH, "ddp-copies": "bucket_cap_mb=101"},
    ),
    "faults only in the optimizer": (
        {"phases": SLOW_UPDATE, "counters": UNFUSED, "faults": {"optimizer": 15}},
        {"fused-adam": SWITCH},
    ),
    "another allocator": ({"faults": {COMPUTE: 20}, "counters": {"default malloc": 0}}, {}),
    "not Adam": ({"phases": SLOW_UPDATE}, {"zero-optimizer": "ZeroRedundancyOptimizer("}),
    "one large parameter": (
        {"phases": SLOW_UPDATE, "counters": {"largest parameter bytes": 95 * MB}},
        {},
    ),
    "FSDP": ({"phases": FSDP}, {"sharding": "in place of fully_shard"}),
    "FSDP, some memory": (
        {"phases": FSDP, "counters": {"available bytes": 500 * MB}},
        {"resharding": "reshard_after_forward=False"},
    ),
    "FSDP on subgroups": (
        {"phases": FSDP, "counters": {"not fully sharded": 1}},
        {"resharding": "reshard_after_forward=False"},
    ),
    "FSDP, no memory": ({"phases": FSDP, "counters": {"available bytes": 100 * MB}}, {}),
    "oversubscribed": ({"counters": {"threads": 2}, "running": 0.5}, {"threads": "THREADS=1 "}),
    "idle cores": ({"counters": {"cpus": 16, "cores": 8}}, {"threads": "THREADS=4 "}),
    "CPU quota": ({"counters": {"cores": 8}}, {}),
    "loader that waits": ({"phases": {"DataLoader": 90}, "running": 0.1}, {"input": "num_workers"}),
    "loader that computes": ({"phases": {"DataLoader": 90}}, {}),
    "slow workers": (
        {"phases": SLOW_UPDATE | {"DataLoader workers": 200}, "counters": UNFUSED, "running": 0.1},
        {"input": "double its workers"},
    ),
    "workers that start slowly": (
        {"phases": {"DataLoader workers": 200}, "counters": {"new workers": 1}, "running": 0.1},
        {"input": "persistent_workers"},
    ),
    "collections": ({"counters": GC}, {"gc": "gc.freeze()"}),
    "frozen": ({"counters": GC | {"gc frozen": 1}}, {}),
    "pauses in turn": (
        {"pause_ms": lambda rank, step: 200 * (step % 6 == 3 * rank)},
        {"pauses": "in the same step"},
    ),
    "pauses together": ({"pause_ms": lambda rank, step: 200 * (step % 6 == 0)}, {}),
    "absurd counters": ({"counters": dict.fromkeys(COUNTERS, 0)}, {}),
}


@pytest.mark.parametrize("arguments, advice", CASES.values(), ids=CASES)
def test_advice(arguments, advice, tmp_path):
    problems = problems_of(trace(tmp_path, **arguments))
    assert list(problems) == [*advice, *["combined"] * (len(advice) > 1)], problems
    for name, line in advice.items():
        assert line in problems[name]["remedy"] and problems[name]["speedup"] >= 1.05, problems


def test_the_combination_is_no_further_problem(tmp_path):
    command = [HOCKET, "doctor", trace(tmp_path, **CASES["default"][0])]
    assert subprocess.run(command, stdout=subprocess.PIPE).stdout.endswith(b"\n3 problems\n")


def test_a_large_part_is_not_ok_without_a_reason(tmp_path):
    checks = checks_of(trace(tmp_path, **CASES["loader that computes"][0]))
    assert "no remedy" in checks["input"]["measured"] and checks["input"]["verdict"] == "ok"
    assert "no remedy" not in checks["gc"]["measured"]


def test_overlapping_gains_count_once(tmp_path):
    combined = problems_of(trace(tmp_path, **CASES["default"][0]))["combined"]
    assert combined["speedup"] == pytest.approx(133 / (133 - 12 - 6 - 10 - 0.73 * 30), abs=0.01)


@pytest.mark.parametrize(
    "clocks, layers, could_overlap, is_advised",
    [((1, 2), 4, 1, True), ((1, 2), 4, 0, False), ((1, 2), 1, 1, False), ((1, 1), 4, 1, False)],
    ids=["two hosts", "already on", "only a root", "one host"],
)
def test_overlap_is_advised_if_fsdp_waits_for_the_network(
    tmp_path, clocks, layers, could_overlap, is_advised
):
    ranks = [Rank(clock=clock) for clock in clocks]
    for rank in ranks:
        now = 0
        for step in range(25):
            for name in ["FSDP forward all_gather", COMPUTE, "FSDP reduce_scatter"] * layers:
                rank.event(PHASE, name.encode(), (now, now + 20))
                if name != COMPUTE:
                    rank.operation("all_reduce", now, now + 20, size=MB)
                now += 20
            for name, value in (COUNTERS | {"could overlap": could_overlap, "step": step}).items():
                rank.event(COUNTER, name.encode(), (now, now), size=value)
    write(tmp_path / "t", ranks, now)
    problems = problems_of(tmp_path / "t")
    assert ("fsdp-overlap" in problems) == is_advised, problems
    if is_advised:
        assert SWITCH in problems["fsdp-overlap"]["remedy"] and "sharding" not in problems
        assert problems["fsdp-overlap"]["speedup"] == pytest.approx(1.5, abs=0.01)
