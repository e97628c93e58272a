# SPDX-License-Identifier: Apache-2.0
"""Installs conda-forge's builds of Open MPI, whose PMIx differs from Debian's."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from common import conda_tool, virtualenv
from launch_common import compile_rank
from nodes import Nodes

VERSIONS = {4: "4.1.6", 5: "5.0.11"}  # 4 has PMIx built into a plugin


def install(build: Path, major: int) -> Path:
    """Returns the prefix. OPEN_MPI_4 and OPEN_MPI_5 name existing installations."""
    variable, version = f"OPEN_MPI_{major}", VERSIONS[major]
    if os.environ.get(variable):
        return Path(os.environ[variable])
    prefix = build / f"openmpi-{version}"
    if not prefix.exists() and (not conda_tool() or os.environ.get("NO_INSTALL")):
        pytest.skip(f"needs {variable}, or micromamba or conda to install Open MPI {version}")
    return virtualenv(prefix, f"openmpi={version}", conda=True)


def prepare(nodes: Nodes, build: Path, major: int) -> Path:
    """Builds ./rank.openmpi4 or ./rank.openmpi5, and returns the folder of its launchers."""
    prefix = install(build, major)
    flags = [f"-I{prefix}/include", f"-L{prefix}/lib", f"-Wl,-rpath,{prefix}/lib", "-lmpi"]
    compile_rank(nodes.folder / f"rank.openmpi{major}", build, "cc", "-DWITH_MPI", *flags)
    return prefix / "bin"
