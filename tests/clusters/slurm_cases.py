# SPDX-License-Identifier: Apache-2.0
"""Jobs on a Slurm cluster of two hosts, with nothing configured for hocket."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Iterator
from functools import partial

import launch_common as common
from launch_common import Case, Nodes, Result, check_done, check_success
from slurm_cluster import Slurm, wait_until

PLUGINS = ("none", "pmi2", "pmix")
SHAPE = ("--nodes=2", "--ntasks-per-node=2")


def srun(slurm: Slurm, plugin: str, *command: str) -> Result:
    return slurm.nodes.run(0, "srun", *SHAPE, f"--mpi={plugin}", *command, timeout=600)


def completed_output(slurm: Slurm, job: str) -> str:
    assert slurm.wait(job) == "COMPLETED", slurm.output(job)
    return slurm.output(job)


def recipe(slurm: Slurm) -> None:
    page = (common.SOURCE / "docs/slurm.md").read_text()
    folder = slurm.nodes.folder
    (folder / "train.sbatch").write_text(re.findall(r"```sh\n(#!.*?)```", page, re.S)[0])
    (folder / "train.py").symlink_to(common.TRAIN[1])
    common.check_losses(completed_output(slurm, slurm.submit("train.sbatch")))


def programs(slurm: Slurm, plugin: str) -> None:
    result = srun(slurm, plugin, "sh", "-c", "./rank sum sum && ./rank sum exit")
    check_success(result, programs=2)
    assert ("no secret" in result.stdout) == (plugin != "pmi2"), result.stdout


def arbitrary(slurm: Slurm, plugin: str) -> None:
    """Rank 0 is not on the step's first node."""
    layout = ("-n4", "-m", "arbitrary", "-w", "host1,host0,host0,host1")
    check_success(slurm.nodes.run(0, "srun", *layout, f"--mpi={plugin}", "./rank", "sum", "sum"))


def concurrent_steps(slurm: Slurm, plugin: str) -> None:
    """Both steps are in bootstrap together, and neither has to wait for the other's port."""
    step = f"srun --exact --mpi={plugin} -n4 --ntasks-per-node=2 ./rank late sum"
    job = slurm.submit("-N2", "--ntasks-per-node=4", "--wrap", f"{step} & {step} && wait $!")
    output = completed_output(slurm, job)
    check_done(output, programs=2)
    assert "in use" not in output, output


def with_mpi(slurm: Slurm, plugin: str, mpi: str) -> None:
    for steps in ("init sum mpi_sum finalize", "sum init mpi_sum sum finalize"):
        check_success(srun(slurm, plugin, f"./rank.{mpi}", *steps.split()))


def mpi_program_follows(slurm: Slurm) -> None:
    script = "./rank sum && ./rank.openmpi init mpi_sum sum finalize"
    check_success(srun(slurm, "pmix", "sh", "-c", script), programs=2)


def secret_from_pmix(slurm: Slurm) -> None:
    script = "export HOCKET_SECURITY=secret; ./rank sum sum && ./rank sum exit"
    check_success(srun(slurm, "pmix", "sh", "-c", script), programs=2)


def without_libpmix(slurm: Slurm) -> None:
    command = ("env", "HOCKET_LIBPMIX=off", "./rank.openmpi", "sum", "sum")
    check_success(srun(slurm, "pmix", *command))


def without_srun(slurm: Slurm) -> None:
    """The timeout exceeds the case's, so the advice cannot have waited for it."""
    script = "hocket topo > /dev/null && HOCKET_INIT_TIMEOUT=1000 ./rank sum"
    for job in [slurm.submit(*shape, "--wrap", script) for shape in (SHAPE, ("-N1",))]:
        assert slurm.wait(job) == "FAILED"
        assert re.fullmatch(r"this is a Slurm job.*`srun PROGRAM`\n", slurm.output(job))


def start_loop(slurm: Slurm, **variables: str) -> str:
    (slurm.nodes.folder / "stop").unlink(missing_ok=True)
    job = slurm.submit(*SHAPE, "--requeue", "--wrap", "srun ./rank loop", **variables)
    wait_until(lambda: "started" in slurm.output(job), "the job to start")
    return job


def stop_loop(slurm: Slurm, job: str) -> None:
    (slurm.nodes.folder / "stop").touch()
    check_done(completed_output(slurm, job))


def suspend(slurm: Slurm) -> None:
    """Slurm stops the tasks 2 s after the request. The rest exceeds the timeout."""
    job = start_loop(slurm, HOCKET_TIMEOUT="5")
    slurm.check("scontrol", "suspend", job)
    time.sleep(8)
    assert slurm.state(job) == "SUSPENDED", slurm.output(job)
    slurm.check("scontrol", "resume", job)
    stop_loop(slurm, job)


def requeue(slurm: Slurm) -> None:
    job = start_loop(slurm)
    slurm.check("scontrol", "requeue", job)
    wait_until(lambda: slurm.output(job).count("started") == 2, "the second run")
    stop_loop(slurm, job)


def training(slurm: Slurm, plugin: str) -> None:
    common.check_training_and_kill(srun(slurm, plugin, *common.TRAIN_AND_KILL))


def cases(nodes: Nodes, quick: bool) -> Iterator[Case]:
    slurm = Slurm(nodes)
    for plugin in PLUGINS:
        yield f"{plugin}: two communicators, two programs", partial(programs, slurm, plugin)
        yield f"{plugin}: -m arbitrary", partial(arbitrary, slurm, plugin)
        if plugin == "none" or not quick:
            yield f"{plugin}: concurrent steps", partial(concurrent_steps, slurm, plugin)
            name = f"{plugin}: training matches, and a killed rank is named"
            yield name, partial(training, slurm, plugin)
    yield "pmi2: MPICH in the process", partial(with_mpi, slurm, "pmi2", "mpich")
    yield "pmix: Open MPI in the process", partial(with_mpi, slurm, "pmix", "openmpi")
    yield "pmix: an MPI program follows in the task", partial(mpi_program_follows, slurm)
    yield "pmix: distributes the secret", partial(secret_from_pmix, slurm)
    yield "pmix: no libpmix", partial(without_libpmix, slurm)
    yield "sbatch without srun", partial(without_srun, slurm)
    yield "the manual's recipe", partial(recipe, slurm)
    if not quick:
        yield "suspend and resume", partial(suspend, slurm)
        yield "requeue", partial(requeue, slurm)


if __name__ == "__main__":
    sys.exit(common.main(cases))
