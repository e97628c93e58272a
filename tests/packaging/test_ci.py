# SPDX-License-Identifier: Apache-2.0
"""The scripts in .ci report each failure. They run in a tree whose `make` is a stand-in."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import job
import pytest

ROOT = Path(__file__).resolve().parents[2]
STAGES = """
stage(release a "make a")
stage(release b "make b{}" 2)
stage(campaigns a "make long")
"""
KILL_CTEST = """p=$$; until grep -qx ctest /proc/$p/comm; do p=$(($(ps -o ppid= $p))); done
kill -KILL $p; false"""


def stub(name, commands):
    Path(name).write_text(f"#!/bin/sh\n{commands}\n")
    Path(name).chmod(0o755)


def make_does(commands):
    stub("make", f'echo "$1 $HOCKET_TEST_SAMPLE" >> calls$IDLE\n{commands}')


@pytest.fixture(autouse=True)
def tree(tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(ROOT / ".ci", tmp_path / "a tree/.ci").parent)
    for name, source in ("tests/run", ROOT / "tests/run"), ("scripts/setup", "/bin/true"):
        Path(name).parent.mkdir()
        shutil.copy(source, name)
    Path(".ci/allowed-skips").write_text("# A comment\n\n^allowed: needs a GPU\n")
    make_does("")
    stub("scripts/lint", "")
    stub("chrt", 'shift 2; IDLE=.idle exec "$@"')  # at idle priority, other tests would starve it
    monkeypatch.setenv("PATH", f"{os.getcwd()}:{Path(sys.executable).parent}", prepend=":")
    monkeypatch.delenv("HOCKET_TEST_SAMPLE", raising=False)


def run(*command):
    """Returns whether it passed, the foreground goals of make after the build, and their seeds."""
    Path("calls").write_text("")
    done = job.run(command)
    print(done.stdout)
    calls = [line.split(" ") for line in Path("calls").read_text().splitlines()[1:]]
    return done.returncode == 0, [goal for goal, _ in calls], {seed for _, seed in calls}


@pytest.mark.parametrize(
    "name, command, passes",
    [
        ("allowed.2", "echo SKIP: needs a GPU", True),
        ("script", "echo SKIP: needs a GPU", False),
        ("pytest", "echo 'SKIPPED [2] test_a.py:3: needs torch'", False),
        ("ctest", r"printf 'Skipped:\n  a_test: needs a GPU\n\n1 passed\n'", False),
        ("silent", "exit 77", False),
        ("pipe", "false | cat", False),
        ("daemon", "sleep 600 &", True),
        ("options", '[ "$CTEST_FLAGS$HOCKET_TEST_ORACLE$HOCKET_WERROR" = 1 ]', True),
    ],
)
def test_a_stage(name, command, passes):
    variables = "CTEST_FLAGS=-N", "HOCKET_TEST_ORACLE=gloo"
    assert run("env", *variables, ".ci/stage", name, command)[0] == passes


@pytest.mark.slow
def test_ci_runs_the_same_stages_after_a_failure_and_with_any_seed(capsys):
    passed, goals, seeds = run(".ci/run")
    assert passed and "check" in goals and seeds == {"0"}
    # A background stage runs beside `firewalls`, and ends before `demo`.
    make_does("""case $1 in
        lint) until grep -q firewalls calls; do sleep 0.1; done; sleep 1; touch linted; false ;;
        demo) [ -e linted ] ;;
        check) false ;;
    esac""")
    assert run("env", "HOCKET_TEST_SAMPLE=7", ".ci/run") == (False, goals, seeds)
    failed = re.findall(r"^(\S+) .* FAILED$", capsys.readouterr().out, re.M)
    assert failed == ["lint", "check", "cpus"]
    assert Path("calls.idle").read_text().count(" 0\n") == 8


def test_a_failed_build_ends_the_background_stages():
    make_does("""case $1 in
        lint) exec flock lock sh -c 'touch started; sleep 600' ;;
        test-setup) until [ -e started ]; do sleep 0.1; done; false ;;
    esac""")
    assert run(".ci/run") == (False, [], set())
    assert job.run(["flock", "lock", "true"]).returncode == 0


@pytest.mark.parametrize("script", [".ci/run", ".ci/release"])
def test_nothing_runs_after_a_failed_build(script):
    make_does("false")
    assert run(script) == (False, [], set())


@pytest.mark.full
@pytest.mark.parametrize("fault", ["false", "echo SKIP: needs root", KILL_CTEST], ids=range(3))
def test_a_release_resumes_with_its_seed(fault):
    table = Path(".ci/CMakeLists.txt")
    table.write_text(table.read_text().partition("# ----")[0] + STAGES)
    make_does(f'[ "$1" != b2 ] || {{ {fault}; }}')
    assert run(".ci/release", "a")[:2] == (True, ["a"])  # which counts for no later run
    passed, goals, seeds = run(".ci/release")
    assert (passed, goals, len(seeds)) == (False, ["a", "b1", "b2"], 1)
    assert job.run([".ci/release", "--list"]).stdout == "b.2\n"
    make_does('[ "$1" != a ]')
    assert run(".ci/release", "a") == (False, ["a"], seeds)
    make_does("")
    assert run(".ci/release") == (True, ["a", "b2"], seeds)
    passed, again, new_seeds = run(".ci/release")
    assert passed and again == goals and new_seeds != seeds
    assert run(".ci/release", "--campaigns") == (True, ["long"], {"all"})


@pytest.mark.parametrize("arguments", [["jax", "nosuch"], ["--nosuch"]])
def test_a_wrong_argument_runs_nothing(arguments):
    assert run(".ci/release", *arguments) == run(".ci/run", *arguments) == (False, [], set())


def test_each_stage_names_an_existing_target_or_file():
    text = (ROOT / ".ci/CMakeLists.txt").read_text() + (ROOT / ".ci/run").read_text()
    rules = " ".join(re.findall(r"^([\w -]+):", (ROOT / "Makefile").read_text(), re.M)).split()
    assert set(re.findall(r"\bmake ([\w-]+)", text)) <= set(rules)
    entries = re.findall(r"^\[(.*)\]$", (ROOT / "scripts/suites.ini").read_text(), re.M)
    assert set(map(" ".join, re.findall(r"\bmake (\w+) NAME=([\w-]+)", text))) <= set(entries)
    assert all((ROOT / file).exists() for file in re.findall(r"(?<!/)tests/[\w/.]+", text))


def test_shards_of_pytest_divide_the_cases():
    def cases(*options):
        command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--co", __file__]
        return re.findall(".*::.*", subprocess.check_output([*command, *options], text=True))

    first, second = cases("--shard=1/2"), cases("--shard=2/2")
    assert first and second and sorted(first + second) == sorted(cases())
