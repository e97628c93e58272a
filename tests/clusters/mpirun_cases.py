# SPDX-License-Identifier: Apache-2.0
"""Jobs that Open MPI's and MPICH's mpirun start on two hosts, with nothing configured."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import partial

import launch_common as common
import remote_shell
from launch_common import HERE, SOURCE, Case, Nodes, Result, check_failure, check_success

SHELL = str(HERE / "remote_shell.py")
OPTIONS = {
    "openmpi": ["--allow-run-as-root", "--bind-to", "none", "--mca", "plm_rsh_agent", SHELL],
    "mpich": ["-launcher", "rsh", "-launcher-exec", SHELL],
}
MPI_ORDERS = {
    "MPI_Init first": "init mpi_sum sum mpi_sum sum finalize sum",
    "MPI_Init later": "sum init mpi_sum sum finalize",
}
Mpirun = Callable[..., Result]


def launch(nodes: Nodes, mpi: str, *command: str, hosts: str = "host0:2,host1:2") -> Result:
    placement = ["-host", hosts, "-n", str(common.RANKS)]
    return nodes.run(0, f"mpirun.{mpi}", *OPTIONS[mpi], *placement, *command, timeout=600)


def pmix_abi(nodes: Nodes) -> None:
    flags = subprocess.check_output(["pkg-config", "--cflags", "pmix"], text=True).split()
    flags += ["-D_GNU_SOURCE", f"-I{SOURCE}/src", f"-I{SOURCE}/include"]
    subprocess.run(["cc", *flags, HERE / "pmix_abi.c", "-o", nodes.folder / "abi"], check=True)
    subprocess.run([nodes.folder / "abi"], check=True)


def secret(mpirun: Mpirun) -> None:
    """There is no secret file, and no exit handler runs."""
    command = ["env", "HOCKET_SECURITY=private", "./rank", "sum", "sum", "exit"]
    check_success(mpirun(*command, hosts="host1:2,host0:2"))


def programs(mpirun: Mpirun, first: str, last: str = "./rank") -> None:
    check_success(mpirun("sh", "-c", f"{first} sum && ./rank sum sum && {last} sum"), programs=3)


def wrapper(mpirun: Mpirun) -> None:
    check_success(mpirun("timeout", "100", "./rank", "sum", hosts="host0:4"))


def with_mpi(mpirun: Mpirun, mpi: str, steps: str) -> None:
    check_success(mpirun(f"./rank.{mpi}", *steps.split()))


def missing_rank(mpirun: Mpirun) -> None:
    script = "[ $(hostname) = host0 ] || exec sleep 4; HOCKET_INIT_TIMEOUT=1 exec ./rank sum"
    check_failure(mpirun("sh", "-c", script), "some rank did not reach the launcher's")


def without_libpmix(mpirun: Mpirun) -> None:
    check_failure(mpirun("env", "HOCKET_LIBPMIX=off", "./rank", "sum"), "cannot load libpmix")


def after_mpi_finalize(mpirun: Mpirun) -> None:
    check_failure(mpirun("./rank.mpich", "init", "finalize", "sum"), "closed by MPI_Finalize")


def doctor(mpirun: Mpirun) -> None:
    result = mpirun("hocket", "doctor")
    assert "4 ranks on 2 hosts" in result.stdout, result.stdout


def training(mpirun: Mpirun, mpi: str) -> None:
    """By default Hydra kills the other ranks before they can print."""
    options = ["-disable-auto-cleanup"] if mpi == "mpich" else []
    common.check_training_and_kill(mpirun(*options, *common.TRAIN_AND_KILL))


def cases(nodes: Nodes, quick: bool) -> Iterator[Case]:
    remote_shell.serve(nodes)
    yield "the declared PMIx ABI matches pmix.h", partial(pmix_abi, nodes)
    for mpi in OPTIONS:
        mpirun = partial(launch, nodes, mpi)
        yield f"{mpi}: two communicators with the launcher's secret", partial(secret, mpirun)
        yield f"{mpi}: three programs in a row", partial(programs, mpirun, "./rank")
        # Under PMIx such a program must be the task's last (docs/launch.md).
        order = ("./rank", f"./rank.{mpi}") if mpi == "openmpi" else (f"./rank.{mpi}",)
        yield f"{mpi}: MPI linked but unused", partial(programs, mpirun, *order)
        yield f"{mpi}: behind a wrapper on one host", partial(wrapper, mpirun)
        for name, steps in MPI_ORDERS.items():
            yield f"{mpi}: {name}", partial(with_mpi, mpirun, mpi, steps)
        yield f"{mpi}: training matches, and a killed rank is named", partial(training, mpirun, mpi)
        if not quick:
            yield f"{mpi}: a rank is missing", partial(missing_rank, mpirun)
            yield f"{mpi}: hocket doctor", partial(doctor, mpirun)
    yield "mpich: after MPI_Finalize", partial(after_mpi_finalize, partial(launch, nodes, "mpich"))
    if not quick:
        yield "openmpi: no libpmix", partial(without_libpmix, partial(launch, nodes, "openmpi"))


if __name__ == "__main__":
    sys.exit(common.main(cases))
