# SPDX-License-Identifier: Apache-2.0
"""The libraries that tests/campaigns/run can hurt: where each is, and how its jobs start."""

import collections, pathlib, subprocess, sys

HERE = pathlib.Path(__file__).parent

# adapter: its name in rank.py. python: an interpreter that has it; "" for this one. launcher: makes
# the command that starts all ranks, from their number and {address: ranks} of simulated hosts.
Library = collections.namedtuple("Library", "adapter path python launcher")


def hocket(build):
    return Library("hocket", str((build / "libhocket.so").resolve()), "", None)


def open_mpi(folder):
    def launcher(ranks, hosts):
        where = ["--oversubscribe"]
        if hosts:
            where = ["--host", ",".join(f"{address}:{n}" for address, n in hosts.items())]
            where += ["--prtemca", "plm_ssh_agent", str(HERE / "on_host")]
        return [f"{folder}/bin/mpirun", *where, "-n", str(ranks)]

    return launcher


def mpich(folder):
    def launcher(ranks, hosts):
        where = []
        if hosts:
            where = ["-hosts", ",".join(f"{address}:{n}" for address, n in hosts.items())]
            where += ["-launcher", "ssh", "-launcher-exec", str(HERE / "on_host")]
            # Else UCX sees that the hosts are one machine, and no message crosses the network.
            where += ["-genv", "UCX_TLS", "tcp,self"]
        return [f"{folder}/bin/mpiexec", *where, "-n", str(ranks)]

    return launcher


def installed(build):
    """{name: library}, with all that can be had. Gloo comes with PyTorch (`make python`), the MPI
    libraries with pip, each in an environment of its own.
    """
    found = {"hocket": hocket(build)}
    python = build / "venv/bin/python"
    if has(python, "torch"):
        found["Gloo"] = Library("gloo", "", str(python), None)
    for name, package, launcher in ("Open MPI", "openmpi", open_mpi), ("MPICH", "mpich", mpich):
        folder = build.resolve() / "peers" / package
        subprocess.run([HERE / "../../scripts/virtualenv", folder, package, "mpi4py"])
        if has(folder / "bin/python", "mpi4py.MPI"):
            found[name] = Library("mpi", "", str(folder / "bin/python"), launcher(folder))
    for name in {"Gloo", "Open MPI", "MPICH"} - set(found):
        print(f"faults: {name} cannot be had and is left out", file=sys.stderr)
    return found


def has(python, module):
    if not python.exists():
        return False
    return not subprocess.run([python, "-c", f"import {module}"], capture_output=True).returncode
