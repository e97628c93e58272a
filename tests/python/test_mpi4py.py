# SPDX-License-Identifier: Apache-2.0
"""Runs mpi4py_oracle.py under Open MPI."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from common import site_packages, virtualenv

MPIRUN = ["mpirun.openmpi", "--allow-run-as-root", "--oversubscribe", "--bind-to", "none"]


@pytest.fixture(scope="module")
def mpi4py(build):
    if not shutil.which(MPIRUN[0]):
        pytest.skip("needs Open MPI: scripts/setup mpi")
    try:
        return site_packages(virtualenv(build / "mpi4py", "--only-binary=:all:", "mpi4py"))
    except SystemExit as reason:
        pytest.skip(f"needs mpi4py: {reason}")


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("transport", ["shm", "tcp"])
def test_results_equal_those_of_mpi4py(mpi4py, transport):
    variables = {"PYTHONPATH": f"{os.environ['PYTHONPATH']}:{mpi4py}", "MPI4PY_MPIABI": "openmpi"}
    program = [sys.executable, "-m", "mpi4py", Path(__file__).with_name("mpi4py_oracle.py")]
    done = subprocess.run(
        [*MPIRUN, "--mca", "btl", "self,vader", "--timeout", "120", "-n", "3", *program, transport],
        env=os.environ | variables,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0 and "mpi4py agrees" in done.stdout, done.stdout + done.stderr
