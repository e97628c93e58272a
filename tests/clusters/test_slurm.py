# SPDX-License-Identifier: Apache-2.0
"""Jobs on a Slurm cluster of two hosts, with nothing configured for hocket."""

from __future__ import annotations

import re
import sys
import time
from pathlib import Path

import conda_mpi
import launch_common as common
import pytest
from launch_common import Result, check_done, check_success
from slurm_cluster import Slurm

each_plugin = pytest.mark.parametrize("plugin", ["none", "pmi2", "pmix"])
SHAPE = ("--nodes=2", "--ntasks-per-node=2")
# Slurm starts Open MPI's daemon on every node.
FROM_LOGIN_NODE = "--mca ras_base_launch_orted_on_hn 1"
FROM_LOGIN_NODE_5 = "--prtemca ras_base_launch_orted_on_hn 1"
MPI_PROGRAM = "./rank.openmpi init mpi_sum sum finalize"
ONE_LIBPMIX = "[ $(hostname) = host0 ] || export HOCKET_LIBPMIX=off;"
OWN_HOME = "HOME=/run"  # so only a secret from the launcher can be common to the nodes
# These fail if hocket uses the task's PMIx session.
MPIRUN_SCRIPTS = {
    "MPI is loaded later": "./rank sum load_mpi",
    "an MPI program follows": f"./rank sum && {MPI_PROGRAM}",
    "linked program calls _exit": "./rank.openmpi sum exit",
    "two linked programs": "./rank.openmpi sum pmix_closed late && ./rank.openmpi sum",
    "libpmix on one node": f"{ONE_LIBPMIX} ./rank sum",
}
SRUN_SCRIPTS = {
    "an MPI program follows": f"./rank sum && {MPI_PROGRAM}",
    "an MPI program follows a linked one": f"./rank.openmpi sum && {MPI_PROGRAM}",
    "libpmix on one node": f"{ONE_LIBPMIX} {MPI_PROGRAM}",
}


def srun(slurm: Slurm, plugin: str, *command: str) -> Result:
    return slurm.nodes.run(0, "srun", *SHAPE, f"--mpi={plugin}", *command, timeout=600)


def mpirun(
    slurm: Slurm, script: str, options: str = FROM_LOGIN_NODE, path: str | Path = "mpirun.openmpi"
) -> Result:
    launcher = [path, "--allow-run-as-root", "--bind-to", "none", *options.split()]
    return slurm.nodes.run(0, "salloc", "-Q", *SHAPE, *launcher, "sh", "-c", script)


def completed_output(slurm: Slurm, job: str) -> str:
    assert slurm.wait(job) == "COMPLETED", slurm.output(job)
    return slurm.output(job)


def test_recipe_of_the_manual(slurm: Slurm) -> None:
    page = (common.SOURCE / "docs/guides/slurm.md").read_text()
    folder = slurm.nodes.folder
    (folder / "train.sbatch").write_text(re.findall(r"```sh\n(#!.*?)```", page, re.S)[0])
    (folder / "train.py").symlink_to(common.TRAIN[1])
    common.check_losses(completed_output(slurm, slurm.submit("train.sbatch")))


@each_plugin
def test_two_communicators_and_two_programs(slurm: Slurm, plugin: str) -> None:
    result = srun(slurm, plugin, "sh", "-c", "./rank sum sum && ./rank sum exit")
    check_success(result, programs=2)
    assert "WARN" not in result.stdout, result.stdout


@each_plugin
def test_arbitrary_distribution(slurm: Slurm, plugin: str) -> None:
    """Rank 0 is not on the step's first node."""
    layout = ("-n4", "-m", "arbitrary", "-w", "host1,host0,host0,host1")
    check_success(slurm.nodes.run(0, "srun", *layout, f"--mpi={plugin}", "./rank", "sum", "sum"))


@pytest.mark.sampled(1)
@each_plugin
def test_concurrent_steps(slurm: Slurm, plugin: str) -> None:
    """Both steps are in bootstrap together, and neither has to wait for the other's port."""
    step = f"srun --exact --mpi={plugin} -n4 --ntasks-per-node=2 ./rank late sum"
    job = slurm.submit("-N2", "--ntasks-per-node=4", "--wrap", f"{step} & {step} && wait $!")
    output = completed_output(slurm, job)
    check_done(output, programs=2)
    assert "in use" not in output, output


@pytest.mark.parametrize("plugin, mpi", [("pmi2", "mpich"), ("pmix", "openmpi")])
def test_mpi_in_the_process(slurm: Slurm, plugin: str, mpi: str) -> None:
    """The last sum is a barrier outside MPI. Over UCX's TCP, MPICH 4.0 hangs in MPI_Finalize if
    one rank gets there while another still progresses an earlier call."""
    for steps in ("init sum mpi_sum sum finalize", "sum init mpi_sum sum finalize"):
        check_success(srun(slurm, plugin, f"./rank.{mpi}", *steps.split()))


@pytest.mark.parametrize("script", SRUN_SCRIPTS.values(), ids=SRUN_SCRIPTS)
def test_srun_leaves_pmix_to_mpi(slurm: Slurm, script: str) -> None:
    check_success(srun(slurm, "pmix", "sh", "-c", script), programs=script.count("./rank"))


@pytest.mark.sampled(2)
@pytest.mark.parametrize("script", MPIRUN_SCRIPTS.values(), ids=MPIRUN_SCRIPTS)
def test_mpirun_leaves_pmix_to_mpi(slurm: Slurm, script: str) -> None:
    check_success(mpirun(slurm, script), programs=script.count("./rank"))


