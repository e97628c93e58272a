# SPDX-License-Identifier: Apache-2.0
"""What the cases of Slurm and mpirun share: their programs and checks."""

from __future__ import annotations

import functools
import json
import os
import re
import subprocess
import sys
from pathlib import Path

from nodes import Nodes

HERE = Path(__file__).resolve().parent
SOURCE = HERE.parents[1]
Result = subprocess.CompletedProcess[str]
RANKS = 4
KILLED_RANK = 3
SHELL = str(HERE / "remote_shell.py")
MPIRUN_OPTIONS = {
    "openmpi": ["--allow-run-as-root", "--bind-to", "none", "--mca", "plm_rsh_agent", SHELL],
    "mpich": ["-launcher", "rsh", "-launcher-exec", SHELL],
}
TRAIN = (sys.executable, str(HERE / "launch_train.py"))
TRAIN_AND_KILL = (*TRAIN, str(KILLED_RANK))


def compile_rank(output: Path, build: Path, compiler: str, *flags: str) -> None:
    link = [f"-I{SOURCE}/include", f"-L{build}", f"-Wl,-rpath,{build}", "-lhocket"]
    subprocess.run([compiler, HERE / "launch_rank.c", *flags, *link, "-o", output], check=True)


def create_nodes(build: Path) -> Nodes:
    """Returns two hosts with this build, and ./rank, ./rank.mpich and ./rank.openmpi."""
    nodes = Nodes(2)
    for name in ("PYTHONPATH", "HOCKET_LIBRARY", "OMP_NUM_THREADS"):
        nodes.environment[name] = os.environ[name]
    nodes.environment["PATH"] = f"{build}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}"
    nodes.environment["XDG_CACHE_HOME"] = os.environ.get("XDG_CACHE_HOME", f"{Path.home()}/.cache")
    nodes.environment["HOCKET_TUNE"] = "off"
    # These hosts share /tmp, and their process ids repeat.
    nodes.environment["TMPDIR"] = "/run"
    # Both MPI libraries would take hosts with one kernel for one host, or probe for RDMA.
    nodes.environment |= {"UCX_TLS": "tcp,self", "OMPI_MCA_pml": "ob1", "OMPI_MCA_btl": "tcp,self"}
    compile_rank(nodes.folder / "rank", build, "cc")
    for mpi in MPIRUN_OPTIONS:
        compile_rank(nodes.folder / f"rank.{mpi}", build, f"mpicc.{mpi}", "-DWITH_MPI")
    return nodes


def check_done(output: str, programs: int = 1, ranks: int = RANKS) -> None:
    done = sorted(map(int, re.findall(rf"rank (\d+) of {ranks} done", output)))
    assert done == sorted(list(range(ranks)) * programs), output


def check_success(result: Result, programs: int = 1, ranks: int = RANKS) -> None:
    assert result.returncode == 0, f"exit code {result.returncode}:\n{result.stdout}"
    check_done(result.stdout, programs, ranks)


def check_failure(result: Result, message: str) -> None:
    assert result.returncode not in (0, 124), f"exit code {result.returncode}:\n{result.stdout}"
    assert message in result.stdout, result.stdout


@functools.cache
def _local_losses() -> list[float]:
    from train import train

    return train()


def check_losses(output: str) -> None:
    runs = [json.loads(losses) for losses in re.findall(r"losses (\[.*?\])", output)]
    assert len(runs) == RANKS, output
    for losses in runs:
        for loss, expected in zip(losses, _local_losses(), strict=True):
            assert abs(loss - expected) <= 1e-4 * expected, (losses, _local_losses())


def check_training_and_kill(result: Result) -> None:
    check_failure(result, "error: ")
    check_losses(result.stdout)
    for error in re.findall(r"error: (rank .*)", result.stdout) or [""]:
        assert re.search(rf"rank {KILLED_RANK} \(host host1", error), result.stdout
