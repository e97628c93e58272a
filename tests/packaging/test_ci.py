# SPDX-License-Identifier: Apache-2.0
"""Runs .ci/run in a scratch repository, on stages with known results and on the real list."""

import configparser
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from job import wait_until

ROOT = Path(__file__).resolve().parents[2]


def stage(name, command="true", **keys):
    keys = {"command": command, "seconds": 30, "paths": name, **keys}
    return f"[{name}]\n" + "".join(f"{key} = {value}\n" for key, value in keys.items())


def define(*stages, build="true"):
    Path(".ci/stages").write_text(stage("build", build, flags="alone") + "".join(stages))


def git(*arguments, **variables):
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
    subprocess.run(["git", *identity, *arguments], env=os.environ | variables, check=True)


def change(name):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    with open(name, "a") as file:
        file.write("change\n")


def commit(*names, hour):
    for name in names:
        change(name)
    git("add", ".")
    git("commit", "-qm.", GIT_COMMITTER_DATE=f"2020-01-01T{hour:02}:00:00")


def ci(*arguments):
    command = ["bash", ".ci/run", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    done.table = dict(re.findall(r"^(\S+) +[\d-]+  ((?:ok|FAILED|not run).*)", done.stdout, re.M))
    done.ran = re.findall(r"^=== (?!build:)(\S+): (?:ok|FAILED)", done.stdout, re.M)
    return done


def required(*arguments):
    return set(ci("--minutes=0", *arguments).ran)


def pending(*arguments):
    done = ci("--pending", *arguments)
    names = [line.split()[0] for line in done.stdout.splitlines() if "are pending" not in line]
    assert done.returncode == bool(names) and "are pending" in done.stdout
    return names


@pytest.fixture(autouse=True)
def repository(tmp_path, monkeypatch):
    shutil.copytree(
        ROOT / ".ci", tmp_path / "a tree/.ci", ignore=shutil.ignore_patterns("*verdicts")
    )
    monkeypatch.chdir(tmp_path / "a tree")
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=":")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("HOCKET_TEST_SAMPLE", "7")
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    Path(".ci/allowed-skips").write_text("# A comment\n\n^allowed: needs a GPU\n")
    Path(".gitignore").write_text("build\n")
    git("init", "-q")
    commit(hour=0)


def test_all_stages_run_after_a_failure():
    define(
        stage("bad", "echo FAIL: the cause; seq 100; false"),
        stage("good", "echo tier=$HOCKET_TEST_SAMPLE"),
        stage("allowed", "echo SKIP: needs a GPU"),
        stage("script", "echo SKIP: needs root"),
        stage("pytest", "echo 'SKIPPED [2] test_a.py:3: needs torch'"),
        stage("ctest", r"printf 'Skipped:\n  a_test: needs a GPU\n\n1 passed\n'"),
        stage("silent", "exit 77", flags="alone"),
        stage("hung", "sleep 600", seconds=1),
        stage("pipe", "false | cat"),
        stage("leak", "sleep 600 &"),
    )
    done = ci()
    passed = [name for name, result in done.table.items() if result.startswith("ok")]
    assert (done.returncode, passed) == (1, ["build", "good", "allowed", "leak"])
    assert done.stdout.endswith("stages: 4 passed, 7 failed, 0 skipped\n")
    assert "FAIL: the cause\n93\n" in done.stdout and "\ntier=7\n" in done.stdout
    assert "not finished after 10 s" in done.table["hung"]


def test_the_build_runs_only_if_needed_and_its_failure_stops_the_run():
    define(stage("a"), stage("b", flags="no-build"), build="false")
    assert ci("b").table == {"b": "ok (named)"}
    done = ci("a")
    assert (done.returncode, done.table["a"]) == (1, "not run: the build failed")


def test_a_stage_can_have_the_machine_alone():
    shared = "flock -sn build/lock sleep 0.3"
    alone = stage("b", "flock -n build/lock sleep 0.3", flags="alone")
    define(stage("a", shared), alone, stage("c", shared))
    done = ci("a", "b", "c")
    assert (done.returncode, done.ran) == (0, ["a", "b", "c"])


