# SPDX-License-Identifier: Apache-2.0
"""Editable installations by pip and uv work in a copy of the sources, and follow changes to it."""

import os
import subprocess
import sys

import pytest
from common import ROOT, output, virtualenv

SUM = """import array, hocket
with hocket.init() as comm:
    print(f"sum {comm.all_reduce(array.array('i', [1]))[0]} {hocket.edited}")"""


@pytest.fixture
def clone(build, tmp_path, monkeypatch):
    copy = 'git ls-files -zco --exclude-standard | xargs -0 cp --parents -t "$0"'
    subprocess.run(["sh", "-c", copy, tmp_path], cwd=ROOT, check=True)
    monkeypatch.chdir(tmp_path)
    for name in "PYTHONPATH", "HOCKET_LIBRARY", "HOCKET_WERROR":
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("SKBUILD_CMAKE_BUILD_TYPE", "Debug")  # compiles quickly
    return tmp_path


def check_job(clone, *prefix):
    with open(clone / "python/hocket/__init__.py", "a") as file:
        file.write("edited = True\n")
    command = [*prefix, "hocket", "run", "-n", 2, "--timeout", 60, "--", "python", "-c", SUM]
    assert output(command).count("sum 2 True") == 2
    at_startup = "import sys; assert 'hocket._jax_entry' in sys.modules"
    output([*prefix, "python", "-c", at_startup], HOCKET_JAX="1")


def test_pip(clone):
    output([sys.executable, "-m", "venv", ".venv"])
    output([".venv/bin/pip", "install", "-e", "."])
    check_job(clone, "env", f"PATH={clone}/.venv/bin:{os.environ['PATH']}")
    output([".venv/bin/pip", "uninstall", "--yes", "hocket"])
    assert not list(clone.glob(".venv/lib/*/site-packages/hocket*"))


def test_uv(clone, build):
    uv = virtualenv(build / "uv", "uv") / "bin/uv"
    run = ["env", "UV_NATIVE_TLS=1", uv, "run", "--no-python-downloads", "-p", sys.executable]
    assert "The manual is" in output([*run, "hocket", "--help"])
    check_job(clone, *run)
    source = clone / "tools/main.c"
    source.write_text(source.read_text().replace("The manual is", "The edited manual is"))
    assert "The edited manual is" in output([*run, "hocket", "--help"])
