#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Shows that the tests notice each missing wait for a CUDA stream.

For each wait in src/task/staging/*.c, compiles that file with the call replaced by `true`, links it
to the tests of stream order, and requires one of them to fail on the mock driver.

usage: remove_waits.py BUILD
"""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
# The functions that wait, each with the programs and cases that must notice a missing call.
WAITS = {
    "hki_staging_reached": [
        ("gpu_collectives_test", "test_waits_for_streams"),
        ("gpu_send_recv_test", "test_waits_for_streams"),
        ("gpu_collectives_test", "test_managed_and_pool_memory"),
    ],
    "flush_stream": [("gpu_faults_test", "test_no_copies_after_failure")],
}


class Site(NamedTuple):
    file: Path
    line: int
    source: str  # of the file, without this call


def find_sites(function: str) -> list[Site]:
    sites = []
    for file in sorted(ROOT.glob("src/task/staging/*.c")):
        text = file.read_text()
        for call in re.finditer(rf"(?<!bool )\b{function}\(", text):
            source = f"{text[: call.start()]}REMOVED_WAIT({text[call.end() :]}"
            sites.append(Site(file, text.count("\n", 0, call.start()) + 1, source))
    return sites


def compile_file(build: Path, work: Path, file: Path, source: str) -> Path:
    """Compiles `source` with the flags of `file`."""
    entries = json.loads((build / "compile_commands.json").read_text())
    command = next(entry["command"] for entry in entries if Path(entry["file"]).resolve() == file)
    words = shlex.split(command)
    copy, output = work / file.name, work / "changed.o"
    copy.write_text(source)
    words[words.index("-c") + 1] = str(copy)
    words[words.index("-o") + 1] = str(output)
    subprocess.run([*words, "-w", "-DREMOVED_WAIT(...)=true"], cwd=build, check=True)
    return output


def link(build: Path, program: str, replacement: Path) -> Path:
    """Links a test with an object that takes precedence over the same file in the library."""
    listing = ["cmake", "--build", ".", "--", "-t", "commands", "-s", f"tests/{program}"]
    line = subprocess.check_output(listing, cwd=build, text=True)
    words = next(part for part in map(shlex.split, line.split(" && ")) if "-o" in part)
    output = replacement.with_name(program)
    at = words.index("-o")
    words[at : at + 2] = [str(replacement), "-o", str(output)]
    subprocess.run(words, cwd=build, check=True)
    return output


def first_failure(build: Path, replacement: Path, cases: list[tuple[str, str]]) -> str | None:
    """Returns the program and the message of the first failed case, or None if all pass."""
    env = dict(os.environ, HOCKET_TEST_GPU="mock")
    for program, case in cases:
        result = subprocess.run(
            [link(build, program, replacement), case],
            env=env,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        if f"[  FAILED  ] {case}" in result.stdout:
            message = re.search(r"(?:rank \d+|driver|ERROR): (.*)", result.stdout)
            return f"{program}: {message[1] if message else case}"
        if result.returncode or f"[       OK ] {case}" not in result.stdout:
            sys.exit(f"remove_waits: {program} did not run {case}:\n{result.stdout}")
    return None


def check_function(build: Path, work: Path, function: str) -> list[bool]:
    """Returns for each call of `function` whether a test noticed its removal."""
    sites, cases = find_sites(function), WAITS[function]
    if not sites:
        sys.exit(f"remove_waits: nothing calls {function}: update WAITS")
    unchanged = compile_file(build, work, sites[0].file, sites[0].file.read_text())
    failure = first_failure(build, unchanged, cases)
    if failure:
        sys.exit(f"remove_waits: a test fails with all waits in place: {failure}")
    noticed = []
    for site in sites:
        failure = first_failure(build, compile_file(build, work, site.file, site.source), cases)
        print(f"{site.file.relative_to(ROOT)}:{site.line}: {failure or 'NOT NOTICED'}", flush=True)
        noticed.append(failure is not None)
    return noticed


def main() -> int:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    build = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as work:
        noticed = [ok for function in WAITS for ok in check_function(build, Path(work), function)]
    print(f"remove_waits: the tests noticed {sum(noticed)} of {len(noticed)} removed waits")
    return 0 if all(noticed) else 1


if __name__ == "__main__":
    sys.exit(main())
