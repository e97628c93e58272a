# SPDX-License-Identifier: Apache-2.0
"""Interleaved rounds, statistics, Markdown tables and plots for the benchmark drivers."""

from __future__ import annotations

import fcntl
import json
import math
import os
import re
import shlex
import shutil
import statistics
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

ROOT = Path(__file__).resolve().parent.parent
NOISE = 1.05  # code and memory layout alone change a time by this factor
Key = TypeVar("Key")
Result = TypeVar("Result")

# Artificial data would compress far better than real data. Benchmarks of the latter undo this.
# Tests load this module too, also with runpy, which changes sys.argv[0].
if ROOT / "bench" in Path(getattr(sys.modules["__main__"], "__file__", "")).resolve().parents:
    os.environ["HOCKET_LOSSLESS"] = "off"


def output(command: Iterable[object], **env: str) -> str:
    """Returns what the command prints, or exits with its messages if it fails."""
    words = [str(word) for word in command]
    done = subprocess.run(words, env=os.environ | env, capture_output=True, text=True)
    if done.returncode:
        messages = done.stdout[-400:] + done.stderr[-1200:]
        sys.exit(f"{shlex.join(words)}: exit code {done.returncode}\n{messages}")
    return done.stdout


def link(source: Path, build: Path, *cflags: str, checkout: Path = ROOT) -> Path:
    """Compiles a program against the shared library of a build. Returns its path."""
    program = build / "bin" / source.stem
    library = [f"-L{build}", "-lhocket", f"-Wl,-rpath,{build}"]
    output(["cc", *cflags, f"-I{checkout}/include", source, "-o", program, *library])
    return program


def pinned(package: str) -> list[str]:
    """Returns it with its lines of scripts/constraints.txt, unless it has a version."""
    lines = (ROOT / "scripts/constraints.txt").read_text().splitlines()
    name = re.sub(r"\[.*\]", "", package)
    return [package, *(line for line in lines if line.startswith(f"{name}=="))]


def conda_tool() -> str | None:
    return next(filter(shutil.which, ("micromamba", "mamba", "conda")), None)


def site_packages(folder: Path) -> Path:
    return next(folder.glob("lib/python*/site-packages"))


def virtualenv(
    folder: Path, *packages: str, conda: bool = False, shared: Sequence[object] = ()
) -> Path:
    """Creates an environment, and adds the packages that it lacks from PyPI or conda-forge.

    Options for pip may stand among them. A new environment also imports from the folders in
    `shared`, one of which must have pip. Exits on a failure, or if NO_INSTALL forbids the work.
    """
    options = [word for word in packages if word.startswith("-")]
    wanted = {
        re.split("[<=>]", word)[0]: [word] if conda else pinned(word)
        for word in packages
        if word not in options
    }
    record, python = folder / "installed.json", folder / "bin/python"
    folder.parent.mkdir(parents=True, exist_ok=True)
    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        exists = record.exists() and (conda or python.exists())
        installed = json.loads(record.read_text()) if exists else {}
        if exists and installed == installed | wanted:
            return folder
        if os.environ.get("NO_INSTALL"):
            sys.exit(f"hocket: {folder} needs {' '.join(wanted)}: run once without NO_INSTALL")
        print(f"hocket: installing {' '.join(wanted)} in {folder}", file=sys.stderr)
        if conda:
            if not (tool := conda_tool()):
                sys.exit(f"hocket: installing {' '.join(packages)} needs micromamba or conda")
            shutil.rmtree(folder, ignore_errors=True)
            installed, channel = {}, ["--override-channels", "-c", "conda-forge"]
            output([tool, "create", "-q", "-y", "-p", folder, *channel, *packages])
        else:
            if not exists:
                flags = ["--clear"] * (folder / "pyvenv.cfg").exists()
                flags += ["--without-pip"] * bool(shared)
                output([sys.executable, "-m", "venv", *flags, folder])
                (site_packages(folder) / "shared.pth").write_text("\n".join(map(str, shared)))
            pip = [python, "-m", "pip", "install", "-q", "--disable-pip-version-check", *options]
            output([*pip, *(line for lines in wanted.values() for line in lines)])
        record.write_text(json.dumps(installed | wanted))
    return folder


def torch_python(build: Path, venv: str = "venv") -> list[str]:
    """Returns the command of a Python that has torch, and hocket from this checkout and build."""
    if not any(Path(build).glob("venv/lib/*/site-packages/torch")):
        output([ROOT / "scripts/python", build])
    script = f'. "$source/scripts/python_env.sh" && exec "$build/{venv}/bin/python" "$@"'
    return ["env", f"source={ROOT}", f"build={Path(build).resolve()}", "sh", "-c", script, "python"]


