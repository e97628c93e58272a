# SPDX-License-Identifier: Apache-2.0
"""A wheel with the extension runs the README's job outside the checkout, without a compiler.

To be cheap, it takes the extension and PyTorch from the environment of `make python`.
"""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import venv
from importlib import metadata
from pathlib import Path

import job
import pytest
from common import ROOT

START = """import torch.distributed as dist
dist.init_process_group("hocket", store=dist.HashStore(), rank=0, world_size=1)"""

PROJECT = "cmake_minimum_required(VERSION 3.18)\nproject(sum C)\nadd_executable(sum sum.c)\n"


def documented(page, pattern):
    return re.search(pattern, (ROOT / page).read_text(), re.M)[0]


def checked(command, variables=None):
    done = job.run(command, variables, timeout_s=900)
    assert done.returncode == 0, done.stdout
    return done.stdout


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch, tmp_path):
    for name in set(os.environ) - {"HOCKET_WERROR"}:  # the same flags, for ccache
        if name.startswith("HOCKET_") or name in ("PYTHONPATH", "LD_PRELOAD", "CXX"):
            monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)


def build_wheel(folder):
    command = documented("docs/guides/containers.md", r"^pip wheel [^#\n]*")
    variables = {"CC": os.environ.get("CC", "cc"), "CCACHE_NOHASHDIR": 1, "PIP_WHEEL_DIR": folder}
    variables["CMAKE_C_COMPILER_LAUNCHER"] = shutil.which("ccache") or ""
    checked(["sh", "-c", f'cd "$1" && "$0" -m {command}', sys.executable, ROOT], variables)
    (wheel,) = folder.glob("hocket-*.whl")
    return wheel


def link_c_programs(prefix):
    """Also copies the examples out of the package, since it runs all of the manual's block."""
    Path("sum.c").write_text(documented("README.md", r"^// sum\.c\n[^`]*"))
    Path("CMakeLists.txt").write_text(
        PROJECT + documented("docs/install.md", r"^find_package[^`]*")
    )
    commands = documented("docs/install.md", r"^package=[^`]*")
    variables = {"PATH": f"{prefix}/bin:{os.environ['PATH']}"}
    checked(["bash", "-ec", commands], variables)
    for program in "./sum", "build/sum":
        assert checked([prefix / "bin/hocket", "run", "-n", 2, program]).count("sum 2") == 2


def test_a_wheel_from_its_build_to_its_removal(tmp_path):
    wheel = build_wheel(tmp_path)
    venv.create(prefix := tmp_path / "venv", symlinks=True)
    python, (site,) = prefix / "bin/python", prefix.glob("lib/*/site-packages")
    pip = [sys.executable, "-m", "pip", "--python", python]
    for package in Path(sysconfig.get_path("platlib")).iterdir():
        if not package.name.startswith(("hocket", "__pycache__")):
            (site / package.name).symlink_to(package)
    checked([*pip, "install", "--no-index", "--no-compile", wheel])
    (installed,) = metadata.distributions(name="hocket", path=[str(site)])
    assert f"torch=={metadata.version('torch').partition('+')[0]}" in installed.requires
    assert "-cp{0}{1}-cp{0}{1}-".format(*sys.version_info) in wheel.name
    link_c_programs(prefix)
    bare = {
        "PATH": prefix / "bin",
        "HOME": tmp_path,
        "XDG_CACHE_HOME": tmp_path,
        "TMPDIR": tmp_path,
    }
    bare["HOCKET_TORCH_BACKEND"] = "native"

    # Images are slimmed like this.
    (extension,) = site.glob("hocket.extension/*.so")
    subprocess.run(["strip", extension], check=True)
    for source in list((site / "hocket").rglob("*.[hc]*")):
        if source.suffix in (".h", ".hpp", ".cpp"):
            source.unlink()
    command = documented("README.md", r"^HOCKET_REPLACE=.*\n +torchrun [^#\n]*")
    command = command.replace("torchrun", "python -m torch.distributed.run --standalone")
    text = checked(["/bin/sh", "-c", command], bare)
    assert "ms per step" in text and "on: allocator" in text, text

    # The build command puts the extension back, and an uninstall leaves nothing importable.
    (cache := tmp_path / "hocket/torch").mkdir(parents=True)
    hidden = extension.rename(tmp_path / extension.name)
    done = job.run([python, "-I", "-c", START], {**bare, "CXX": "/bin/false"})
    assert done.returncode and "is missing: reinstall hocket" in done.stdout, done.stdout
    shutil.copy(hidden, cache / extension.name.replace("glibc2", "glibc1"))  # not in the RECORD
    stored = Path(checked([python, "-I", "-m", "hocket.torch", "build"], bare).split()[-1])
    assert stored.parent == extension.parent
    checked([*pip, "uninstall", "--yes", "hocket"])
    assert "No module named 'hocket'" in job.run([python, "-I", "-c", "import hocket"]).stdout