def test_recent_commits_select_stages():
    define(*map(stage, ["old", "first", "last", "moved"]), stage("lint", flags="always"))
    commit("old", "moved", hour=1)
    git("mv", "moved", "elsewhere")
    commit("first/file", hour=10)
    commit("last", hour=12)
    done = ci("--minutes=0")
    assert set(done.ran) == {"first", "last", "moved", "lint"}
    assert done.table["first"] == "ok (first/file changed)"
    assert done.table["old"].startswith("not run: no recent change; needs")
    assert required() == {"lint"}
    assert required("--since", "HEAD~") == {"last", "lint"}
    commit("last", hour=13)
    commit("other", hour=23)
    assert required() == {"last", "lint"}


def test_changes_that_are_not_pushed_select_stages_and_the_budget(monkeypatch):
    define(*map(stage, ["pushed", "committed", "edited", "new"]))
    commit("pushed", "edited", hour=10)
    git("clone", "-q", ".", "../clone")
    monkeypatch.chdir("../clone")
    assert "pushed changed" in ci("--dry-run").stdout
    commit("docs/tour.md", "README.md", hour=10)
    assert "budget 1200 s" in ci("--dry-run").stdout
    git("checkout", "-qb", "without-upstream")
    commit("committed", hour=11)
    change("edited")
    change("new")
    assert "budget 1800 s" in ci("--dry-run").stdout
    assert required() == {"committed", "edited", "new"}


def test_rotation_starts_what_fits_and_has_waited_longest():
    define(
        *(stage(name, flags="alone") for name in "abc"),
        stage("long", seconds=1800),
        stage("campaign", "", full="true"),
    )
    first = ci("--dry-run").stdout
    name = re.search(r"^([abc]) +rotation", first, re.M)[1]
    ci(name)
    done = ci()
    assert sorted(done.ran) == ["a", "b", "c"] and done.ran[-1] == name
    assert done.table["campaign"] == "not run: only with --full"


def test_a_failed_stage_runs_until_it_passes():
    define(stage("a", "test -e fixed"))
    assert ci().table["a"] == "FAILED (rotation)"
    change("fixed")
    assert [required(), required()] == [{"a"}, set()]


def test_shards_are_pending_until_they_pass_on_the_present_files(monkeypatch):
    shards = "echo tier=$HOCKET_TEST_SAMPLE {1..2}\n  test -e fixed"
    define(stage("all", paths="."), stage("a", full=shards), stage("b"))
    assert pending() == ["all", "a.1", "a.2", "a.3", "b"]
    done = ci("--full")
    assert done.returncode == 1 and "\ntier=all 1\n" in done.stdout and pending() == ["a.3"]
    change("fixed")
    change("b")
    assert pending() == ["a.3", "all", "b"]
    assert ci("--full", "a").ran == ["a.3"] and set(ci("--full").ran) == {"all", "b"}
    commit(hour=1)
    git("clone", "-q", ".", "../clone")
    monkeypatch.chdir("../clone")
    assert pending() == [] and ci("--full", "--again", "a.2").ran == ["a.2"]
    define(stage("b", "another command"))
    assert pending() == ["b"]


def test_a_release_needs_each_stage_on_the_final_code():
    define(stage("a"), stage("b", flags="always"), stage("docs"), stage("long", "", full="true"))
    ci("a")
    assert pending("--release") == ["b", "docs"] == sorted(ci("--release").ran)
    change("docs/tour.md")
    assert ci("--release").ran == ["docs"] and pending("--release") == []
    change("src/in_the_paths_of_no_stage.c")
    assert pending("--release") == ["a", "b", "docs"] and required() == {"b"}
    assert pending("--release") == ["a", "docs"]


def test_a_release_runs_marked_shards_and_keeps_its_verdicts(tmp_path):
    whole = stage("a", full="test $HOCKET_TEST_SAMPLE = all # {1..2}", flags="full-release")
    define(whole, stage("b", full="false", paths="."))
    assert pending("--release") == ["a", "b", "a.1", "a.2"]
    assert ci("--release").returncode == 0
    shutil.rmtree(tmp_path / "cache")
    assert pending("--release") == []


def test_a_stage_can_be_kept_for_releases():
    define(stage("a", flags="release"))
    change("a")
    assert ci().table["a"] == "not run: only with --release"
    assert ci("--release").ran == ci("a").ran == ["a"]


def test_a_pass_during_a_change_does_not_count_for_a_release():
    define(stage("a", "touch other"))
    assert ci("--release").returncode == 0
    Path("other").unlink()
    assert pending("--release") == ["a"]


