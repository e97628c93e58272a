# SPDX-License-Identifier: Apache-2.0
"""Jobs that Open MPI's and MPICH's mpirun start on two hosts, with nothing configured."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path

import conda_mpi
import launch_common as common
import pytest
from launch_common import HERE, MPIRUN_OPTIONS, SOURCE, Result, check_failure, check_success
from nodes import Nodes

each_mpi = pytest.mark.parametrize("mpi", MPIRUN_OPTIONS)
MPI_ORDERS = {
    "MPI_Init first": "init mpi_sum sum mpi_sum sum finalize pmix_closed sum",
    "MPI_Init later": "sum init mpi_sum sum finalize",
}
Mpirun = Callable[..., Result]


def launch(nodes: Nodes, mpi: str, *command: str, hosts: str = "host0:2,host1:2") -> Result:
    placement = ["-host", hosts, "-n", str(common.RANKS)]
    return nodes.run(0, f"mpirun.{mpi}", *MPIRUN_OPTIONS[mpi], *placement, *command, timeout=600)


@pytest.fixture
def mpirun(nodes: Nodes, mpi: str) -> Mpirun:
    return partial(launch, nodes, mpi)


def test_declared_pmix_abi_matches_the_header(nodes: Nodes) -> None:
    flags = subprocess.check_output(["pkg-config", "--cflags", "pmix"], text=True).split()
    flags += ["-D_GNU_SOURCE", f"-I{SOURCE}/src", f"-I{SOURCE}/include"]
    subprocess.run(["cc", *flags, HERE / "pmix_abi.c", "-o", nodes.folder / "abi"], check=True)
    subprocess.run([nodes.folder / "abi"], check=True)


@each_mpi
def test_two_communicators_with_the_launchers_secret(mpirun: Mpirun) -> None:
    """There is no secret file, and no exit handler runs."""
    command = ["env", "HOCKET_SECURITY=private", "./rank", "sum", "sum", "exit"]
    check_success(mpirun(*command, hosts="host1:2,host0:2"))


def run_programs(mpirun: Mpirun, first: str, last: str = "./rank") -> None:
    check_success(mpirun("sh", "-c", f"{first} sum && ./rank sum sum && {last} sum"), programs=3)


@each_mpi
def test_three_programs_in_a_row(mpirun: Mpirun) -> None:
    run_programs(mpirun, "./rank")


@each_mpi
def test_mpi_linked_but_unused(mpirun: Mpirun, mpi: str) -> None:
    run_programs(mpirun, f"./rank.{mpi}", f"./rank.{mpi}")


@each_mpi
def test_a_later_program_needs_no_fence(mpirun: Mpirun) -> None:
    """So it reaches the bootstrap, which can name the missing ranks."""
    script = "./rank sum && { [ $(hostname) != host0 ] || HOCKET_INIT_TIMEOUT=2 ./rank sum; }"
    check_failure(mpirun("sh", "-c", script), "did not arrive in time: rank ")


@each_mpi
def test_behind_a_wrapper_on_one_host(mpirun: Mpirun) -> None:
    check_success(mpirun("timeout", "100", "./rank", "sum", hosts="host0:4"))


@pytest.mark.parametrize("steps", MPI_ORDERS.values(), ids=MPI_ORDERS)
@each_mpi
def test_mpi_in_the_process(mpirun: Mpirun, mpi: str, steps: str) -> None:
    check_success(mpirun(f"./rank.{mpi}", *steps.split()))


@pytest.mark.parametrize("mpi", ["openmpi"])
def test_libpmix_can_call_open_mpi_after_mpi_finalize(mpirun: Mpirun) -> None:
    check_success(mpirun("./rank.openmpi", "sum", "init", "finalize", "plugin_loaded"))


@pytest.fixture(scope="module")
def open_mpi_5(nodes: Nodes, build: Path) -> Mpirun:
    folder = conda_mpi.prepare(nodes, build, 5)
    options = ["--allow-run-as-root", "--bind-to", "none", "--host", "host0:2,host1:2"]
    options += ["--prtemca", "plm_ssh_agent", common.SHELL]

    def run(script: str, launcher: str = "mpirun") -> Result:
        return nodes.run(0, folder / launcher, *options, "sh", "-c", script)

    return run


def test_open_mpi_5(open_mpi_5: Mpirun) -> None:
    check_success(open_mpi_5("HOCKET_SECURITY=private ./rank sum sum exit"))


@pytest.mark.full
def test_open_mpi_5_programs_in_a_row(open_mpi_5: Mpirun) -> None:
    check_success(open_mpi_5("./rank sum && ./rank sum"), programs=2)


@pytest.mark.full
@pytest.mark.parametrize("steps", MPI_ORDERS.values(), ids=MPI_ORDERS)
def test_open_mpi_5_in_the_process(open_mpi_5: Mpirun, steps: str) -> None:
    check_success(open_mpi_5(f"./rank.openmpi5 {steps}"))


@pytest.mark.full
def test_other_pmix_launcher(open_mpi_5: Mpirun) -> None:
    check_failure(open_mpi_5("./rank sum", "prterun"), "add PMIX_SIZE=")
    check_success(open_mpi_5("PMIX_SIZE=4 ./rank sum", "prterun"))


@pytest.mark.full
@each_mpi
def test_missing_rank(mpirun: Mpirun) -> None:
    script = "[ $(hostname) = host0 ] || exec sleep 4; HOCKET_INIT_TIMEOUT=1 exec ./rank sum"
    check_failure(mpirun("sh", "-c", script), "some rank did not reach the launcher's")


@pytest.mark.full
@pytest.mark.parametrize("mpi", ["openmpi"])
def test_without_libpmix(mpirun: Mpirun) -> None:
    check_failure(mpirun("env", "HOCKET_LIBPMIX=off", "./rank", "sum"), "cannot load libpmix")


@pytest.mark.parametrize("mpi", ["mpich"])
def test_after_mpi_finalize(mpirun: Mpirun) -> None:
    check_failure(mpirun("./rank.mpich", "init", "finalize", "sum"), "closed by MPI_Finalize")


@pytest.mark.full
@each_mpi
def test_doctor(mpirun: Mpirun) -> None:
    result = mpirun("hocket", "doctor")
    assert "4 ranks on 2 hosts" in result.stdout, result.stdout


@pytest.mark.sampled(1, group="training")
@each_mpi
def test_training_matches_and_a_killed_rank_is_named(mpirun: Mpirun, mpi: str) -> None:
    """By default Hydra kills the other ranks before they can print."""
    options = ["-disable-auto-cleanup"] if mpi == "mpich" else []
    common.check_training_and_kill(mpirun(*options, *common.TRAIN_AND_KILL))
