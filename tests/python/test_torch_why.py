# SPDX-License-Identifier: Apache-2.0
"""`hocket why` and `hocket top` on PyTorch jobs under torchrun."""

import json
import re
import sys

import pytest
from job import Job, run, wait_until
from ranks import LIMIT_S, hocket_command

pytest.importorskip("torch")
pytestmark = pytest.mark.full  # each case starts three interpreters that import torch

# Rank 1 sleeps for half of each step. When the file `stop` exists, it hangs or exits.
PROGRAM = """
import os, sys, time
import torch, torch.distributed as dist

dist.init_process_group("hocket")
rank = dist.get_rank()
early = dist.irecv(torch.zeros(1), 1 - rank, tag=9)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(256, 256))
while not (rank == 1 and os.path.exists("stop")):
    time.sleep(0.1 + 0.1 * rank)
    try:
        model(torch.ones(256)).sum().backward()
    except RuntimeError:
        time.sleep(1000)  # so that torchrun lets rank 1 finish its exit
if sys.argv[1] == "finally":
    try:
        raise ValueError("a long message " * 20)
    finally:
        dist.destroy_process_group()
if sys.argv[1] == "raise":
    raise ValueError("a long message " * 20)
time.sleep(1000) if sys.argv[1] == "hang" else sys.exit(4)
"""


@pytest.fixture
def job(request, tmp_path):
    """Starts the program. Returns a function that asks a command until it has the answer."""
    (tmp_path / "train.py").write_text(PROGRAM)
    variables = {"HOCKET_FLIGHT_RECORDER": str(tmp_path / "records")}

    def report(command):
        text = run([hocket_command(), command, "--json"], variables, split_errors=True).stdout
        jobs = json.loads(text)["jobs"] if text else []
        return jobs[0] if jobs and len(jobs[0]["ranks"]) == 2 else None

    def ask(command, accept):
        return wait_until(
            lambda: report(command), lambda job: job and accept(job), timeout_s=150, interval_s=0.2
        )

    with Job(variables, grace_s=LIMIT_S) as launcher:
        torchrun = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2"]
        port = f"--master-port={launcher.reserve_port()}"
        launcher.start(["env", "-C", tmp_path, *torchrun, port, "train.py", request.param])
        yield ask
        print(launcher.log())


def is_training(job):
    return "all_reduce" in (job["ranks"][0]["call"] or "")


@pytest.mark.parametrize("job", ["hang"], indirect=True)
def test_a_straggler_and_then_a_hang(job, tmp_path):
    def shows_straggler(job):
        first, second = (rank["computing"] for rank in job["ranks"])
        return is_training(job) and 0.35 < first < 0.65 and second > 0.8

    assert job("top", shows_straggler)["program"].endswith(" train.py")
    (tmp_path / "stop").touch()
    answer = job("why", lambda job: job["cause"] != "none")
    assert (answer["cause"], answer["culprits"]) == ("late", [1])
    assert "for it in all_reduce" in answer["summary"]
    assert "It is sleeping at train.py:22 in <module>" in answer["advice"]
    assert answer["ranks"][0]["line"] == "train.py:12 in <module>"


@pytest.mark.parametrize(
    ("job", "reason"),
    [
        ("exit", "it exited with code 4"),
        ("finally", r"ended with ValueError: a long .*\(train.py:\d+\)"),
        ("raise", r"ended with ValueError: a long .*\(train.py:\d+\)"),
    ],
    indirect=["job"],
)
def test_a_rank_ends_with_an_error(job, reason, tmp_path):
    job("top", is_training)
    (tmp_path / "stop").touch()
    answer = job("why", lambda job: not job["running"])
    assert (answer["cause"], answer["culprits"]) == ("died", [1])
    assert re.search(reason, answer["summary"])