@pytest.mark.full
def test_mpirun_with_built_in_pmix(slurm: Slurm, build: Path) -> None:
    path = conda_mpi.prepare(slurm.nodes, build, 4) / "mpirun"
    check_success(mpirun(slurm, "./rank.openmpi4 init mpi_sum sum finalize", path=path))


@pytest.mark.full
def test_mpirun_of_open_mpi_5(slurm: Slurm, build: Path) -> None:
    path = conda_mpi.prepare(slurm.nodes, build, 5) / "mpirun"
    check_success(mpirun(slurm, "./rank sum", "", path))
    script = "./rank sum && ./rank.openmpi5 sum pmix_closed init mpi_sum finalize"
    check_success(mpirun(slurm, script, FROM_LOGIN_NODE_5, path), programs=2)


def test_mpirun_puts_rank_0_on_another_node(slurm: Slurm, build: Path) -> None:
    path = conda_mpi.prepare(slurm.nodes, build, 5) / "mpirun"
    script = "echo $PMIX_RANK on $(hostname); HOCKET_LIBPMIX=off ./rank sum sum"
    result = mpirun(slurm, script, f"{FROM_LOGIN_NODE_5} --host host1:2,host0:2", path)
    check_success(result)
    assert "0 on host1" in result.stdout, result.stdout


@pytest.mark.full
def test_mpirun_without_rank_0(slurm: Slurm) -> None:
    script = "[ $PMIX_RANK = 0 ] || HOCKET_INIT_TIMEOUT=1 ./rank sum"
    common.check_failure(mpirun(slurm, script), "check that rank 0 has started")


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    "variables, options",
    [
        ("", ""),
        ("", f"--mca plm rsh --mca plm_rsh_agent {common.SHELL}"),
        ("HOCKET_SECURITY=secret", FROM_LOGIN_NODE),
        ("HOCKET_PORT_RANGE=5000-5009", FROM_LOGIN_NODE),
        ("SLURM_JOB_NODELIST=a,b SLURM_STEP_NODELIST=a,b", FROM_LOGIN_NODE),
    ],
    ids=["first node", "ssh", "secret", "port range", "unknown node names"],
)
def test_mpirun_needs_pmix(slurm: Slurm, variables: str, options: str) -> None:
    check_success(mpirun(slurm, f"{OWN_HOME} {variables} ./rank sum sum", options))


def test_secret_from_pmix(slurm: Slurm) -> None:
    script = f"export {OWN_HOME} HOCKET_SECURITY=secret; ./rank sum sum && ./rank sum exit"
    check_success(srun(slurm, "pmix", "sh", "-c", script), programs=2)


def test_without_libpmix(slurm: Slurm) -> None:
    command = ("env", "HOCKET_LIBPMIX=off", "./rank.openmpi", "sum", "sum")
    check_success(srun(slurm, "pmix", *command))


def test_without_srun(slurm: Slurm) -> None:
    """The timeout exceeds the case's, so the advice cannot have waited for it."""
    script = "hocket topo > /dev/null && HOCKET_INIT_TIMEOUT=1000 ./rank sum"
    for job in [slurm.submit(*shape, "--wrap", script) for shape in (SHAPE, ("-N1",))]:
        assert slurm.wait(job) == "FAILED"
        assert re.fullmatch(r"this is a Slurm job.*`srun PROGRAM`\n", slurm.output(job))


def start_loop(slurm: Slurm, **variables: str) -> str:
    (slurm.nodes.folder / "stop").unlink(missing_ok=True)
    job = slurm.submit(*SHAPE, "--requeue", "--wrap", "srun ./rank loop", **variables)
    slurm.wait_until(lambda: "started" in slurm.output(job), "the job to start")
    return job


def stop_loop(slurm: Slurm, job: str) -> None:
    (slurm.nodes.folder / "stop").touch()
    check_done(completed_output(slurm, job))


@pytest.mark.full
def test_suspend_and_resume(slurm: Slurm) -> None:
    """Slurm stops the tasks 2 s after the request. The rest exceeds the timeout."""
    job = start_loop(slurm, HOCKET_TIMEOUT="5")
    slurm.check("scontrol", "suspend", job)
    time.sleep(8)
    assert slurm.state(job) == "SUSPENDED", slurm.output(job)
    slurm.check("scontrol", "resume", job)
    stop_loop(slurm, job)


@pytest.mark.full
def test_requeue(slurm: Slurm) -> None:
    job = start_loop(slurm)
    slurm.check("scontrol", "requeue", job)
    slurm.wait_until(lambda: slurm.output(job).count("started") == 2, "the second run")
    stop_loop(slurm, job)


@pytest.mark.sampled(1, group="training")
@each_plugin
def test_training_matches_and_a_killed_rank_is_named(slurm: Slurm, plugin: str) -> None:
    common.check_training_and_kill(srun(slurm, plugin, *common.TRAIN_AND_KILL))


HANG = """import time, hocket
comm = hocket.init()
comm.barrier()
time.sleep(999 * (comm.rank == 3))
comm.barrier()
"""


@pytest.mark.full
def test_why_on_another_node_after_scancel(slurm: Slurm, build: Path) -> None:
    (slurm.nodes.folder / "hang.py").write_text(HANG)
    job = slurm.submit(*SHAPE, "--wrap", f"HOCKET_STALL=3s srun {sys.executable} hang.py")
    slurm.wait_until(lambda: "has waited" in slurm.output(job), "the hang")
    slurm.check("scancel", job)
    slurm.wait(job)
    answer = slurm.check(build / "bin/hocket", "why")
    assert re.match(r"Rank 3 \(host host1.* was late.*\n.*sleeping at hang.py:4", answer), answer
