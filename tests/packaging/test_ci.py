# SPDX-License-Identifier: Apache-2.0
"""Runs .ci/run on stages with known results."""

import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from job import wait_until

ROOT = Path(__file__).resolve().parents[2]
STAGES = r"""
first  setup   60 true
shared bad     60 echo FAIL: the cause; seq 100; false
shared good    60 echo tier=$HOCKET_TEST_SAMPLE --quick
shared allowed 60 echo SKIP: needs a GPU
alone  script  60 echo SKIP: needs root
alone  pytest  60 echo 'SKIPPED [2] test_a.py:3: needs torch'
alone  ctest   60 printf 'Skipped:\n  a_test: needs a GPU\n\n1 passed\n'
alone  silent  60 exit 77
alone  hung     1 sleep 600
alone  pipe    60 false | cat
alone  last    60 sleep 600 &"""


@pytest.fixture
def ci(tmp_path):
    for name in ".ci/run", "scripts/seed":
        (tmp_path / name).parent.mkdir()
        shutil.copy(ROOT / name, tmp_path / name)
    (tmp_path / ".ci/stages").write_text(STAGES)
    (tmp_path / ".ci/allowed-skips").write_text("# A comment\n\n^allowed: needs a GPU\n")

    def run(*arguments):
        command = ["bash", tmp_path / ".ci/run", *arguments]
        env = os.environ | {"HOCKET_TEST_SAMPLE": "7"}
        done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=300)
        return done, dict(re.findall(r"^(\w+) +\d+  (ok|FAILED)", done.stdout, re.M))

    return run


def test_all_stages_run_after_a_failure(ci):
    done, table = ci()
    assert done.returncode == 1
    assert [name for name in table if table[name] == "ok"] == ["setup", "good", "allowed", "last"]
    assert done.stdout.endswith("stages: 4 passed, 7 failed\n")
    assert "FAIL: the cause\n93\n" in done.stdout.partition("=== last: ok")[2]


def test_named_stages_run_after_the_first_ones(ci):
    done, table = ci("good", "last")
    assert (done.returncode, list(table)) == (0, ["setup", "good", "last"])
    assert "\ntier=7 --quick\n" in done.stdout


def test_full_tier(ci):
    assert "\ntier=all\n" in ci("--full", "good")[0].stdout


@pytest.mark.parametrize("name", ["goood", ""])
def test_unknown_stage_fails(ci, name):
    done, table = ci(name)
    assert (done.returncode, table) == (2, {}) and "stages: setup bad good" in done.stderr


def test_a_misspelled_kind_fails(ci, tmp_path):
    (tmp_path / ".ci/stages").write_text("shraed good 60 true\n")
    done, table = ci()
    assert (done.returncode, table) == (2, {}) and "shraed good" in done.stderr


@pytest.mark.parametrize("kind, number", [("alone", signal.SIGINT), ("shared", signal.SIGTERM)])
def test_a_signal_ends_the_running_stage(ci, tmp_path, kind, number):
    stages = f"{kind} slow 600 flock lock sh -c 'touch began; sleep 600'\nalone next 60 touch next"
    (tmp_path / ".ci/stages").write_text(stages)
    command = ["env", "--default-signal", "bash", tmp_path / ".ci/run"]
    with subprocess.Popen(command, start_new_session=True) as process:
        wait_until((tmp_path / "began").exists)
        wait_until((tmp_path / "build/ci/slow.group").exists)
        wait_until((tmp_path / "build/ci/slow.group").read_text)
        os.killpg(process.pid, number)
        assert process.wait(60) == 130
    subprocess.run(["flock", "--timeout", "60", tmp_path / "lock", "true"], check=True)
    assert not (tmp_path / "next").exists()
