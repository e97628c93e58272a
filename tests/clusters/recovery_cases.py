# SPDX-License-Identifier: Apache-2.0
"""Jobs on several hosts that lose a rank and admit a replacement."""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import tempfile
import traceback
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from nodes import Nodes
from slurm_cluster import Slurm, wait_until

RECIPE = Path(__file__).resolve().parents[2] / "examples/fault_tolerant.sbatch"


def run_recipe(slurm: Slurm, programs: Path, *arguments: str) -> str:
    job = slurm.submit(RECIPE, programs / "fault_tolerant", *arguments)
    state, output = slurm.wait(job), slurm.output(job)
    assert state == "COMPLETED", (state, output)
    losses = re.findall(r"rank \d of 4: loss (\S+) .* undisturbed (\S+)", output)
    assert len(losses) == 4 and all(loss == expected for loss, expected in losses), output
    assert not list(slurm.nodes.folder.glob("join.*"))
    return output


def a_spare_step_replaces_rank_0(slurm: Slurm, programs: Path) -> None:
    output = run_recipe(slurm, programs, "--steps", "600", "--step-ms", "5", "--kill", "0@50")
    assert (
        "task 0: Exited with exit code 137" in output and "4 ranks, of which 1 joined" in output
    ), output


def an_unused_spare_is_ended(slurm: Slurm, programs: Path) -> None:
    assert "joined" not in run_recipe(slurm, programs, "--steps", "400", "--step-ms", "5")


def a_job_without_survivors_fails(slurm: Slurm, programs: Path) -> None:
    kills = [word for rank in range(4) for word in ("--kill", f"{rank}@5")]
    assert slurm.wait(slurm.submit(RECIPE, programs / "fault_tolerant", *kills)) == "FAILED"


def launchers_replace_their_own_ranks(slurm: Slurm, programs: Path) -> None:
    """Also, `hocket why` on the other host forgets the dead rank."""
    nodes = slurm.nodes
    log, folder = nodes.folder / "launchers.log", tempfile.mkdtemp(dir=nodes.folder)
    options = "-n 2 --min-ranks 1 --respawn --nodes 2 --master host0:29400 --node".split()
    program = ("--", programs / "fault_tolerant", "--steps", "1000000", "--kill", "2@50")
    variables = {"HOCKET_JOIN_DIR": folder, "HOCKET_FLIGHT_RECORDER": "/run/records"}
    with log.open("w") as output:
        for node in range(2):
            command = (programs / "hocket", "run", "--timeout", "120", *options, str(node))
            on_node = nodes.on(node, *command, *program, **variables)
            subprocess.Popen(on_node, stdout=output, stderr=output)  # ends with its host
    wait_until(lambda: "4 ranks, of which 1 joined" in log.read_text(), "the join")

    def is_healthy() -> bool:
        why = nodes.run(0, programs / "hocket", "why", "--json", timeout=60, **variables)
        (job,) = json.loads(why.stdout)["jobs"]
        return job["cause"] == "none" and [r["rank"] for r in job["ranks"]] == [0, 1, 2, 3]

    wait_until(is_healthy, "a healthy job of 4 ranks", 30)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=Path, required=True)
    parser.add_argument("--quick", action="store_true")
    arguments = parser.parse_args()
    programs = arguments.build.resolve() / "bin"
    cases = [a_spare_step_replaces_rank_0, launchers_replace_their_own_ranks]
    if not arguments.quick:
        cases[1:1] = [an_unused_spare_is_ended, a_job_without_survivors_fails]
    failed = False
    with Nodes() as nodes:
        slurm = Slurm(nodes)
        for case in cases:
            try:
                case(slurm, programs)
                print(f"ok: {case.__name__}", flush=True)
            except (AssertionError, RuntimeError, TimeoutError):
                print(f"FAIL: {case.__name__}\n{traceback.format_exc()}", flush=True)
                failed = True
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
