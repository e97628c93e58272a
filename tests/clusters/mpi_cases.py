# SPDX-License-Identifier: Apache-2.0
"""hocket inside MPI programs on two hosts, under Open MPI and MPICH."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import launch_common as common
import remote_shell
from launch_common import HERE, SOURCE, Case, Nodes
from mpirun_cases import OPTIONS

MPI4PY = "mpi4py==4.1.2"
BUILD = Path(os.environ["HOCKET_LIBRARY"]).parent
FLAGS = f"-I{SOURCE}/include -L{BUILD} -Wl,-rpath,{BUILD} -lhocket"
WARNINGS = "-Wall -Wextra -Wpedantic -Werror"
CALLS_PER_GROUP = 616  # of mpi_compare.c


def install_mpi4py() -> Path:
    """Returns its folder. The wheel has a module for each MPI."""
    folder = BUILD / MPI4PY.replace("==", "-")
    if not (folder / "mpi4py").exists():
        if os.environ.get("NO_INSTALL"):
            sys.exit(f"mpi_cases: needs {MPI4PY}: run once without NO_INSTALL")
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, "--only-binary=:all:", f"--target={folder}", MPI4PY], check=True)
    return folder


class Mpi:
    """Runs shell commands in which mpicc, mpicxx, mpirun and mpi4py are those of one MPI."""

    def __init__(self, nodes: Nodes, name: str) -> None:
        self.nodes, self.folder = nodes, nodes.folder / name
        self.folder.mkdir()
        exported = {
            "PYTHONPATH": f"{os.environ['PYTHONPATH']}:{install_mpi4py()}",
            "MPI4PY_MPIABI": name,
            "LD_LIBRARY_PATH": str(self.folder),
        }
        # The wheel looks for MPICH under its upstream name, which Debian changes.
        libraries = Path("/usr/lib", sysconfig.get_config_var("MULTIARCH"))
        (self.folder / "libmpi.so.12").symlink_to(libraries / "libmpich.so.12")
        options = OPTIONS[name] + [f"-x {each}" for each in exported if name == "openmpi"]
        self.variables = exported | {"PKG_CONFIG_PATH": str(self.folder)}
        self.prelude = (
            f'cd {self.folder}; mpicc() {{ mpicc.{name} "$@"; }}; '
            f'mpicxx() {{ mpicxx.{name} "$@"; }}; '
            f'mpirun() {{ mpirun.{name} {" ".join(options)} "$@"; }}\n'
        )
        (self.folder / "hocket.pc").write_text(
            f"Name: hocket\nDescription: this build\nVersion: 0\nLibs: {FLAGS}\n"
        )

    def run(self, script: str) -> str:
        command = ("bash", "-ec", self.prelude + script)
        result = self.nodes.run(0, *command, timeout=400, **self.variables)
        assert result.returncode == 0, f"exit code {result.returncode}:\n{result.stdout}"
        return result.stdout


def mpirun(ranks: int) -> str:
    return f"mpirun -n {ranks} -host host0:{ranks - ranks // 2},host1:{ranks // 2}"


def compare(mpi: Mpi, ranks: int, splits: list[int], setting: str = "") -> None:
    if not (mpi.folder / "compare").exists():
        mpi.run(f"mpicc -O1 {HERE}/mpi_compare.c {FLAGS} -o compare")
    output = mpi.run(f"{mpirun(ranks)} env {setting} ./compare {' '.join(map(str, splits))}")
    groups = re.findall(rf"size (\d+): {CALLS_PER_GROUP} calls equal", output)
    sizes = [min(size, ranks - first) for size in splits for first in range(0, ranks, size)]
    assert sorted(map(int, groups)) == sorted(sizes), output
    assert f"size {ranks}: {CALLS_PER_GROUP} calls equal, between hosts" in output, output


def errors(mpi: Mpi, compiler: str) -> None:
    mpi.run(f"{compiler} {WARNINGS} {HERE}/mpi_errors.c {FLAGS} -o errors")
    # These variables describe another job, which has one host.
    stale = "HOCKET_JOB=other HOCKET_RANK=0 HOCKET_RANKS=2"
    output = mpi.run(f"{mpirun(3)} env {stale} ./errors")
    assert "0 wrong" in output, output


def with_mpi4py(mpi: Mpi) -> None:
    output = mpi.run(f"{mpirun(3)} python -m mpi4py {HERE}/mpi4py_rank.py")
    assert "mpi4py agrees" in output, output


def recipe(mpi: Mpi, file: str, expected: list[str]) -> None:
    """Saves and runs the two code blocks that follow the file's name in the manual."""
    page = (SOURCE / "docs/mpi.md").read_text().split(f"`{file}`:")[1]
    program, commands = re.findall(r"```\w+\n(.*?)```", page, re.DOTALL)[:2]
    (mpi.folder / file).write_text(program)
    output = mpi.run(commands)
    assert all(output.count(line) == expected.count(line) for line in expected), output


def cases(nodes: Nodes, quick: bool) -> Iterator[Case]:
    remote_shell.serve(nodes)
    offsets = [f"rank {rank} starts at row {row}" for rank, row in enumerate([0, 10, 30, 60])]
    # MPI's own C++ bindings are obsolete, and cause warnings.
    cxx = "mpicxx -x c++ -DOMPI_SKIP_MPICXX -DMPICH_SKIP_MPICXX"
    for name in OPTIONS:
        mpi = Mpi(nodes, name)
        yield f"{name}: results equal MPI's, 1 to 4 ranks", partial(compare, mpi, 4, [4, 3, 2])
        yield f"{name}: errors of mpi.h in C++", partial(errors, mpi, cxx)
        yield f"{name}: mpi4py", partial(with_mpi4py, mpi)
        yield f"{name}: the manual's C program", partial(recipe, mpi, "offsets.c", offsets)
        totals = ["the total is 10"] * 4
        yield f"{name}: the manual's Python program", partial(recipe, mpi, "total.py", totals)
        if quick:
            continue
        yield f"{name}: errors of mpi.h in C", partial(errors, mpi, "mpicc -std=c99")
        yield f"{name}: results equal MPI's, 5 and 6 ranks", partial(compare, mpi, 6, [6, 5])
        strict = "HOCKET_DETERMINISM=strict"
        yield f"{name}: results equal MPI's, strict", partial(compare, mpi, 5, [5], strict)


if __name__ == "__main__":
    sys.exit(common.main(cases))
