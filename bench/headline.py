# SPDX-License-Identifier: Apache-2.0
"""Writes the README's figures and table. They quote the manual, so the two always agree."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from statistics import median
from typing import NamedTuple

from common import ROOT, table
from pages import BENCHMARKS, cells_of, write_block

VERDICTS = "faster", "undecided", "slower"
# The README's columns, and their names in the manual's tables.
SETTINGS = {
    "hocket": ("hocket", "hocket vs. Gloo"),
    "with `HOCKET_OPTIMIZE=1`": ("OPTIMIZE=1", "optimized vs. Gloo"),
    "and fp8 (lossy)": ("OPTIMIZE=1 GRADIENT_WIRE=fp8",),
}
ONE_HOST = "one host"
PLACES = ONE_HOST, "10 Gbit/s", "1 Gbit/s", "1 Gbit/s, 40 ms"
STEP_SECTIONS = "steps", "host-steps", "host-steps-fsdp"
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
}


class Case(NamedTuple):
    speedup: float
    name: str
    verdict: str  # one of VERDICTS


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
                    verdict = VERDICTS[("~" in text) + 2 * ("*" in text)]
                    yield Case(value(text), plain(name) + " over TCP" * ("tcp" in section), verdict)

    def median(self) -> str:
        return two_digits(median(case.speedup for case in self.cases()))


P2P = "ping_pong|shift"
README_ROWS = [
    Row("PyTorch's collectives, vs. Gloo", "pytorch"),
    Row("JAX calls and steps, vs. Gloo", "jax"),
    Row("C collectives in shared memory, vs. MPI", "collectives patterns", f"(?!{P2P})"),
]
OTHER_ROWS = [
    Row("Collectives over TCP, vs. MPI", "patterns-tcp", f"(?!{P2P})"),
    Row("Send and receive in C, vs. MPI", "patterns patterns-tcp", P2P),
    Row("More ranks than CPUs, vs. MPI", "patterns-oversubscribed"),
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


def step_speedups() -> dict[str, dict[str, list[float]]]:
    """Returns those of all models, by wrapper and place, and then by setting."""
    jobs = [f"{wrapper}, {place}" for wrapper in ("DDP", "FSDP2") for place in PLACES]
    found: dict[str, dict[str, list[float]]] = {job: {s: [] for s in SETTINGS} for job in jobs}
    for section in STEP_SECTIONS:
        place = ONE_HOST
        for _, row, column, text in cells_of(section):
            place = text if column == "link" else place
            job = f"{'FSDP2' if 'FSDP2' in row else 'DDP'}, {place}"
            is_speedup = place != ONE_HOST or " vs. " in column
            for setting, names in SETTINGS.items():
                if is_speedup and column in names:
                    found[job][setting].append(value(text))
    return {job: of for job, of in found.items() if any(of.values())}


def range_text(speedups: list[float]) -> str:
    ends = [f"{end(speedups):.1f}" for end in (min, max) if speedups]
    return "-".join(dict.fromkeys(ends))


def site_row() -> list[str]:
    """Covers the f32 all_reduce of each layout with two sites."""
    rows: list[dict[str, str]] = []
    for _, hosts, column, text in cells_of("sites"):
        if column == "call":
            rows.append({"layout": hosts.partition(",")[0]})
        rows[-1][column] = text.split()[0]
    rows = [row for row in rows if row["call"] == "all_reduce" and len(set(row["layout"])) == 2]
    exact, lossy = (
        range_text([value(row["Gloo"]) / value(row[variant]) for row in rows])
        for variant in ("named", "fp8")
    )
    return ["all_reduce, two sites", exact, "", lossy]


def figures() -> str:
    rows = [[job, *map(range_text, of.values())] for job, of in step_speedups().items()]
    caption = "Speedup over Gloo on emulated links, from the worst case to the best"
    *_, (_, _, _, with_cores) = cells_of("cores-step")
    note = (
        "DDP and FSDP2 are [training steps](docs/benchmarks.md#training-steps) of two models, on "
        "two ranks with one core each. Batches above 128 or 256 tokens per rank gain less. "
        "With eight emulated cores per rank, DDP with `HOCKET_OPTIMIZE` "
        f"[gains {value(with_cores):.1f}](docs/benchmarks.md#worker-threads). On one host, "
        "hand-tuned Gloo gets most of that variable's gain. The last row has named "
        "[sites](docs/benchmarks.md#sites) with 100 Mbit/s uplinks. Gains depend on the CPU, and "
        "some are within noise. fp8 is "
        "[`HOCKET_GRADIENT_WIRE=fp8`](docs/guides/slow-networks.md)."
    )
    text = textwrap.fill(note, 100, break_on_hyphens=False)
    return f"{table(caption, ['', *SETTINGS], [*rows, site_row()])}\n{text}\n"


def speedup_table(summarized: list[Row]) -> str:
    rows = []
    for row in summarized:
        worst, *_ = cases = sorted(row.cases())
        counts = ", ".join(str(sum(case.verdict == v for case in cases)) for v in VERDICTS)
        speedup = "~" * (worst.verdict == "undecided") + two_digits(worst.speedup)
        rows.append([row.label, row.median(), f"{speedup}: {worst.name}", counts])
    return table("Speedups on one host", ["", "median", "worst", ", ".join(VERDICTS)], rows)


def worst_against_mpi() -> str:
    worst = min(case for row in OTHER_ROWS for case in row.cases() if case.verdict == "slower")
    return f"The largest other clear loss to MPI is {two_digits(worst.speedup)}: {worst.name}.\n"


if __name__ == "__main__":
    write_block(ROOT / "README.md", "figures", figures())
    write_block(
        ROOT / "README.md", "headline", f"{speedup_table(README_ROWS)}\n{worst_against_mpi()}"
    )
    write_block(BENCHMARKS, "summary", speedup_table(OTHER_ROWS))
