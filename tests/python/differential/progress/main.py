# SPDX-License-Identifier: Apache-2.0
"""Checks that whatever ends on Gloo ends in its place: drawn programs, or late ranks.

It covers the native and the Python backend, on one host, TCP, uneven hosts, sites and worker
threads. In a drawn program, ranks wait for each other between their calls, and share tensors.
Values are compared unless the program has a race. It never races with a pending collective, since
hocket orders such calls.

A late rank enters a collective after the others. Each rank that returns without it on Gloo must do
so on hocket. The cases cover each collective and size class, on 2 to 8 ranks. A failure prints the
case, and the command that replays it.
"""

from __future__ import annotations

import argparse
import fnmatch
import itertools
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from differential.progress import generator, late_rank
from differential.progress.campaign import BACKENDS, LAYOUTS, TIMEOUT_S, Campaign, Case


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--programs", type=int, default=500, help="each on one layout; default: %(default)s")
    add("--seed", type=int, default=0, help="of the first program; default: %(default)s")
    add("--late", nargs="+", metavar="GLOB", help="late ranks instead, such as 'gather*/ranks=3/*'")
    add("--layouts", nargs="+", choices=LAYOUTS, default=list(LAYOUTS))
    add("--backends", nargs="+", choices=BACKENDS, default=BACKENDS)
    add("--timeout", type=float, default=TIMEOUT_S, help="seconds that count as a hang")
    add("--max-failures", type=int, default=3, help="default: %(default)s")
    args = parser.parse_args()

    cases: list[tuple[Case, list[str]]] = []
    if args.late:
        for case in itertools.chain(*map(late_rank.cases, range(2, 9))):
            if any(fnmatch.fnmatch(case.name, glob) for glob in args.late):
                cases.append((case, args.layouts))
    else:
        for seed in range(args.seed, args.seed + args.programs):
            cases.append((generator.draw(seed), [args.layouts[seed % len(args.layouts)]]))
    if not cases:
        parser.error("no case is selected")

    start, campaign = time.monotonic(), Campaign(args.backends, args.timeout)
    failures = itertools.chain.from_iterable(
        campaign.failures(ranks, [pair for pair in cases if pair[0].ranks == ranks])
        for ranks in range(2, 9)
    )
    for failure in itertools.islice(failures, args.max_failures):
        print(failure, flush=True)
    counts = campaign.counts
    summary = ", ".join(f"{count} {name}" for name, count in counts.items())
    print(f"{len(cases)} cases: {summary}; {time.monotonic() - start:.0f} s")
    return 1 if counts["failed"] or counts["fail on Gloo"] > len(cases) // 20 else 0


if __name__ == "__main__":
    sys.exit(main())
