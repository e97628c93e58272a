#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Plants faults in scratch trees and checks that scripts/docs and scripts/check_links report them.

usage: docs_test.py PATH/TO/hocket
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
HOCKET = sys.argv.pop(1)


class DocsTest(unittest.TestCase):
    def setUp(self):
        self.tree = Path(tempfile.mkdtemp(prefix="docs test "))
        self.addCleanup(shutil.rmtree, self.tree)
        shutil.copytree(ROOT / "scripts", self.tree / "scripts")

    def write(self, name, text):
        (self.tree / name).parent.mkdir(exist_ok=True)
        (self.tree / name).write_text(text)

    def expect(self, status, script, *args, **variables):
        command = [self.tree / "scripts" / script, *args]
        result = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)
        self.assertEqual(result.returncode, status, result.stdout + result.stderr)
        return result.stdout + result.stderr

    def test_stale_pages_fail_until_regenerated(self):
        shutil.copytree(ROOT / "docs", self.tree / "docs")
        self.write("src/ROOMS", (ROOT / "src/ROOMS").read_text() + "# New\nnew : base\n")
        edits = {"algorithms": "`ring`", "api": "HK_I8", "cli": "--bind", "environment": "5min"}
        for name, word in edits.items():
            page = self.tree / f"docs/reference/{name}.md"
            page.write_text(page.read_text().replace(word, "wrong"))
        report = self.expect(1, "docs", HOCKET, "--check")
        self.assertEqual(re.findall(r"(\w+)\.md is stale", report), [*edits, "architecture"])
        self.expect(0, "docs", HOCKET, HOCKET_TIMEOUT="7s", ARGP_HELP_FMT="rmargin=40")
        self.expect(0, "docs", HOCKET, "--check")

    def test_each_broken_reference_fails(self):
        page, missing = (f"docs/{name}.md" for name in ("page", "missing"))
        files = {
            ".gitignore": "scripts\n",
            "README.md": f"[a]({page}#the-hk_run-call) `src/os/NAME.c` `os/a.c` `f[i](x)`\n",
            page: "# The `hk_run` call\n```\n# comment\n```\n[up](../README.md)\n",
            "src/os/a.c": f"/* {page}#the-hk_run-call */\n",
        }
        subprocess.run(["git", "init", "-q", self.tree], check=True)
        (self.tree / "src").mkdir()
        for name, text in files.items():
            self.write(name, text)
        self.expect(0, "check_links")
        for name, fault, message in [
            (page, "[a](missing.md)", f"{page}:6: {missing} does not exist"),
            (page, "[a]: missing.md", f"{missing} does not exist"),
            (page, "![a](a.svg)", "a.svg does not exist"),
            (page, '<img src="a.svg">', "a.svg does not exist"),
            (page, "[a](#comment)", "no heading #comment"),
            (page, "`os/b.c`", "src/os/b.c does not exist"),
            (page, "```\nsrc/run --quick\n```", "src/run does not exist"),
            ("src/os/notes.md", f"[a](../../{page}#gone)", "no heading #gone"),
            ("src/os/a.c", f'puts("see {page}#gone");', "no heading #gone"),
            ("src/os/a.c", f"/* {missing} */", f"{missing} does not exist"),
            (missing, "# Orphan", "no other page links"),
        ]:
            with self.subTest(fault=fault):
                self.write(name, files.get(name, "") + fault)
                self.assertIn(message, self.expect(1, "check_links"))
                self.write(name, files.get(name, ""))

    def test_api_page_lists_every_function(self):
        headers = "".join(
            (ROOT / "include/hocket" / h).read_text() for h in ("hocket.h", "train.h")
        )
        declared = re.findall(r"^HK_API .*?(hk_\w+)\(", headers, re.M)
        listed = re.findall(r"`(hk_\w+)\(", (ROOT / "docs/reference/api.md").read_text())
        self.assertEqual(set(declared), set(listed))


if __name__ == "__main__":
    unittest.main()
