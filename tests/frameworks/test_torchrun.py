# SPDX-License-Identifier: Apache-2.0
"""A pretrained model under elastic torchrun on emulated hosts. Needs root and Hugging Face."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import sys
from pathlib import Path

import pytest
import testbed
import trainer_job
from job import Job, Process, emulated, run, wait_until

HOSTS, LIMIT_S = 3, 600
STEPS = 2 * trainer_job.STEPS
VARIABLES = {
    "HOCKET_REPLACE": "gloo",
    "TORCH_DISABLE_SHARE_RDZV_TCP_STORE": 1,
    "HF_HUB_OFFLINE": 1,  # the hosts have no route to the outside
}


@pytest.fixture(scope="module", autouse=True)  # type: ignore[untyped-decorator]
def hosts() -> None:
    download = "import trainer_job as t; t.Network(['pretrained']); t.samples(['pretrained'])"
    path = f"{os.environ['PYTHONPATH']}:{Path(__file__).parent}"
    done = run([sys.executable, "-c", download], {"PYTHONPATH": path}, timeout_s=LIMIT_S)
    assert done.returncode == 0, done.stdout
    testbed.create(HOSTS)


def start(job: Job, host: int, framework: str) -> Process:
    testbed.restore(host)
    command = [sys.executable, "-m", "torch.distributed.run", "--nnodes=2:3", "--max-restarts=9"]
    command += ["--rdzv-backend=c10d", "--rdzv-id=run1", "--rdzv-conf=store_type=file"]
    command += [f"--rdzv-endpoint={job.folder}/rendezvous", f"--local-addr={testbed.address(host)}"]
    command += [trainer_job.__file__, framework, str(job.folder / "output"), "pretrained"]
    return job.start(command, host=emulated(host))


def steps(*agents: Process) -> list[int]:
    return [int(step) for a in agents for step in re.findall(r"^step (\d+)", a.output, re.M)]


def switch_off(host: int, agent: Process) -> None:
    """Cuts the link first, so that no connection is closed."""
    testbed.cut(host)
    for file in Path(f"/proc/{agent.pid}/task").glob("*/children"):
        workers = file.read_text().split()
        agent.signal(signal.SIGSTOP)
        for worker in workers:
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(worker), signal.SIGKILL)
    agent.signal(signal.SIGKILL)
    agent.wait()


@pytest.mark.parametrize("framework", ["transformers", "lightning.pytorch"])
def test_rank_0_dies_and_a_host_gets_a_notice(framework: str) -> None:
    with Job(VARIABLES) as job:
        agents = [start(job, host, framework) for host in range(HOSTS)]

        def wait_for_steps(count: int) -> None:
            known = [len(steps(agent)) for agent in agents]
            wait_until(
                lambda: all(len(steps(a)) >= k + count for a, k in zip(agents, known)),
                what="steps on all hosts",
                timeout_s=LIMIT_S,
            )

        wait_for_steps(3)
        lost = next(host for host, agent in enumerate(agents) if "ranks, rank 0" in agent.output)
        switch_off(lost, agents[lost])
        others = [agent for agent in agents if agent.code is None]
        wait_until(lambda: any("a restart resumes" in agent.output for agent in others))
        agents[lost] = start(job, lost, framework)  # its replacement

        wait_for_steps(2)
        noticed = agents.pop((lost + 1) % HOSTS)
        noticed.signal(signal.SIGTERM)
        assert [agent.wait(LIMIT_S) for agent in agents] == [0, 0]

        assert (job.folder / "output/weights.pt").exists()
        assert [path.name for path in (job.folder / "output").iterdir()] == ["weights.pt"]
        (survivor,) = (agent for agent in agents if agent in others)
        made = steps(survivor)
        print(framework, re.findall(r"^(?:hocket:|step) .*", survivor.output, re.M))
        assert " on 2 ranks" in survivor.output and made[-1] == STEPS
        assert set(steps(*job.processes)) == set(range(1, STEPS + 1))
        assert made == sorted(made) and len(made) - len(set(made)) <= 1