def test_only_a_full_pass_on_unchanged_files_counts():
    define(stage("sampled"), stage("edited", "touch edited"))
    Path(".ci/verdicts").write_bytes(b"<<<<<<< \xff\nsampled 12 pass")
    assert ci("sampled").returncode == ci("--full", "edited").returncode == 0
    Path("edited").unlink()
    assert pending() == ["sampled", "edited"]


def test_paths_with_a_common_prefix_and_an_exclusion():
    define(stage("a", paths="a/long/common/prefix/folder :!b"))
    commit("a/long/common/prefix/folder/file", hour=1)
    ci("--full")
    change("a/long/common/prefix/folder/file")
    assert pending() == ["a"]


def test_the_newer_verdict_of_a_merge_counts():
    define(stage("a"))
    ci("--full")
    file = Path(".ci/verdicts")
    file.write_text("a 0 failed 1 9999-01-01T00:00:00\n=======\n" + file.read_text())
    assert pending() == ["a"]


def test_a_stage_ignores_the_callers_options_and_a_broken_cache(monkeypatch):
    define(stage("a", "test -z $ARGS"))
    monkeypatch.setenv("ARGS", "--quick")
    monkeypatch.setenv("XDG_CACHE_HOME", os.devnull)
    done = ci("a")
    assert done.returncode == 0 and "the verdict is not stored" in done.stdout


@pytest.mark.parametrize(
    "flags, number", [("alone", signal.SIGINT), ("", signal.SIGTERM), ("", signal.SIGKILL)]
)
def test_an_interrupted_run_ends_its_shard_and_resumes_there(flags, number):
    slow = "test -e began || flock lock sh -c 'touch began; sleep 600'"
    define(stage("a", full=f"true\n  {slow}\n  touch next", flags=flags))
    command = ["env", "--default-signal", "bash", ".ci/run", "--full"]
    with subprocess.Popen(command, start_new_session=True) as process:
        wait_until(Path("began").exists)
        second = ci("--full")
        os.killpg(process.pid, number)
        assert process.wait(60) in (130, -signal.SIGKILL)
    assert second.returncode == 2 and "another run" in second.stderr
    subprocess.run(["flock", "--timeout", "60", "lock", "true"], check=True)
    assert not Path("next").exists()
    assert ci("--full").ran == ["a.2", "a.3"]


@pytest.mark.parametrize(
    "text, arguments, error",
    [
        (stage("good"), ["goood"], "stages: build good"),
        (stage("good"), [""], "stages: build good"),
        (stage("good"), ["--since", "nowhere"], "nowhere"),
        (stage("good"), ["--release", "--full"], "omit --full"),
        (stage("a", "", full="true"), ["a"], "add --full"),
        (stage("a", flags="aloen"), [], "[a]: unknown flag aloen"),
        (stage("a", path="src"), [], "[a]: unknown key path"),
        (stage("a", seconds="long"), [], "[a]: give a command and its seconds"),
        (stage("a") * 2, [], "already exists"),
    ],
)
def test_bad_input_runs_nothing(text, arguments, error):
    define(text)
    done = ci(*arguments)
    assert (done.returncode, done.stdout) == (2, "") and error in done.stderr


@pytest.mark.parametrize(
    "file, name",
    [
        ("src/net/ib/ib.c", "rdma"),
        ("python/hocket/jax/native/handler.c", "jax"),
        ("pyproject.toml", "packages"),
        ("cmake/install.cmake", "consumers"),
    ],
)
def test_the_real_stages_cover(file, name):
    commit(file, hour=10)
    plan = ci("--dry-run").stdout
    assert re.search(f"^{name} +{file} changed$", plan, re.M)
    always = set(re.findall(r"^(\S+) +always$", plan, re.M))
    assert always >= {"demo", "check", "asan", "tsan", "lint", "tidy", "docs"}


def test_each_path_of_the_real_stages_exists():
    stages = configparser.ConfigParser()
    stages.read(ROOT / ".ci/stages")
    paths = {path for one in stages.values() for path in one.get("paths", "").split()}
    included = [path for path in paths if not path.startswith(":!")]
    git(
        f"--work-tree={ROOT}", "ls-files", "-co", "--exclude-standard", "--error-unmatch", *included
    )


def test_shards_of_pytest_divide_the_cases():
    def cases(*options):
        command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--co", __file__]
        return re.findall(".*::.*", subprocess.check_output([*command, *options], text=True))

    first, second = cases("--shard=1/2"), cases("--shard=2/2")
    assert first and second and sorted(first + second) == sorted(cases())
