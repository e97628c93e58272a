# SPDX-License-Identifier: Apache-2.0
"""Runs patterns.c on each library in interleaved rounds, and tabulates the results."""

from __future__ import annotations

import json
import os
import sys
from argparse import Namespace
from collections.abc import Collection, Iterable
from pathlib import Path
from statistics import median
from textwrap import fill

from common import Speedup, cpu, number, output, size_text, speedup, table, tally
from latency_match import Case, Sample, collect
from programs import launch_commands

PATTERNS = """all_reduce changing_sizes bf16 straggler one_request eight_requests broadcast
all_to_all_v barrier ping_pong ping_pong_eager shift shift_eager""".split()
SIZES = [64, 4 << 10, 64 << 10, 1 << 20]
MAX_RANKS = 256
EAGER_LIMIT, EAGER_BYTES = "HOCKET_EAGER_LIMIT", 65536
SLOW_US, OUTCLASSED_FACTOR = 1000, 10
SOCKET = "plain socket"
BASELINES = {  # the plain-socket version of each send/receive pattern
    name + mode: f"{name}_socket" for name in ("ping_pong", "shift") for mode in ("", "_eager")
}
# No strict aliasing: the buffers hold f32 or bf16. The rest vectorizes MPI's bf16 operation.
CFLAGS = ["-O3", "-march=native", "-fno-strict-aliasing"]

Run = dict[Case, Sample]  # one round
Samples = dict[str, list[float]]  # microseconds by library and round
Results = dict[str, dict[int, Samples]]  # by pattern and bytes


def sizes_of(pattern: str) -> list[int]:
    return SIZES[:1] if pattern == "barrier" else SIZES


def cases_of(patterns: Iterable[str]) -> list[Case]:
    return [(name, size) for name in patterns for size in sizes_of(name)]


def launch(command: list[str], cases: list[Case]) -> Run:
    """Exits if the program finds a wrong result."""
    words = [word for case in cases for word in case]
    text = output(["timeout", 600, *command, *words]) if cases else ""
    rows = (line.split()[1:] for line in text.splitlines() if line.startswith("result "))
    return {(name, int(size)): Sample(*map(float, rest)) for name, size, *rest in rows}


def launch_hocket(command: list[str], cases: list[Case]) -> Run:
    """Launches once per send protocol, which hocket selects per job and MPI per call."""
    eager = [case for case in cases if case[0].endswith("_eager")]
    others = [case for case in cases if case not in eager]
    times = launch(["env", "-u", EAGER_LIMIT, *command], others)
    return times | launch(["env", f"{EAGER_LIMIT}={EAGER_BYTES}", *command], eager)


def launch_sockets(command: list[str], cases: list[Case]) -> Run:
    """Returns the plain-socket baseline of each case that has one."""
    baselines = {case: (BASELINES[case[0]], case[1]) for case in cases if case[0] in BASELINES}
    times = launch(command, list(dict.fromkeys(baselines.values())))
    return {case: times[baseline] for case, baseline in baselines.items()}


def outclassed(times: Run, all_mpis: Collection[Run]) -> Run:
    """Returns the cases of one MPI that are slow to measure and cannot be the fastest."""
    return {
        case: sample
        for case, sample in times.items()
        if sample.us > max(SLOW_US, OUTCLASSED_FACTOR * min(other[case].us for other in all_mpis))
    }


