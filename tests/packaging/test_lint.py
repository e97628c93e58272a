# SPDX-License-Identifier: Apache-2.0
"""Plants faults in a scratch repository and checks that scripts/lint reports each of them."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
LINT_FILES = ["scripts/lint", "scripts/setup", ".clang-format", ".clang-tidy", "pyproject.toml"]
LINT_FILES += ["scripts/virtualenv", "scripts/constraints.txt", "bench/common.py"]
NULL_READ = "static inline int first(void)\n{\n    int *p = 0;\n    return *p;\n}\n"
UNTYPED = "def twice(value):\n    return 2 * value\n"


def released(revision, path):
    return subprocess.check_output(["git", "show", f"{revision}:{path}"], cwd=ROOT, text=True)


def lint(files, exempt="", tier="all"):
    """Lints a tree that has the project's history and only these files."""
    with tempfile.TemporaryDirectory(prefix="lint test ") as folder:
        tree = Path(folder)
        subprocess.run(["git", "clone", "-q", "--shared", "--no-checkout", ROOT, tree], check=True)
        for name in LINT_FILES:
            (tree / name).parent.mkdir(exist_ok=True)
            shutil.copy(ROOT / name, tree / name)
        files = {**files, ".lint-exempt": exempt, ".gitignore": "\n".join(LINT_FILES)}
        for name, text in files.items():
            (tree / name).parent.mkdir(parents=True, exist_ok=True)
            (tree / name).write_text(text)
        env = os.environ | {"HOCKET_TEST_SAMPLE": tier}
        result = subprocess.run([tree / "scripts/lint"], env=env, capture_output=True, text=True)
        return result.returncode, result.stdout + result.stderr


def expect(result, status, *texts):
    assert result[0] == status, result[1]
    for text in texts:
        assert text in result[1]


def test_clean_files_pass():
    files = {
        "src/new.c": "int one(void) { return 1; }\n",
        "scripts/new": '#!/bin/sh\necho "$1"\n',
        "python/new.py": "def twice(value: int) -> int:\n    return 2 * value\n",
        "tests/python/test_new.py": UNTYPED,
    }
    expect(lint(files), 0, "4 files checked")


@pytest.mark.parametrize(
    "linter, name, text, finding",
    [
        ("clang-format", "src/new.c", "int  one;\n", "clang-format-violations"),
        ("clang-format", "python/new.cpp", "int  one;\n", "clang-format-violations"),
        ("clang-tidy", "tests/new_test.c", NULL_READ, "NullDereference"),
        ("clang-tidy", "src/new.h", NULL_READ, "NullDereference"),
        ("ruff check", "tests/new.py", "import os\n", "`os` imported but unused"),
        ("ruff format", "tests/new.py", "x = ( 1 )\n", "+x = 1"),
        ("mypy", "scripts/new", "#!/usr/bin/env python3\n" + UNTYPED, "no-untyped-def"),
        ("shellcheck", "scripts/new", "#!/bin/sh\necho $1\n", "SC2086"),
    ],
)
def test_each_linter_rejects_a_fault(linter, name, text, finding):
    expect(lint({name: text}), 1, f"{linter} failed", finding, " 1 failures")


def test_the_sampled_tier_analyzes_some_files_and_checks_all():
    text = NULL_READ + "int none(int a) { return first() + (a - a); }\n"
    status, output = lint({f"src/new{i}.c": text for i in range(24)}, tier="3")
    assert status == 1 and output.count("[misc-redundant-expression") == 24, output
    assert 0 < output.count("[clang-analyzer-core.NullDereference") < 12, output


def test_exemption_follows_released_code():
    old = released("13db3b5", "scripts/tidy")
    files = {
        "scripts/tidy": old[:4000],
        "scripts/split.py": old[4000:],
        "tests/frozen/hocket.h": released("420d4a1", "include/hocket/hocket.h"),
    }
    expect(lint(files, "scripts/tidy\nscripts/split.py\ntests/frozen/\n"), 0, "3 exempt")


def test_stale_and_new_entries_fail():
    files = {"tests/new.py": UNTYPED, "tests/frozen/new.py": UNTYPED}
    expect(
        lint(files, "scripts/tidy\ntests/new.py\ntests/frozen/\n"),
        1,
        ":1: scripts/tidy matches no source file",
        ":2: tests/new.py is new code",
        ":3: tests/frozen/new.py is new code",
    )
