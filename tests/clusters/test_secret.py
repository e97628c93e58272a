# SPDX-License-Identifier: Apache-2.0
"""Under each launcher, a job on two hosts refuses a stranger, and encrypts its payload."""

from __future__ import annotations

import os
import re
import shutil
import sys

import pytest
from job import Job
from launch_common import HERE, MPIRUN_OPTIONS, SOURCE
from nodes import Nodes
from secret_rank import PAYLOAD

NODES = "--nnodes 2 --nproc-per-node 1 --master-addr host0 --master-port 29500 --node-rank"
TORCHRUN = f"python -m torch.distributed.run --no-python {NODES} {{}}"
RUN = "hocket run -n 1 --nodes 2 --master host0:29500 --node {} --"
SRUN = "srun --nodes=2 --ntasks-per-node=1 --mpi="
# A command with {} runs on both hosts. The second entry is the argument of secret_rank.py.
LAUNCHERS = {
    "torchrun": (TORCHRUN, "torch"),
    "hocket run": (RUN, "numpy"),
    "hocket run with torch": (RUN, "torch"),
    "srun": (f"{SRUN}none", "numpy"),
    "srun with pmix": (f"{SRUN}pmix", "numpy"),
    "srun with pmi2": (f"{SRUN}pmi2", "launcher_id"),
} | {
    mpi: (f"mpirun.{mpi} {' '.join(options)} -host host0,host1 -n 2", "launcher_id")
    for mpi, options in MPIRUN_OPTIONS.items()
}


def launch(nodes: Nodes, launcher: str, *command: object) -> str:
    with Job() as job:
        for node in range(2 if "{}" in launcher else 1):
            job.start(nodes.on(node, *launcher.format(node).split(), *map(str, command)))
        assert not any(job.wait(600))
        return "".join(process.output for process in job.processes)


@pytest.fixture
def launcher(request: pytest.FixtureRequest, nodes: Nodes, name: str) -> str:
    nodes.environment["PYTHONPATH"] = f"{os.environ['PYTHONPATH']}:{SOURCE}/tests/support"
    shutil.rmtree(nodes.folder / "home/.config", ignore_errors=True)
    if name.startswith("srun"):
        request.getfixturevalue("slurm")
    return LAUNCHERS[name][0]


@pytest.mark.parametrize("name", LAUNCHERS)
def test_the_default(nodes: Nodes, launcher: str, name: str) -> None:
    packets = nodes.watch_for(PAYLOAD)
    program = sys.executable, HERE / "secret_rank.py", LAUNCHERS[name][1]
    output = launch(nodes, launcher, "env", "HOCKET_INIT_TIMEOUT=300", *program)
    assert re.search("stranger: .*(has another secret|refuses this one)", output), output
    assert "refused a process at 10.77.0.2" in output and output.count("exchanged") == 2, output
    assert packets() == [0, 0]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("name", LAUNCHERS)
def test_the_capture_sees_plaintext(nodes: Nodes, launcher: str, name: str) -> None:
    packets = nodes.watch_for(PAYLOAD)
    api = "torch" if LAUNCHERS[name][1] == "torch" else "numpy"
    program = sys.executable, HERE / "secret_rank.py", api, "alone"
    launch(nodes, launcher, "env", "HOCKET_SECURITY=off", *program)
    assert all(packets())
    assert not (nodes.folder / "home/.config").exists()


@pytest.mark.parametrize("name", ["openmpi", "mpich", "srun with pmi2"])
def test_a_launchers_id_needs_no_file(nodes: Nodes, launcher: str, name: str) -> None:
    launch(nodes, launcher, "env", "HOME=/proc", "./rank", "sum")
