# SPDX-License-Identifier: Apache-2.0
"""scripts/suite runs and selects entries, and its table names only what exists."""

import configparser
import fnmatch
import re
import shutil
import subprocess
from pathlib import Path

import job
import pytest

ROOT = Path(__file__).resolve().parents[2]
TABLE = """
[suite a]
about = The first.
build =
run = printf '<%s>' "$HOCKET_TEST_SAMPLE" "$BUILD" "$QUICK" "$@"
    false
    echo not reached
after = src/a/* -> ARGS=--quick
    src/b/*
[bench b]
about = The second.
after = src/b/* *.py
"""


@pytest.fixture
def tree(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in "MAKEFLAGS", "MAKELEVEL", "HOCKET_TEST_SAMPLE", "ARGS", "BASE", "BUILD":
        monkeypatch.delenv(name, raising=False)
    Path("scripts").mkdir()
    for name in "Makefile", "scripts/suite":
        shutil.copy(ROOT / name, name)
    shutil.copy("/bin/true", "scripts/setup")
    Path("scripts/suites.ini").write_text(TABLE)


def make(*arguments):
    done = job.run(["make", *arguments], split_errors=True)
    return done.returncode == 0, done.stdout


def commit():
    identity = "-c user.name=test -c user.email=test@localhost -c commit.gpgsign=false"
    subprocess.run(f"git add . && git {identity} commit -qm test", shell=True, check=True)


def test_the_table_names_existing_files_and_targets():
    if not (ROOT / ".git").exists():
        pytest.skip("needs a git checkout")
    files = subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines()
    targets = " ".join(re.findall(r"^([\w -]+):", (ROOT / "Makefile").read_text(), re.M)).split()
    table = configparser.ConfigParser(interpolation=None)
    table.read(ROOT / "scripts/suites.ini")
    for name in table.sections():
        entry = table[name]
        assert {"about", "run"} <= {*entry} <= set("about args build packages run after".split())
        assert set(entry.get("build", "").split()) <= set(targets), name
        programs = re.findall(r"\b(?:tests|bench|scripts|fuzz)/[\w/.]+", entry["run"])
        patterns = re.sub("->.*", "", entry.get("after", "")).split()
        for pattern in patterns + [f"{program}*" for program in programs]:
            assert fnmatch.filter(files, pattern), f"[{name}] in scripts/suites.ini: no {pattern}"


def test_a_suite_gets_its_arguments_and_ends_at_a_failure(tree):
    assert make("suite", "NAME=a") == (False, "<all><build><>")
    arguments = "ARGS=-k 'x or y' --quick", "BUILD=my build"
    assert make("suite", "NAME=a", *arguments) == (False, "<0><my build><--quick><-k><x or y>")


def test_without_a_known_name_the_entries_are_listed(tree, monkeypatch):
    monkeypatch.setenv("NAME", "a")
    passed, listing = make("suite")
    assert passed and re.search(r"a +The first.\nmake bench .*\n +b +The second", listing)
    assert make("suite", "NAME=b") == make("bench", "NAME=a") == (False, listing)


def test_changes_select_their_suites(tree):
    for folder in "src/a", "src/b":
        Path(folder).mkdir(parents=True)
    Path("src/b/old.c").write_text("int old;\n")
    subprocess.run(["git", "init", "-q"], check=True)
    commit()
    Path("src/a/README.md").touch()
    assert make("affected") == (True, "# `make check` covers these changes.\n")
    Path("src/a/untracked.c").touch()
    assert make("affected") == (True, "make suite NAME=a ARGS=--quick\n")
    Path("src/a/untracked.c").unlink()
    Path("src/b/old.c").rename("moved.c")
    commit()
    assert make("affected", "BASE=HEAD~") == (True, "make suite NAME=a\nmake bench NAME=b\n")
    assert make("affected", "BASE=nosuch") == (False, "")
