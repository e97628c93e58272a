# SPDX-License-Identifier: Apache-2.0
"""`make bench NAME=sweep` runs, and detects a wrong result. It installs no peers here."""

import sys

import job
import pytest
from common import ROOT, output

SWEEP = [sys.executable, ROOT / "bench/interfaces/sweep", "--rounds", 1, "--batch", 0.001]


def test_only_the_wrong_case_fails(build, tmp_path):
    wrong = tmp_path / "wrong_results.so"  # all_reduce is right only for f64
    flags = ["-shared", "-fPIC", "-D_GNU_SOURCE", f"-I{ROOT}/include"]
    output(["cc", *flags, ROOT / "tests/cli/wrong_results.c", "-o", wrong, "-ldl"])
    f32, f64 = "c/shm/all_reduce/f32/sum/25000", "c/shm/all_reduce/f64/sum/12500"
    command = [*SWEEP, "--build", build, "--peers", tmp_path, f32, f64]
    done = job.run(command, {"NO_INSTALL": 1, "LD_PRELOAD": wrong})
    assert done.returncode == 1 and "wrong result" in done.stdout
    assert "2 rows" in done.stdout and done.stdout.endswith(f"hocket has failed in {f32}\n")


def test_a_python_rank_passes(build, tmp_path):
    pytest.importorskip("numpy")
    command = [*SWEEP, "--build", build, "--peers", tmp_path, "numpy/shm/buffers/all_reduce/24"]
    done = job.run(command, {"NO_INSTALL": 1})
    assert done.returncode == 0 and "1 rows" in done.stdout, done.stdout
