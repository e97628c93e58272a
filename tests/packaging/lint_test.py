#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Plants faults in a scratch repository and checks that scripts/lint reports each of them."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LINT_FILES = ["scripts/lint", "scripts/setup", ".clang-format", ".clang-tidy", "pyproject.toml"]
NULL_READ = "static inline int first(void)\n{\n    int *p = 0;\n    return *p;\n}\n"
UNTYPED = "def twice(value):\n    return 2 * value\n"


def released(revision, path):
    return subprocess.check_output(["git", "show", f"{revision}:{path}"], cwd=ROOT, text=True)


def lint(files, exempt=""):
    """Lints a tree that has the project's history and only these files."""
    with tempfile.TemporaryDirectory(prefix="lint test ") as folder:
        tree = Path(folder)
        subprocess.run(["git", "clone", "-q", "--shared", "--no-checkout", ROOT, tree], check=True)
        (tree / "scripts").mkdir()
        for name in LINT_FILES:
            shutil.copy(ROOT / name, tree / name)
        files = {**files, ".lint-exempt": exempt, ".gitignore": "\n".join(LINT_FILES)}
        for name, text in files.items():
            (tree / name).parent.mkdir(parents=True, exist_ok=True)
            (tree / name).write_text(text)
        result = subprocess.run([tree / "scripts/lint"], capture_output=True, text=True)
        return result.returncode, result.stdout + result.stderr


class LintTest(unittest.TestCase):
    def expect(self, result, status, *texts):
        self.assertEqual(result[0], status, result[1])
        for text in texts:
            self.assertIn(text, result[1])

    def test_clean_files_pass(self):
        files = {
            "src/new.c": "int one(void) { return 1; }\n",
            "scripts/new": '#!/bin/sh\necho "$1"\n',
            "python/new.py": "def twice(value: int) -> int:\n    return 2 * value\n",
            "python/tests/test_new.py": UNTYPED,
        }
        self.expect(lint(files), 0, "4 files checked")

    def test_each_linter_rejects_a_fault(self):
        for linter, name, text, finding in [
            ("clang-format", "src/new.c", "int  one;\n", "clang-format-violations"),
            ("clang-format", "python/new.cpp", "int  one;\n", "clang-format-violations"),
            ("clang-tidy", "tests/new_test.c", NULL_READ, "NullDereference"),
            ("clang-tidy", "src/new.h", NULL_READ, "NullDereference"),
            ("ruff check", "tests/new.py", "import os\n", "`os` imported but unused"),
            ("ruff format", "tests/new.py", "x = ( 1 )\n", "+x = 1"),
            ("mypy", "scripts/new", "#!/usr/bin/env python3\n" + UNTYPED, "no-untyped-def"),
            ("shellcheck", "scripts/new", "#!/bin/sh\necho $1\n", "SC2086"),
        ]:
            with self.subTest(linter=linter, file=name):
                self.expect(lint({name: text}), 1, f"{linter} failed", finding, " 1 failures")

    def test_exemption_follows_released_code(self):
        old = released("13db3b5", "scripts/tidy")
        files = {
            "scripts/tidy": old[:4000],
            "scripts/split.py": old[4000:],
            "tests/frozen/hocket.h": released("420d4a1", "include/hocket/hocket.h"),
        }
        self.expect(lint(files, "scripts/tidy\nscripts/split.py\ntests/frozen/\n"), 0, "3 exempt")

    def test_stale_and_new_entries_fail(self):
        files = {"tests/new.py": UNTYPED, "tests/frozen/new.py": UNTYPED}
        self.expect(
            lint(files, "scripts/tidy\ntests/new.py\ntests/frozen/\n"),
            1,
            ":1: scripts/tidy matches no source file",
            ":2: tests/new.py is new code",
            ":3: tests/frozen/new.py is new code",
        )


if __name__ == "__main__":
    unittest.main()
