# SPDX-License-Identifier: Apache-2.0
"""Plants faults, and checks that scripts/docs and scripts/check_links report them."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture
def tree(tmp_path):
    shutil.copytree(ROOT / "scripts", tmp_path / "docs test/scripts")
    return tmp_path / "docs test"


def write(tree, name, text):
    (tree / name).parent.mkdir(exist_ok=True)
    (tree / name).write_text(text)


def expect(tree, status, script, *args, **variables):
    command = [tree / "scripts" / script, *args]
    result = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)
    assert result.returncode == status, result.stdout + result.stderr
    return result.stdout + result.stderr


def test_stale_pages_fail_until_regenerated(tree, build):
    hocket = build / "bin/hocket"
    for folder in "docs", "include", "python/hocket":
        shutil.copytree(ROOT / folder, tree / folder)
    edits = {"algorithms": "`ring`", "api": "HK_I8", "cli": "--bind", "environment": "5min"}
    for name, word in edits.items():
        page = tree / f"docs/reference/{name}.md"
        page.write_text(page.read_text().replace(word, "wrong"))
    report = expect(tree, 1, "docs", hocket, "--check")
    assert re.findall(r"(\w+)\.md is stale", report) == list(edits)
    expect(tree, 0, "docs", hocket, HOCKET_TIMEOUT="7s", ARGP_HELP_FMT="rmargin=40")
    expect(tree, 0, "docs", hocket, "--check")
    for name, word, message in [
        ("python/hocket/jax/__init__.py", "force", "python.md is stale"),
        ("include/hocket/hocket.h", "int color", "api.md is stale"),
        ("include/hocket/hocket.h", "hk_scan", "add or remove hk_scan, hk_scan2"),
    ]:
        write(tree, name, (tree / name).read_text().replace(word, f"{word}2"))
        assert message in expect(tree, 1, "docs", hocket, "--check")


def test_each_broken_reference_fails(tree):
    page, missing = (f"docs/{name}.md" for name in ("page", "missing"))
    files = {
        ".gitignore": "scripts\n",
        "README.md": f"[a]({page}#the-hk_run-call) `src/os/NAME.c` `os/a.c` `f[i](x)`\n",
        page: "# The `hk_run` call\n```\n# comment\n```\n[up](../README.md)\n",
        "src/os/a.c": f"/* {page}#the-hk_run-call */\n",
    }
    subprocess.run(["git", "init", "-q", tree], check=True)
    (tree / "src").mkdir()
    for name, text in files.items():
        write(tree, name, text)
    expect(tree, 0, "check_links")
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
        write(tree, name, files.get(name, "") + fault)
        assert message in expect(tree, 1, "check_links"), fault
        write(tree, name, files.get(name, ""))


def test_api_page_lists_every_function():
    headers = "".join((ROOT / "include/hocket" / h).read_text() for h in ("hocket.h", "train.h"))
    declared = re.findall(r"^HK_API .*?(hk_\w+)\(", headers, re.M)
    listed = re.findall(r"(hk_\w+)\(", (ROOT / "docs/reference/api.md").read_text())
    assert {*declared, "hk_comm_create_mpi"} == set(listed)
