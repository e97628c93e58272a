# SPDX-License-Identifier: Apache-2.0
"""Reads and writes the marked blocks that hold the manual's figures."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from statistics import mode

from common import ROOT

BENCHMARKS = ROOT / "docs/benchmarks.md"
PAGES = [ROOT / "docs/validation.md"] + [  # the others with figures
    ROOT / f"bench/{name}.md"
    for name in ("calls", "diagnosis", "hosts", "interfaces", "patterns", "programs")
]
ORIGINS = ROOT / "docs/measured.json"  # the commit, the CPU and the release of each section


def page_of(section: str) -> Path:
    marker = f"<!-- benchmarks:{section} -->"
    return next((page for page in PAGES if marker in page.read_text()), BENCHMARKS)


def split_at_block(page: Path, name: str) -> tuple[str, ...]:
    pattern = f"(.*<!-- benchmarks:{name} -->\n)(.*)(<!-- /benchmarks:{name} -->.*)"
    if not (match := re.match(pattern, page.read_text(), re.S)):
        sys.exit(f"benchmarks: {page} has no markers for {name}")
    return match.groups()


def write_block(page: Path, name: str, text: str) -> None:
    before, _, after = split_at_block(page, name)
    page.write_text(f"{before}\n{text}\n{after}")


def origin_text(revision: str, machine: str, release: str) -> str:
    """The section "Machine" has the whole name of a CPU."""
    processor = " ".join(machine.replace("(R)", "").split()[:2])
    family = "".join(f" ({name})" for name in re.findall(r"family \d+", machine))
    return f"{processor}{family}, {release} at {revision}"


def write_origins(page: Path) -> None:
    """States the page's most common origin once, and any other below its section."""
    recorded = json.loads(ORIGINS.read_text())
    origins = {name: origin_text(*of) for name, of in recorded.items() if page_of(name) == page}
    usual = mode(origins.values())
    write_block(page, "origin", f"Figures without a note are from: *{usual}.*\n")
    for name, origin in origins.items():
        text = re.sub(r"\n\*.* at .*\.\*\n+\Z", "", split_at_block(page, name)[1]).strip()
        write_block(page, name, f"{text}\n" if origin == usual else f"{text}\n\n*{origin}.*\n")


def cells_of(section: str) -> Iterator[tuple[str, str, str, str]]:
    """Yields the caption, row, column and text of each cell in a section's tables."""
    block = split_at_block(page_of(section), section)[1]
    for caption, lines in re.findall(r"((?:.+\n)+)\n((?:\|.*\n)+)", block):
        header, _, *rows = (re.split(r" *\| *", line)[1:-1] for line in lines.splitlines())
        for row, *cells in rows:
            yield from ((caption, row, *pair) for pair in zip(header[1:], cells) if pair[1])
