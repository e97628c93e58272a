# SPDX-License-Identifier: Apache-2.0
"""Measures how the CPU time and memory of `hocket`'s subcommands grow with their input."""

from __future__ import annotations

import functools
import math
import subprocess
import sys
from argparse import Namespace
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import job
from launch import c_program


class Command(NamedTuple):
    """A command line with "{}" for its input, which is run for `usual` and for ten times that."""

    name: str
    line: str
    usual: int
    needed: int  # how many times more work the larger input needs
    prints: str = ""


def all_commands() -> Iterator[Command]:
    """TRACE:RANKS:STEPS and RECORDS:RANKS:STEPS stand for the folders of such jobs."""
    for unit, usual, size in ("ranks", 6, "{}:100"), ("steps", 2500, "2:{}"):
        yield Command(f"cli/trace/{unit}", f"trace TRACE:{size}", usual, 10, "all_reduce")
        yield Command(
            f"cli/trace/html/{unit}", f"trace TRACE:{size} --html", usual, 10, "all_reduce"
        )
        yield Command(f"cli/trace/json/{unit}", f"trace TRACE:{size} -o out.json", usual, 10)
        yield Command(f"cli/doctor/{unit}", f"doctor TRACE:{size}", usual, 10)
    yield Command("cli/why/ranks", "why RECORDS:{}:100", 6, 10, "ank 1")
    yield Command("cli/why/calls", "why RECORDS:{}:100 --verbose --calls 1024", 6, 10, "ank 1")
    yield Command("cli/report/ranks", "report RECORDS:{}:100 -o out.html", 6, 10, "ank 1")
    circulant = "sim all_reduce circulant --ranks {} --bytes 40M"
    for name, line, usual, needed in (
        ("sim/equal_parts", "sim all_reduce --ranks {} --bytes 40M", 2048, 10),
        ("sim/unequal_parts", "sim all_reduce --ranks {} --bytes 1M", 100, 100),
        ("sim/broadcast", "sim broadcast --ranks {}", 100, 100),
        ("sim/all_to_all", "sim all_to_all --ranks {}", 100, 100),
        ("sim/late", f"{circulant} --late 1:500", 1024, 13),
        ("sim/fat_tree", f"{circulant} --network fat-tree:32:8", 1024, 13),
        ("sim/sites", "sim all_reduce --ranks {} --sites 6", 24, 100),
        ("plan/print", "plan all_reduce ring --ranks {}", 24, 100),
        ("plan/check", "plan all_reduce ring --ranks {} --check", 24, 100),
        ("plan/cost", "plan all_reduce ring --ranks {} --cost", 24, 100),
        ("plan/compare", "plan all_reduce --compare --ranks {}", 12, 100),
        ("explain/ranks", "explain all_reduce 15M --ranks {} --ranks-per-host 3", 12, 100),
        ("explain/bytes", "explain all_reduce {}M --ranks 12 --ranks-per-host 3", 150, 10),
        ("show/ranks", "show all_reduce --ranks {}", 3, 100),
    ):
        yield Command(f"cli/{name}", line, usual, needed)


@functools.cache
def job_folder(word: str, build: Path, parent: Path) -> Path:
    kind, ranks, steps = word.split(":")
    path, dies = parent / word.replace(":", "-"), kind == "RECORDS"
    path.mkdir()
    program = [c_program("sweep_command", build), "crash" if dies else "train", steps]
    variables = {"HOCKET_FLIGHT_RECORDER" if dies else "HOCKET_TRACE": path}
    job.run([build / "bin/hocket", "run", "-n", ranks, "--", *program], variables, timeout_s=600)
    return path


def measure(command: Command, size: int, args: Namespace, folder: Path) -> tuple[float, float]:
    """Returns the least CPU microseconds and the peak KiB, or NaN if the command fails."""
    name, *words = command.line.format(size).split()
    line: list[str | Path] = [
        c_program("sweep_command", args.build),
        "measure",
        args.build / "bin/hocket",
        name,
    ]
    line += [job_folder(word, args.build, folder) if word[0].isupper() else word for word in words]
    runs: list[float] = []
    while len(runs) < args.rounds and sum(runs) < 1e6:
        done = subprocess.run(line, capture_output=True, text=True, cwd=folder, check=True)
        code, cpu_us, kib = map(int, done.stdout.split())
        if code not in (0, int(name == "doctor")) or command.prints not in done.stderr:
            print(f"sweep: {command.name}: exit code {code}\n{done.stderr[-400:]}", file=sys.stderr)
            return math.nan, math.nan
        runs.append(cpu_us)
    return min(runs), kib
