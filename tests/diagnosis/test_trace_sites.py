# SPDX-License-Identifier: Apache-2.0
"""`hocket doctor DIR` on jobs with sites.

Each rank is a host. All are paced far below the link rate that the check is given, as if they
waited for an uplink. So the verdicts do not depend on the machine's load.
"""

from __future__ import annotations

from pathlib import Path

import job
import pytest
from flight_jobs import HOCKET, SCRIPTED_RANK
from test_trace_checks import Checks, doctor, expect

LARGE, SMALL = 1 << 17, 1 << 8
NAMED = "HOCKET_SITE=$site"
SLURM = "SLURM_TOPOLOGY_ADDR=$site.n$HOCKET_RANK SLURM_TOPOLOGY_ADDR_PATTERN=switch.node"
ROWS, COLUMNS = ["01", "23"], ["02", "13"]


def check(folder: Path, sites: str, script: list[str], variables: str = NAMED) -> Checks:
    """`sites` has a letter for each rank."""
    wrapper = f'site=$(echo {sites} | cut -c $((HOCKET_RANK + 1))); {variables} exec "$@"'
    launch = f"-n {len(sites)} --hosts-of 1 --pace 50mbit --bind none".split()
    command = [HOCKET, "run", *launch, "--", "sh", "-c", wrapper, "sh", SCRIPTED_RANK, *script]
    done = job.run(command, {"HOCKET_TRACE": folder, "HOCKET_LOSSLESS": "off"})
    assert done.returncode == 0, done.stdout
    return doctor(folder, "--link-rate", "100gbit")


def sums(*kinds: tuple[list[str], int]) -> list[str]:
    """Each kind has disjoint groups, written as the digits of their ranks, and their sums' size."""
    setup, step = [], []
    for comm, (groups, size) in enumerate(kinds, 1):
        for group in groups:
            mask = sum(1 << int(rank) for rank in group)
            for rank in range(max(int(r) for gs, _ in kinds for g in gs for r in g) + 1):
                setup.append(f"{rank}:group comm={comm if str(rank) in group else 3} size={mask}")
        step.append(f"all_reduce comm={comm} size={size}")
    return [*setup, *step, f"repeat size={len(step)} times=11"]


@pytest.mark.parametrize("variables", [NAMED, SLURM], ids=["declared", "detected"])
def test_busy_pairs_span_sites(tmp_path: Path, variables: str) -> None:
    checks = check(tmp_path, "abab", sums((ROWS, LARGE), (COLUMNS, SMALL)), variables)
    words = "ranks (0, 1|2, 3) spans sites, as do 2 of 2", "put the 2 ranks .* in one site"
    expect(checks, "placement", "problem", *words)


@pytest.mark.parametrize(
    ("sites", "script"),
    [
        ("aabb", sums((ROWS, LARGE), (COLUMNS, SMALL))),
        ("aabb", sums((ROWS, LARGE), (COLUMNS, LARGE * 3 // 4))),
        ("aaab", sums((ROWS, LARGE))),
        ("aabbcc", sums((["012", "345"], LARGE))),
        ("abab", sums((ROWS, SMALL), (["0123"], LARGE))),
    ],
    ids=["local", "both are busy", "one must span", "too large", "whole job"],
)
def test_no_placement_is_better(tmp_path: Path, sites: str, script: list[str]) -> None:
    expect(check(tmp_path, sites, script), "placement", "ok")


def test_undeclared_sites(tmp_path: Path) -> None:
    checks = check(tmp_path, "aaaabbbb", sums((["01234567"], LARGE)), SLURM)
    expect(checks, "sites", "problem", "2 sites were detected", "set HOCKET_SITE=auto")
    expect(checks, "topology", "ok", "1.00 times the uplink traffic")


def test_declared_sites(tmp_path: Path) -> None:
    checks = check(tmp_path, "abab", sums((["0123"], LARGE)))
    assert not {"sites", "placement"} & set(checks), checks
    expect(checks, "topology", "ok", "as site_ring .* 1.00 times the uplink traffic")
    expect(checks, "compression", "problem", "per uplink")


def test_an_algorithm_that_ignores_the_sites(tmp_path: Path) -> None:
    variables = f"{NAMED} HOCKET_ALGO=all_reduce:ring"
    checks = check(tmp_path, "abab", sums((["0123"], LARGE)), variables)
    expect(checks, "topology", "problem", "2.00 times the uplink traffic", "unset HOCKET_ALGO")


def test_no_codec_within_a_site(tmp_path: Path) -> None:
    checks = check(tmp_path, "aaa", sums((["012"], LARGE)))
    expect(checks, "compression", "skipped", "one site")
