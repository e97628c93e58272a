# SPDX-License-Identifier: Apache-2.0
"""Jobs on several hosts that lose a rank and admit a replacement."""

from __future__ import annotations

import json
import re
import tempfile
from pathlib import Path

import pytest
from job import Job, wait_until
from slurm_cluster import Slurm

RECIPE = Path(__file__).resolve().parents[2] / "examples/fault_tolerant.sbatch"


@pytest.fixture
def programs(build: Path) -> Path:
    return build / "bin"


def run_recipe(slurm: Slurm, programs: Path, *arguments: str) -> str:
    job = slurm.submit(RECIPE, programs / "fault_tolerant", *arguments)
    state, output = slurm.wait(job), slurm.output(job)
    assert state == "COMPLETED", (state, output)
    losses = re.findall(r"rank \d of 4: loss (\d\S*) .* undisturbed (\S+)", output)
    assert len(losses) == 4 and all(loss == expected for loss, expected in losses), output
    assert not list(slurm.nodes.folder.glob("join.*"))
    return output


def test_a_spare_step_replaces_rank_0(slurm: Slurm, programs: Path) -> None:
    output = run_recipe(slurm, programs, "--steps", "600", "--step-ms", "5", "--kill", "0@50")
    assert (
        "task 0: Exited with exit code 137" in output and "4 ranks, of which 1 joined" in output
    ), output


@pytest.mark.full
def test_an_unused_spare_is_ended(slurm: Slurm, programs: Path) -> None:
    assert "joined" not in run_recipe(slurm, programs, "--steps", "400", "--step-ms", "5")


@pytest.mark.full
def test_a_job_without_survivors_fails(slurm: Slurm, programs: Path) -> None:
    kills = [word for rank in range(4) for word in ("--kill", f"{rank}@5")]
    assert slurm.wait(slurm.submit(RECIPE, programs / "fault_tolerant", *kills)) == "FAILED"


def test_launchers_replace_their_own_ranks(slurm: Slurm, programs: Path) -> None:
    """Also, `hocket why` on the other host forgets the dead rank."""
    nodes = slurm.nodes
    options = "-n 2 --min-ranks 1 --respawn --nodes 2 --master host0:29400 --node".split()
    program = ("--", programs / "fault_tolerant", "--steps", "1000000", "--kill", "2@50")
    folder = tempfile.mkdtemp(dir=nodes.folder)
    variables = {"HOCKET_JOIN_DIR": folder, "HOCKET_FLIGHT_RECORDER": "/run/records"}

    def is_healthy() -> bool:
        why = nodes.run(0, programs / "hocket", "why", "--json", timeout=60, **variables)
        (job,) = json.loads(why.stdout)["jobs"]
        return job["cause"] == "none" and [r["rank"] for r in job["ranks"]] == [0, 1, 2, 3]

    with Job() as job:
        for node in range(2):
            command = (programs / "hocket", "run", "--timeout", "120", *options, str(node))
            job.start(nodes.on(node, *command, *program, **variables))
        wait_until(
            lambda: any("4 ranks, of which 1 joined" in p.output for p in job.processes),
            what="the join",
        )
        wait_until(is_healthy, what="a healthy job of 4 ranks", timeout_s=30, interval_s=0.1)
