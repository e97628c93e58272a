# SPDX-License-Identifier: Apache-2.0
"""Runs the stages of .ci/stages, and ends with a table of what ran, what did not, and why.

By default it runs the stages marked `always`, those whose paths changed, and then others in
rotation while time is left. Logs are in build/ci. See docs/internals/testing.md.
"""

from __future__ import annotations

import argparse
import os
import random
import subprocess
import sys

from config import BUILD, Job, read_jobs
from history import FAILED_BEFORE, NEVER_RUN, Verdicts, changed_files, default_base, git
from process import lock_logs
from scheduler import SHARD_LIMIT_S, Scheduler

BUDGET_MINUTES, DOCS_BUDGET_MINUTES = 30, 20
NOT_DOCS = [".", ":!docs", ":!*.md"]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(".ci/run", description=__doc__)
    add = parser.add_argument
    add("names", nargs="*", metavar="STAGE", help="only these; with --full also shards, as asan.2")
    add("--full", action="store_true", help="run the pending shards of the full tier")
    add("--release", action="store_true", help="run each stage that has not passed on this code")
    add("--pending", action="store_true", help="list those shards or stages; exit code 1 if any")
    add("--again", action="store_true", help="with --full: also run shards that have passed")
    add("--since", metavar="REVISION", help="run each stage whose paths changed after it")
    add("--minutes", type=int, metavar="N", help="the time budget; 0 turns the rotation off")
    add("--dry-run", action="store_true", help="say what would run, and why")
    add("--list", action="store_true", help="print the names of all stages or shards")
    args = parser.parse_intermixed_args()
    if args.again and (args.pending or not args.full):
        parser.error("--again goes only with --full")
    if args.full and args.release:
        parser.error("--release chooses the tiers itself: omit --full")
    args.full |= args.pending and not args.release
    args.rotates = not (args.full or args.release or args.names)
    if not args.rotates and (args.since or args.minutes is not None):
        parser.error("--since and --minutes do not apply to --full, --release or named stages")
    if (args.minutes or 0) < 0:
        parser.error("--minutes must be 0 or more")
    if args.since is not None and not git("cat-file", "-t", args.since, check=False):
        parser.error(f"--since '{args.since}' is not in this clone: fetch it, or omit the option")
    return args


def named_jobs(jobs: list[Job], names: list[str]) -> list[Job]:
    for name in names:
        matches = [job for job in jobs if name in (job.name, job.stage)]
        if not matches:
            raise ValueError(f"there is no '{name}'; stages: {' '.join(job.name for job in jobs)}")
        if not matches[0].command:
            raise ValueError(f"only the full tier has {name}: add --full")
    return [job for job in jobs if not names or {job.name, job.stage} & set(names)]


def why_required(job: Job, args: argparse.Namespace, verdicts: Verdicts, base: str) -> str:
    """Returns an empty string if the job need not run."""
    pending = verdicts.why_pending(job, args.release)
    if args.full or args.release:
        return pending or ("--again" if args.again else "")
    if args.names:
        return "named"
    if "release" in job.flags:
        return ""
    if "always" in job.flags:
        return "always"
    if (args.since or pending == NEVER_RUN) and (changed := changed_files(base, job.paths)):
        return f"{changed[0]} changed"
    return "" if pending == NEVER_RUN else pending


def rotation(jobs: list[Job], verdicts: Verdicts, seed: str) -> list[Job]:
    """Puts first what has waited longest. On a new machine the seed decides."""
    dates = {name: verdict.date for name, verdict in verdicts.last.items()}
    shuffled = random.Random(seed).sample(jobs, len(jobs))
    return sorted(shuffled, key=lambda job: dates.get(job.name, ""))


