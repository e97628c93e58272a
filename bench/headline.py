# SPDX-License-Identifier: Apache-2.0
"""Writes the README's figures, table and chart. They quote the manual, so the two always agree."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from statistics import median
from typing import NamedTuple

from common import ROOT, new_figure, table
from pages import ORIGINS, cells_of, write_block

PLAIN_WORDS = {
    r", \w+ vs\. .*": "",
    r"(ping_pong|shift)_eager": r"buffered \1",
    "ping_pong": "round trip",
    "shift": "ring exchange",
    "broadcast_in_place": "broadcast",
    "straggler(, .*B)": r"all_reduce\1 with a straggler",
    "changing_sizes,": "all_reduce of up to",
    "bf16": "bf16 all_reduce",
    "one_request": "nonblocking all_reduce",
    "eight_requests": "eight all_reduces",
    r", (\d+ \w*B)": r" of \1",
    "Transformer, 3M": "small transformer",
    "batch x 8, DDP": "large batches",
    ", (DDP|FSDP2)": r" with \1",
    ", Trainer": " in Transformers' Trainer",
}


class Case(NamedTuple):
    speedup: float
    name: str
    is_slower: bool  # beyond noise


class Row(NamedTuple):
    label: str
    sections: str
    pattern: str = ""  # of the names of its cases

    def cases(self) -> Iterator[Case]:
        for section in self.sections.split():
            for caption, row, column, text in cells_of(section):
                name = row if column == "speedup" else f"{row}, {column}"
                is_speedup = name == row or caption.startswith("Speedup") or " vs. " in column
                if is_speedup and re.match(self.pattern, name):
                    yield Case(
                        value(text), plain(name) + " over TCP" * ("tcp" in section), "*" in text
                    )

    def median(self) -> str:
        return two_digits(median(case.speedup for case in self.cases()))


P2P = "ping_pong|shift"
STEPS = Row("Training steps, vs. Gloo", "steps", "(?!MLP).*hocket vs. Gloo")
SWITCH = Row("With `HOCKET_OPTIMIZE`, vs. Gloo", "steps", "(?!MLP).*switch vs. Gloo")
TUNED = Row("The same, vs. hand-tuned Gloo", "steps", "(?!MLP).*switch vs. tuned")
CALLS = Row("PyTorch's collectives, vs. Gloo", "pytorch", "(?!ddp|fsdp)")
COLLECTIVES = Row("Collectives in C, vs. MPI", "collectives patterns", f"(?!{P2P})")
ROWS = [
    *(STEPS, SWITCH, TUNED, CALLS),
    Row("JAX calls and steps, vs. Gloo", "jax"),
    COLLECTIVES,
    Row("The same over TCP", "tcp patterns-tcp", f"(?!{P2P})"),
    Row("Send and receive in C, vs. MPI", "patterns patterns-tcp", P2P),
    Row("More ranks than CPUs, vs. MPI", "oversubscribed patterns-oversubscribed"),
]


def value(cell: str) -> float:
    return float(cell.strip("~*"))


def two_digits(number: float) -> str:
    rounded = float(f"{number:.2g}")
    return f"{rounded:.{(rounded < 10) + (rounded < 1)}f}"


def plain(name: str) -> str:
    for pattern, words in PLAIN_WORDS.items():
        name = re.sub(pattern, words, name)
    return name


def machines() -> tuple[str, str]:
    """Returns the CPU models behind the table, and their numbers of CPUs."""
    recorded = json.loads(ORIGINS.read_text())
    found = (recorded[name][1].rsplit(", ", 1) for row in ROWS for name in row.sections.split())
    models, counts = (" or ".join(sorted(set(names))) for names in zip(*found))
    return models, re.sub(r"\b2\b", "two", counts)


def figures() -> str:
    steps, switch, calls, collectives = (
        f"**{row.median()} times**" for row in (STEPS, SWITCH, CALLS, COLLECTIVES)
    )
    return (
        f"With two ranks on {machines()[1]}, in the median ([worst cases](#performance)):\n\n"
        f"- Training steps of four models are {steps} as fast as on Gloo, and {switch} with\n"
        "  `HOCKET_OPTIMIZE=1`.\n"
        f"- PyTorch's collectives are {calls} as fast as on Gloo.\n"
        f"- Collectives in C are {collectives} as fast as in the fastest MPI.\n"
    )


def speedup_table() -> str:
    rows = []
    for row in ROWS:
        worst, *_ = cases = sorted(row.cases())
        slower = f"{sum(case.is_slower for case in cases)} of {len(cases)}"
        rows.append([row.label, row.median(), two_digits(worst.speedup), worst.name, slower])
    caption = "Speedups on one host with {1}, {0}".format(*machines())
    return table(caption, ["", "median", "worst", "worst case", "slower"], rows)


def draw_steps() -> None:
    """Derives the bars from the speedups, because only those compare times of one run."""
    models: dict[str, dict[str, float]] = {}
    for _, row, column, text in cells_of("steps"):
        if re.match(STEPS.pattern, f"{row}, hocket vs. Gloo"):
            models.setdefault(row, {})[column] = value(text)
    figure = new_figure(10.5, 3.8)
    panel = figure.add_subplot(ylabel="Step time, % of Gloo's (lower is better)")
    names = "Gloo", "Hand-tuned Gloo", "hocket", "hocket with HOCKET_OPTIMIZE=1"
    colors = "#555555", "#b3b3b3", "#8fc1ea", "#0b5cad"
    labels = []
    for i, (model, of) in enumerate(models.items()):
        switch = 100 / of["switch vs. Gloo"]
        percents = 100, switch * of["switch vs. tuned"], 100 / of["hocket vs. Gloo"], switch
        bars = panel.bar([i + 0.21 * (k - 1.5) for k in range(4)], percents, 0.21, color=colors)
        panel.bar_label(bars, fmt="%.0f", fontsize=7)
        name = "\n".join(model.replace(", 3M", "").split(", ", 1))
        labels.append(f"{name}\nGloo: {of['Gloo']:.0f} ms")
    panel.set_xticks(range(len(labels)), labels, fontsize=8)
    panel.margins(x=0.01)
    panel.spines[["top", "right"]].set_visible(False)
    figure.legend(bars, names, loc="outside upper center", ncols=4, frameon=False)
    figure.savefig(ROOT / "docs/pictures/steps.svg", metadata={"Date": None})


if __name__ == "__main__":
    write_block(ROOT / "README.md", "figures", figures())
    write_block(ROOT / "README.md", "headline", speedup_table())
    draw_steps()
