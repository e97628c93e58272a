# SPDX-License-Identifier: Apache-2.0
"""hocket inside MPI programs on two hosts, under Open MPI and MPICH."""

from __future__ import annotations

import os
import re
import sysconfig
from pathlib import Path

import pytest
from common import site_packages, virtualenv
from launch_common import HERE, MPIRUN_OPTIONS, SOURCE
from nodes import Nodes

BUILD = Path(os.environ["HOCKET_LIBRARY"]).parent
FLAGS = f"-I{SOURCE}/include -L{BUILD} -Wl,-rpath,{BUILD} -lhocket"
WARNINGS = "-Wall -Wextra -Wpedantic -Werror"
CALLS_PER_GROUP = 616  # of mpi_compare.c
# MPI's own C++ bindings are obsolete, and cause warnings.
CXX = "mpicxx -x c++ -DOMPI_SKIP_MPICXX -DMPICH_SKIP_MPICXX"
RECIPES = {
    "offsets.c": [f"rank {rank} starts at row {row}" for rank, row in enumerate([0, 10, 30, 60])],
    "total.py": ["the total is 10"] * 4,
}


def install_mpi4py() -> Path:
    """Returns its folder. The wheel has a module for each MPI."""
    return site_packages(virtualenv(BUILD / "mpi4py", "--only-binary=:all:", "mpi4py"))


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
        options = MPIRUN_OPTIONS[name] + [f"-x {each}" for each in exported if name == "openmpi"]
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


@pytest.fixture(scope="module", params=MPIRUN_OPTIONS)
def mpi(nodes: Nodes, request: pytest.FixtureRequest) -> Mpi:
    return Mpi(nodes, request.param)


def mpirun(ranks: int) -> str:
    return f"mpirun -n {ranks} -host host0:{ranks - ranks // 2},host1:{ranks // 2}"


@pytest.mark.parametrize(
    "ranks, splits, setting",
    [
        pytest.param(4, [4, 3, 2], "", id="1 to 4 ranks"),
        pytest.param(6, [6, 5], "", id="5 and 6 ranks", marks=pytest.mark.full),
        pytest.param(5, [5], "HOCKET_DETERMINISM=strict", id="strict", marks=pytest.mark.full),
    ],
)
def test_results_equal_those_of_mpi(mpi: Mpi, ranks: int, splits: list[int], setting: str) -> None:
    if not (mpi.folder / "compare").exists():
        mpi.run(f"mpicc -O1 {HERE}/mpi_compare.c {FLAGS} -o compare")
    output = mpi.run(f"{mpirun(ranks)} env {setting} ./compare {' '.join(map(str, splits))}")
    groups = re.findall(rf"size (\d+): {CALLS_PER_GROUP} calls equal", output)
    sizes = [min(size, ranks - first) for size in splits for first in range(0, ranks, size)]
    assert sorted(map(int, groups)) == sorted(sizes), output
    assert f"size {ranks}: {CALLS_PER_GROUP} calls equal, between hosts" in output, output


@pytest.mark.parametrize(
    "compiler", [CXX, pytest.param("mpicc -std=c99", marks=pytest.mark.full)], ids=["C++", "C"]
)
def test_errors_of_the_header(mpi: Mpi, compiler: str) -> None:
    mpi.run(f"{compiler} {WARNINGS} {HERE}/mpi_errors.c {FLAGS} -o errors")
    # These variables describe another job, which has one host.
    stale = "HOCKET_JOB=other HOCKET_RANK=0 HOCKET_RANKS=2"
    output = mpi.run(f"{mpirun(3)} env {stale} ./errors")
    assert "0 wrong" in output, output


def test_mpi4py(mpi: Mpi) -> None:
    output = mpi.run(f"{mpirun(3)} python -m mpi4py {HERE}/mpi4py_rank.py")
    assert "mpi4py agrees" in output, output


@pytest.mark.parametrize("file", RECIPES)
def test_recipe_of_the_manual(mpi: Mpi, file: str) -> None:
    """Saves and runs the two code blocks that follow the file's name in the manual."""
    page = (SOURCE / "docs/guides/mpi.md").read_text().split(f"`{file}`:")[1]
    program, commands = re.findall(r"```\w+\n(.*?)```", page, re.DOTALL)[:2]
    (mpi.folder / file).write_text(program)
    output, expected = mpi.run(commands), RECIPES[file]
    assert all(output.count(line) == expected.count(line) for line in expected), output
