# SPDX-License-Identifier: Apache-2.0
"""Jobs on a Slurm cluster of two hosts, with nothing configured for hocket."""

from __future__ import annotations

import re
import time

import launch_common as common
import pytest
from launch_common import Result, check_done, check_success
from slurm_cluster import Slurm

each_plugin = pytest.mark.parametrize("plugin", ["none", "pmi2", "pmix"])
SHAPE = ("--nodes=2", "--ntasks-per-node=2")


def srun(slurm: Slurm, plugin: str, *command: str) -> Result:
    return slurm.nodes.run(0, "srun", *SHAPE, f"--mpi={plugin}", *command, timeout=600)


def completed_output(slurm: Slurm, job: str) -> str:
    assert slurm.wait(job) == "COMPLETED", slurm.output(job)
    return slurm.output(job)


def test_recipe_of_the_manual(slurm: Slurm) -> None:
    page = (common.SOURCE / "docs/slurm.md").read_text()
    folder = slurm.nodes.folder
    (folder / "train.sbatch").write_text(re.findall(r"```sh\n(#!.*?)```", page, re.S)[0])
    (folder / "train.py").symlink_to(common.TRAIN[1])
    common.check_losses(completed_output(slurm, slurm.submit("train.sbatch")))


@each_plugin
def test_two_communicators_and_two_programs(slurm: Slurm, plugin: str) -> None:
    result = srun(slurm, plugin, "sh", "-c", "./rank sum sum && ./rank sum exit")
    check_success(result, programs=2)
    assert ("no secret" in result.stdout) == (plugin != "pmi2"), result.stdout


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


def test_mpi_program_follows(slurm: Slurm) -> None:
    script = "./rank sum && ./rank.openmpi init mpi_sum sum finalize"
    check_success(srun(slurm, "pmix", "sh", "-c", script), programs=2)


def test_secret_from_pmix(slurm: Slurm) -> None:
    script = "export HOCKET_SECURITY=secret; ./rank sum sum && ./rank sum exit"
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