def measure(args: Namespace) -> tuple[Results, str]:
    """Returns the times, and a sentence on the core-to-core latency."""
    commands = launch_commands(Path(__file__).with_name("patterns.c"), CFLAGS, [], args)
    # Oversubscribed, scheduling outweighs the latency.
    probes = args.rounds > 1 and args.n <= len(os.sched_getaffinity(0))
    commands = {name: [*words, *["--latency"] * probes] for name, words in commands.items()}
    cases = dict.fromkeys(commands, cases_of(args.pattern))
    if args.tcp and args.n == 2:
        cases[SOCKET] = [case for case in cases["hocket"] if case[0] in BASELINES]
    first_runs: dict[str, Run] = {}  # of the MPIs

    def run(name: str, wanted: list[Case]) -> Run:
        if name == SOCKET:  # under hocket's launcher, which binds the ranks
            return launch_sockets(commands["hocket"], wanted)
        if name in ("hocket", args.base, *args.settings):
            return launch_hocket(commands[name], wanted)
        kept = outclassed(first_runs.get(name, {}), first_runs.values())
        times = kept | launch(commands[name], [case for case in wanted if case not in kept])
        first_runs.setdefault(name, times)
        return times

    print("bench: call patterns", file=sys.stderr)
    times, latency_us = collect(cases, run, args.rounds, args.latency)
    results = {name: {size: times[name, size] for size in sizes_of(name)} for name in args.pattern}
    note = f"A cache line's round trip between the two CPUs took {1000 * latency_us:.0f} ns.\n"
    return results, note if probes else ""


def versus_best(samples: Samples) -> Speedup:
    others = [us for name, us in samples.items() if name not in ("hocket", SOCKET)]
    return speedup(min(others, key=lambda us: median(us)), samples["hocket"])


def setting(args: Namespace) -> str:
    transport = "TCP over loopback" if args.tcp else "shared memory"
    return f"{args.n} ranks, {transport}, median of {args.rounds} rounds"


def times_table(results: Results, libraries: list[str], compare: bool, args: Namespace) -> str:
    rows = []
    for pattern, by_size in results.items():
        for size, samples in by_size.items():
            label = f"{pattern}, {size_text(size)}" if len(by_size) > 1 else pattern
            rows.append([label, *(median(samples[name]) for name in libraries)])
            if compare:
                best = versus_best(samples)
                rows[-1] += [best, f"{best.low:.2f}-{best.high:.2f}"]
    header = ["", *libraries, *(["speedup", "interval"] if compare else [])]
    return table(f"Call patterns, mean us per step, {setting(args)}", header, rows)


def speedup_table(results: Results, libraries: list[str], args: Namespace) -> str:
    best = {name: list(map(versus_best, by_size.values())) for name, by_size in results.items()}
    cases = [case for row in best.values() for case in row]
    rows = ([name, *row, *[""] * (len(SIZES) - len(row))] for name, row in best.items())
    caption = f"Speedup over {args.base or 'the fastest MPI'}, {setting(args)}"
    text = table(caption, ["", *map(size_text, SIZES)], rows)
    peers = "" if args.base else fill(f"MPIs: {', '.join(libraries[1:])}.", 100) + "\n"
    return f"{text}\n{tally(cases)}{peers}"


def socket_table(results: Results) -> str:
    rows: dict[str, list[object]] = {}
    for pattern, by_size in results.items():
        if SOCKET not in by_size[SIZES[0]]:
            continue
        times = [(median(us["hocket"]), median(us[SOCKET])) for us in by_size.values()]
        rows[f"{pattern.removesuffix('_eager')}, {SOCKET}"] = [plain for _, plain in times]
        rows[pattern] = [f"{number(ours)} ({ours / plain:.2f})" for ours, plain in times]
    caption = "Mean us per step (hocket's time divided by the plain socket's)"
    header = ["", *map(size_text, SIZES)]
    return table(caption, header, ([name, *row] for name, row in rows.items())) if rows else ""


def run_patterns(args: Namespace) -> None:
    """Prints the tables, and writes patterns.txt and patterns.json."""
    results, latency_note = measure(args)
    libraries = [name for name in results[args.pattern[0]][SIZES[0]] if name != SOCKET]
    compare = len(libraries) > 1 and not args.settings
    tables = [
        "" if args.brief and compare else times_table(results, libraries, compare, args),
        speedup_table(results, libraries, args) if compare else "",
        socket_table(results),
        latency_note,
    ]
    report = "\n".join(filter(None, tables))
    print(report)
    (args.out / "patterns.txt").write_text(report)
    setup = {"cpu": cpu(), "ranks": args.n, "tcp": args.tcp}
    (args.out / "patterns.json").write_text(json.dumps(setup | {"mean_us": results}))
