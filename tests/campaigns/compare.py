# SPDX-License-Identifier: Apache-2.0
"""The same faults under several libraries, with their usual settings: which ranks hear of a fault,
when, and whether they are told the cause.
"""

import re, statistics, sys, time

import round_job, rounds, testbed

# What happens: the kind of round, its number, and what is fixed in it.
FAULTS = {
    "a rank is killed": (rounds.Killed, 0, {}),
    "the same, and its forked child lives on": (rounds.Killed, 0, {"has_child": True}),
    "the same, while another rank computes": (rounds.Killed, 0, {"one_computes": True}),
    "a rank is stopped": (rounds.Stopped, 0, {}),
    **{f"a host is cut off: {how}": (rounds.Cut, k, {}) for k, how in enumerate(testbed.CUTS)},
}
JOB = {"ranks": 4, "act": "all_reduce", "count": 1000, "communicators": 1, "compute_seconds": 60}
CHANCE = {"has_child": False, "one_computes": False}
ROUNDS = 3
PATIENCE = 20.0


def is_named(r, j, text):
    """Does the text name the culprit, by its rank, process or host?"""
    ranks = [r.victim] if not isinstance(r, rounds.Cut) else filter(r.is_off, range(JOB["ranks"]))
    names = [rf"rank {k}\b|\b{j.pids[k]}\b" for k in ranks]
    if isinstance(r, rounds.Cut):
        names.append(rf"host{r.host(r.victim) + 1}\b")
    return bool(re.search("|".join(names), text, re.I))


def hear(r):
    """[(seconds, named) or None] of each rank that waits. A rank hears, too, if it is ended."""
    with round_job.Job(r) as j:
        everyone = set(range(JOB["ranks"]))
        if not j.wait_for("up", everyone, 60):
            sys.exit(f"faults: the job did not start:\n{j.log()[-3000:]}")
        waiting = everyone - r.silent() - {r.task["computes"]}
        time.sleep(r.delay)
        begin = time.monotonic()
        r.strike(j)
        heard = lambda: {**j.said("ended", waiting), **j.said("told", waiting)}
        j.listen(PATIENCE, lambda: len(heard()) == len(waiting))
        # A launcher that ends the ranks says why in their place, a little later.
        by_launcher = [line for line in heard().values() if line.word == "ended"]
        if by_launcher:
            j.listen(3, lambda: is_named(r, j, j.log()))
        found = [
            (line.at - begin, is_named(r, j, j.log() if line in by_launcher else line.text))
            for line in heard().values()
        ]
        r.undo(j)
        return found + [None] * (len(waiting) - len(found))


def cell(library, fault):
    kind, number, fixed = FAULTS[fault]
    found = []
    for k in range(ROUNDS):
        r = kind(number + k * len(testbed.CUTS), "", library, **{**JOB, **CHANCE, **fixed})
        found += hear(r)
        if None in found:  # one long wait is enough
            break
    times = [one[0] for one in found if one]
    if not times:
        return f"no rank in {PATIENCE:.0f} s"
    named = sum(one[1] for one in found if one)
    part = "" if len(times) == len(found) else f"{len(times)} of {len(found)} ranks: "
    cause = (
        "named"
        if named == len(times)
        else f"{named} of {len(times)} named"
        if named
        else "not named"
    )
    return f"{part}{statistics.median(times):.2f} s, at most {max(times):.2f}; {cause}"


def table(libraries):
    """A row for each fault, in Markdown."""
    rows = [["", *libraries], ["---"] * (1 + len(libraries))]
    for fault in FAULTS:
        row = [fault]
        for name, library in libraries.items():
            row.append(cell(library, fault))
            print(f"faults: {fault}: {name}: {row[-1]}", file=sys.stderr)
        rows.append(row)
    return "\n".join("| " + " | ".join(row) + " |" for row in rows)
