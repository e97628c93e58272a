# SPDX-License-Identifier: Apache-2.0
"""Verifies a Promela model with Spin."""

import re
import subprocess
import sys
from pathlib import Path


def errors(model: Path, macros: str, folder: str, cflags: str = "") -> tuple[int, int]:
    """Returns the number of errors and of states, with these macro definitions."""

    def run(*command: str) -> str:
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"model: {' '.join(command)}\n{done.stdout}{done.stderr}")
        return done.stdout

    run("spin", "-a", *(f"-D{macro}" for macro in macros.split()), str(model))
    run("cc", "-w", "-DSAFETY", *cflags.split(), "-o", "pan", "pan.c")
    out = run("./pan", "-m1000000", "-w18")
    found = re.search(r"errors: (\d+)", out)
    states = re.search(r"(\d+) states, stored", out)
    if not found or not states or "too small" in out or "out of memory" in out:
        sys.exit(f"model: {model.name} was not explored\n{out}")
    return int(found[1]), int(states[1])