def cpu() -> str:
    info = dict(re.findall(r"(.+?)\t+: (.*)", Path("/proc/cpuinfo").read_text()))
    name = info.get("model name", os.uname().machine)
    if "cpu family" in info:
        name += f" (family {info['cpu family']}, model {info['model']})"
    kind = "virtual CPUs" if "hypervisor" in info.get("flags", "") else "CPUs"
    return f"{name}, {len(os.sched_getaffinity(0))} {kind}"


def interleave(
    keys: Iterable[Key], rounds: int, run: Callable[[Key], Result]
) -> dict[Key, list[Result]]:
    """Runs each variant once per round, in rotating order, so that noise affects all alike."""
    order = list(keys)
    results: dict[Key, list[Result]] = {key: [] for key in order}
    for _ in range(rounds):
        for key in order:
            results[key].append(run(key))
        order.append(order.pop(0))
    return results


class Speedup(NamedTuple):
    """A ratio of median times, and the confidence interval of the ratios within rounds."""

    ratio: float
    low: float
    high: float
    beyond_noise: bool

    def __str__(self) -> str:
        text = ("" if self.beyond_noise else "~") + number(self.ratio)
        return f"**{text}**" if self.ratio < 1 and self.beyond_noise else text


def speedup(baseline: Sequence[float], ours: Sequence[float]) -> Speedup:
    """Compares times round by round.

    The interval is the sign test's at 95 %. Up to 8 rounds, that is the range of all rounds.
    """
    ratios = sorted(baseline[i] / time for i, time in enumerate(ours))
    n, outliers = len(ratios), 0
    while sum(math.comb(n, k) for k in range(outliers + 2)) / 2**n <= 0.025:
        outliers += 1
    low, high = ratios[outliers], ratios[-1 - outliers]
    ratio = statistics.median(baseline) / statistics.median(ours)
    differs = (low > 1 and ratio > NOISE) or (high < 1 and ratio < 1 / NOISE)
    return Speedup(ratio, low, high, n >= 3 and differs)


def tally(cases: Sequence[Speedup]) -> str:
    faster = [case.ratio > 1 for case in cases if case.beyond_noise]
    mean = statistics.geometric_mean(case.ratio for case in cases)
    return (
        f"hocket is faster in {faster.count(True)} of {len(cases)} cases, slower in "
        f"{faster.count(False)} and within noise in {len(cases) - len(faster)}.\n"
        f"The geometric mean speedup is {mean:.2f}, and the worst {min(cases).ratio:.2f}.\n"
    )


def number(value: float) -> str:
    return f"{value:.{0 if value >= 100 else 1 if value >= 10 else 2 if value >= 0.1 else 3}f}"


def size_text(size: int) -> str:
    for unit, shift in ("GiB", 30), ("MiB", 20), ("KiB", 10):
        if size % (1 << shift) == 0:
            return f"{size >> shift} {unit}"
    return f"{size} B"


def table(caption: str, header: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Formats a Markdown table, aligned so that it is also readable in a terminal."""
    cells = [[number(c) if isinstance(c, float) else str(c) for c in r] for r in [header, *rows]]
    widths = [max(3, *(len(row[i]) for row in cells)) for i in range(len(header))]
    lines = [
        "|".join(f" {c:{'>' if i else '<'}{widths[i]}} " for i, c in enumerate(r)) for r in cells
    ]
    lines.insert(1, "|".join("-" * (w + 1) + (":" if i else "-") for i, w in enumerate(widths)))
    return textwrap.fill(f"{caption}:", 100) + "\n\n" + "".join(f"|{line}|\n" for line in lines)


def new_figure(width_inches: float, height_inches: float) -> Any:
    """Returns a figure whose SVG is the same in each run."""
    import matplotlib.figure

    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "hocket"})
    return matplotlib.figure.Figure((width_inches, height_inches), layout="constrained")


def plot(path: Path, panels: dict[str, dict[str, dict[float, float]]], **axis: str) -> None:
    """Draws {title: {label: {x: y}}} as SVG. `axis` holds matplotlib's properties of an axis."""
    columns = min(len(panels), 3)
    rows = math.ceil(len(panels) / columns)
    try:
        figure = new_figure(4 + 2.5 * columns, 1.5 + 2.5 * rows)
    except ImportError:
        print("bench: no plot: matplotlib is missing", file=sys.stderr)
        return
    for index, (title, curves) in enumerate(panels.items(), 1):
        panel = figure.add_subplot(rows, columns, index, title=title, xscale="log", **axis)
        for label, points in curves.items():
            panel.plot(list(points), list(points.values()), label=label)
        panel.minorticks_off()
        panel.grid(alpha=0.3)
    figure.axes[0].legend(fontsize=8)
    figure.savefig(path, metadata={"Date": None})
