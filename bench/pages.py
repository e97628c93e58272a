# SPDX-License-Identifier: Apache-2.0
"""Reads and writes the marked blocks that hold the manual's figures."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path

from common import ROOT

BENCHMARKS = ROOT / "docs/benchmarks.md"
ORIGINS = ROOT / "docs/measured.json"  # the commit and the CPU of each section


def split_at_block(page: Path, name: str) -> tuple[str, ...]:
    pattern = f"(.*<!-- benchmarks:{name} -->\n)(.*)(<!-- /benchmarks:{name} -->.*)"
    if not (match := re.match(pattern, page.read_text(), re.S)):
        sys.exit(f"benchmarks: {page} has no markers for {name}")
    return match.groups()


def write_block(page: Path, name: str, text: str) -> None:
    before, _, after = split_at_block(page, name)
    page.write_text(f"{before}\n{text}\n{after}")


def cells_of(section: str) -> Iterator[tuple[str, str, str, str]]:
    """Yields the caption, row, column and text of each cell in a section's tables."""
    block = split_at_block(BENCHMARKS, section)[1]
    for caption, lines in re.findall(r"((?:.+\n)+)\n((?:\|.*\n)+)", block):
        header, _, *rows = (re.split(r" *\| *", line)[1:-1] for line in lines.splitlines())
        for row, *cells in rows:
            yield from ((caption, row, *pair) for pair in zip(header[1:], cells) if pair[1])
