# SPDX-License-Identifier: Apache-2.0
"""Reads .ci/stages, which describes its own format."""

from __future__ import annotations

import configparser
import re
from collections.abc import Iterator
from typing import NamedTuple

FILE = ".ci/stages"
KEYS = {"command", "full", "paths", "seconds", "flags"}
FLAGS = {"always", "alone", "no-build", "release", "full-release"}
BUILD = "build"  # the stage that the others need


class Job(NamedTuple):
    """A stage of the sampled tier, or a shard of the full tier."""

    name: str
    stage: str
    command: str
    paths: list[str]
    seconds: int
    flags: set[str]


def expand(lines: str) -> Iterator[str]:
    """Yields each line, and one with {1..N} once for each number."""
    for line in filter(None, lines.replace("\\\n", "").splitlines()):
        if numbers := re.search(r"\{1\.\.([1-9]\d*)\}", line):
            yield from (line.replace(numbers[0], str(n + 1)) for n in range(int(numbers[1])))
        else:
            yield line


def jobs_of(stage: configparser.SectionProxy, full: bool) -> Iterator[Job]:
    flags, paths = set(stage.get("flags", "").split()), stage.get("paths", ".").split()
    command, seconds = stage.get("command", ""), stage.get("seconds", "")
    if unknown := set(stage) - KEYS - set(stage.parser.defaults()):
        raise ValueError(f"unknown key {min(unknown)}: use {', '.join(sorted(KEYS))}")
    if unknown := flags - FLAGS:
        raise ValueError(f"unknown flag {min(unknown)}: use {', '.join(sorted(FLAGS))}")
    if not (seconds.isdecimal() if command else stage.get("full")):
        raise ValueError("give a command and its seconds, or shards under `full`")
    if len(list(expand(command))) > 1:
        raise ValueError("give one command: join several with &&")
    lines = list(expand((full and stage.get("full")) or command)) or [""]
    for number, line in enumerate(lines, 1):
        name = f"{stage.name}.{number}" if len(lines) > 1 else stage.name
        yield Job(name, stage.name, line, paths, int(seconds or 0), flags)


def read_jobs(full: bool) -> list[Job]:
    """A stage that the tier lacks has an empty command. Raises ValueError for a bad file."""
    parser = configparser.ConfigParser()
    jobs: list[Job] = []
    place = FILE
    try:
        parser.read(FILE, "utf-8-sig")
        for name in parser.sections():
            place = f"{FILE}: [{name}]"
            jobs += jobs_of(parser[name], full)
    except (configparser.Error, ValueError) as error:
        raise ValueError(f"{place}: {error}") from None
    if not jobs or jobs[0].name != BUILD:
        raise ValueError(f"{FILE}: the first stage must be [{BUILD}]")
    return jobs