def report(jobs: list[Job], reasons: dict[str, str], scheduler: Scheduler, summary: str) -> int:
    """Prints the table, and returns the exit code."""
    failed = [process for process in scheduler.ended.values() if process.result != "ok"]
    for failure in failed:  # CI services show only the end of a long log
        failure.print_cause()
    print(f"\n{'stage':20} seconds  result")
    for job in jobs:
        why = scheduler.not_run.get(job.name, reasons[job.name])
        if process := scheduler.ended.get(job.name):
            if scheduler.full and process.seconds > SHARD_LIMIT_S:
                why += f"; over {SHARD_LIMIT_S // 60} minutes: split it"
            print(f"{job.name:20} {process.seconds:7}  {process.result} ({why})")
        else:
            print(f"{job.name:20} {'-':>7}  not run: {why}")
    print(f"{'total':20} {scheduler.elapsed_s():7.0f}  {summary}")
    passed, skipped = len(scheduler.ended) - len(failed), len(jobs) - len(scheduler.ended)
    print(f"stages: {passed} passed, {len(failed)} failed, {skipped} skipped")
    return 130 if scheduler.is_interrupted else int(bool(failed))


def run_tier(args: argparse.Namespace) -> int:
    build, *others = read_jobs(args.full)
    jobs = named_jobs([build, *others], args.names)
    if args.list:
        print(*(job.name for job in jobs if job.command), sep="\n")
        return 0
    jobs = [job for job in jobs if job is not build]
    seed = "all" if args.full else os.environ.get("HOCKET_TEST_SAMPLE")
    seed = seed or subprocess.getoutput("scripts/seed")
    if not (args.full or seed.isdecimal()):
        raise ValueError(f"HOCKET_TEST_SAMPLE={seed}: give a number, or use --full")
    verdicts, base = Verdicts(others, args.full), args.since or default_base()
    reasons = {job.name: job.command and why_required(job, args, verdicts, base) for job in jobs}
    required = [job for job in jobs if reasons[job.name]]
    required.sort(key=lambda job: reasons[job.name] != FAILED_BEFORE)
    if args.pending:
        for job in required:
            print(f"{job.name:20} {reasons[job.name]:24} {job.command}")
        print(f"{len(required)} of {len(jobs)} {'shards' if args.full else 'stages'} are pending")
        return int(bool(required))

    rotating = [job for job in jobs if job.command and "release" not in job.flags]
    unchanged = [job for job in rotating if job not in required]
    optional = rotation(unchanged, verdicts, seed) if args.rotates else []
    for job in jobs:
        default = "rotation" if job in rotating else "only with --release"
        default = default if args.rotates else "passed since the last change"
        reasons[job.name] = reasons[job.name] or (default if job.command else "only with --full")
    if BUILD in args.names or any("no-build" not in job.flags for job in required + optional):
        jobs, required, reasons[BUILD] = [build, *jobs], [build, *required], "prerequisite"
    minutes = args.minutes
    if minutes is None:
        minutes = BUDGET_MINUTES if changed_files(base, NOT_DOCS) else DOCS_BUDGET_MINUTES
    summary = f"HOCKET_TEST_SAMPLE={seed}"
    if args.rotates:
        summary += f", budget {60 * minutes} s, changes since {args.since or base[:8]}"
    print(f"=== {summary}")
    if args.dry_run:
        for job in required + optional:
            print(f"{job.name:20} {reasons[job.name]}{', if time is left' * (job in optional)}")
        return 0

    os.environ["HOCKET_TEST_SAMPLE"] = seed
    scheduler = Scheduler(verdicts, args.full, 60 * minutes)
    scheduler.run(required, optional)
    if args.release:
        verdicts.save_for_release()
    return report(jobs, reasons, scheduler, summary)


def main() -> int:
    args = parse_arguments()
    if not (args.list or args.pending or args.dry_run):
        lock_logs()
    code = run_tier(args)
    whole = [job.name for job in read_jobs(False) if "full-release" in job.flags]
    whole = [name for name in whole if args.release and name in (args.names or whole)]
    if not whole or code > 1:
        return code
    args.full, args.release, args.names = True, False, whole
    return max(code, run_tier(args))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (ValueError, OSError) as error:
        print(f".ci/run: {error}", file=sys.stderr)
        sys.exit(2)
