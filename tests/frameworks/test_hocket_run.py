# SPDX-License-Identifier: Apache-2.0
"""Trainers under `hocket run`, on emulated hosts that share no folder. Needs root."""

import json
import os
import re
import signal
import sys
from pathlib import Path

import pytest
import testbed
import torch
import trainer_job
from job import Job, emulated, run, wait_until

LIMIT_S = 300
HOCKET = Path(os.environ["HOCKET_LIBRARY"]).parent / "bin/hocket"


@pytest.fixture(scope="module", autouse=True)
def hosts():
    testbed.create(5)


def start(job, host, framework, options, **variables):
    command = [HOCKET, "run", "-n", "1", "--min-ranks", "1", *options.split(), "--"]
    (folder := job.folder / f"host{host}").mkdir(exist_ok=True)
    command += ["sh", "-c", 'cd "$0" && exec "$@"', folder, sys.executable, trainer_job.__file__]
    return job.start([*command, framework, "output", "slow"], variables, emulated(host))


def begin(job, hosts, framework, **variables):
    where = f"--nodes 3 --master {testbed.address(hosts[0])}:29500"
    return [
        start(job, h, framework, f"{where} --node {k}", **variables) for k, h in enumerate(hosts)
    ]


@pytest.mark.parametrize("framework", ["transformers", "lightning.pytorch"])
def test_rank_0_is_lost_a_host_joins_and_all_stop(framework):
    with Job({"HOCKET_REPLACE": "gloo", "OMP_NUM_THREADS": 1}) as job:
        assert [p.wait(LIMIT_S) for p in begin(job, [0, 1, 2], framework)] == [0, 0, 0]
        expected = torch.load(job.folder / "host0/output/weights.pt")

    with Job({"HOCKET_REPLACE": "gloo", "OMP_NUM_THREADS": 1, "HOCKET_RUN": "a"}) as job:
        gate = job.folder / "gate"  # on two ranks, step 5 waits for the new host
        faults = {"FAULT": "0,backward,3,SIGKILL,3", "GATE": gate}
        job.variables["HOCKET_FLIGHT_RECORDER"] = job.folder
        lost, *others = begin(job, [0, 1, 2], framework, **faults)
        wait_until(lambda: "on 2 ranks" in others[0].output, timeout_s=LIMIT_S)
        listed = run([HOCKET, "why", "--list", "--json"], job.variables, split_errors=True).stdout
        assert [known["state"] for known in json.loads(listed)["jobs"]] == ["running"]
        others.append(start(job, 3, framework, f"--join {testbed.address(1)}:29500", GATE=gate))
        wait_until(lambda: "waiting to join" in others[2].output, timeout_s=LIMIT_S)
        gate.touch()
        wait_until(lambda: "on 3 ranks" in others[2].output, timeout_s=LIMIT_S)
        for launcher in others:
            launcher.signal(signal.SIGTERM)
        assert all(launcher.wait(LIMIT_S) for launcher in [lost, *others])
        again = begin(job, [0, 3, 2], framework)
        assert [launcher.wait(LIMIT_S) for launcher in again] == [0, 0, 0]
        torch.testing.assert_close(
            torch.load(job.folder / "host0/output/weights.pt"), expected, rtol=0, atol=1e-6
        )
        steps = re.findall(r"^step (\d+)", others[1].output + again[2].output, re.M)
        assert list(map(int, steps)) == list(range(1, trainer_job.STEPS + 1))


@pytest.mark.parametrize("framework", ["transformers", "lightning.pytorch"])
def test_a_rank_of_the_only_host_leaves(framework):
    with Job({"HOCKET_REPLACE": "gloo", "OMP_NUM_THREADS": 1, "DEVICES": 3}) as job:
        launcher = start(job, 0, framework, "-n 3", FAULT="0,update,3,SIGTERM,3")
        assert launcher.wait(LIMIT_S) == 0
        steps = re.findall(r"^step (\d+) on (\d) ranks, rank 0", launcher.output, re.M)
        assert steps == [(str(k), "3" if k < 4 else "2") for k in range(1, trainer_job.STEPS + 1)]
        assert not list(job.folder.glob("host0/output/_hocket*"))


@pytest.mark.parametrize("framework", ["transformers", "lightning.pytorch"])
def test_ranks_are_lost_during_restarts(framework):
    """One dies before the process group exists, and one after."""
    with Job({"HOCKET_REPLACE": "gloo", "OMP_NUM_THREADS": 1}) as job:
        faults = "4,update,3,SIGKILL,5 0,start,0,SIGKILL,4 1,set-up,0,SIGKILL,3"
        where = f"--nodes 5 --master {testbed.address(0)}:29500"
        launchers = [
            start(job, h, framework, f"{where} --node {h}", FAULT=faults) for h in range(5)
        ]
        assert [launcher.wait(LIMIT_S) for launcher in launchers] == [137, 0, 137, 0, 137]
        steps = re.findall(r"^step (\d+) on (\d) ranks", launchers[1].output, re.M)
        assert [int(step) for step, _ in steps] == list(range(1, len(steps) + 1))
        assert steps[-1] == (str(len(steps)), "2") and steps[3][1] == "2"


@pytest.mark.parametrize("framework", ["transformers", "lightning.pytorch"])
def test_a_death_costs_one_restart_if_a_spare_waits(framework):
    with Job({"HOCKET_REPLACE": "gloo", "OMP_NUM_THREADS": 1, "GATE_ON_THREE": 1}) as job:
        job.variables.update(GATE=(gate := job.folder / "gate"), TMPDIR=job.folder)
        first, *_ = begin(job, [0, 1, 2], framework, FAULT="2,update,5,SIGKILL")
        wait_until(lambda: "step 5 on" in first.output, timeout_s=LIMIT_S)
        start(job, 3, framework, f"--join {testbed.address(0)}:29500")
        requests = "hocket-join.*/request*"  # on the spare's host, and relayed to another
        wait_until(lambda: len(list(job.folder.glob(requests))) > 1, timeout_s=LIMIT_S)
        gate.touch()
        assert job.wait(LIMIT_S) == [0, 0, 137, 0]
        assert first.output.count("resuming the run") == 1 and "step 6 on 3" in first.output
