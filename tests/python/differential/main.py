# SPDX-License-Identifier: Apache-2.0
"""Runs random torch.distributed programs on Gloo and on hocket, and compares the results."""

from __future__ import annotations

import argparse
import fnmatch
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from differential import siblings
from differential.campaign import Campaign, Difference
from differential.cluster import Backend
from differential.operations import OPERATIONS
from differential.program import Program


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=int, default=2000, help="at least; default: %(default)s")
    parser.add_argument("--seed", type=int, default=0, help="default: %(default)s")
    parser.add_argument(
        "--only", nargs="+", default=["*"], metavar="GLOB", help="operations, such as 'all_*'"
    )
    parser.add_argument("--by-name", action="store_true", help='use hocket under the name "hocket"')
    parser.add_argument("--settings", default="", help="such as 'transport=tcp eager=1024'")
    parser.add_argument("--no-shrink", action="store_true", help="report a difference as found")
    parser.add_argument("--replay", type=Program.from_json, metavar="JSON", help="run one program")
    parser.add_argument(
        "--backend", choices=["hocket", "gloo"], default="hocket", help="gloo tests these tests"
    )
    args = parser.parse_args()
    if args.programs < 1:
        parser.error("--programs must be at least 1")
    if args.by_name and args.backend == "gloo":
        parser.error("--by-name needs --backend hocket")
    operations = [n for n in OPERATIONS if any(fnmatch.fnmatch(n, glob) for glob in args.only)]
    if not operations:
        parser.error(f"--only matches none of: {' '.join(OPERATIONS)}")

    start = time.monotonic()
    candidate = Backend(
        args.backend, reference=args.backend == "gloo", by_name=args.by_name, settings=args.settings
    )
    with Campaign(candidate, operations) as campaign:
        implementation = "C++" if campaign.candidate_is_native() else "Python"
        print(f"Gloo against {args.backend} ({implementation}), seed {args.seed}", flush=True)
        try:
            if args.replay:
                campaign.compare(args.replay)
            else:
                campaign.run(args.programs, args.seed)
        except Difference as difference:
            print(f"FAILED after {len(campaign.tally.programs)} programs: {difference}", flush=True)
            if not args.no_shrink:
                print(f"\nShrunk: {campaign.shrink(difference)}")
            return 1
    print(f"{campaign.tally.report()}; {time.monotonic() - start:.0f} s")
    if args.replay:
        return 0 if campaign.tally.programs else 1
    gaps = campaign.tally.gaps(args.programs)
    seeds = range(args.seed << 20, (args.seed << 20) + args.programs // 20 + 1)
    for seed in seeds:
        gaps += siblings.compare(siblings.draw(seed), args.backend, args.by_name)
    print(f"{len(seeds)} programs compared the bits of sibling groups")
    for gap in gaps:
        print(f"FAILED: {gap}")
    return 1 if gaps else 0


if __name__ == "__main__":
    sys.exit(main())
