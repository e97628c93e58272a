# SPDX-License-Identifier: Apache-2.0
"""Draws the faults of tests/campaigns/why. The right answers follow from the injected fault alone.

The right answer is the fault's cause, with the victim as the only culprit. Where the records of a
job cannot show that much, these rules apply:

1. If the call has only two participants, a disagreement may name both. So may a missing call
   in a job of two ranks, since it looks like an extra one.
2. A wait cycle may name every rank that is part of it.
3. A rank that omits a call and goes on to another one has also made a different call, if the two
   calls meet on one communicator. Otherwise it may be in a wait cycle with the ranks that it left
   waiting.
4. A cut separates two hosts, and all ranks beyond it are victims. With the records of both hosts,
   either side is beyond it.
5. An answer before the last one may also name no rank, or call the victim late.
6. No hook sees a sys.exit. So it has no line, and is a missing call until the exit code is known.
7. SIGKILL looks like the start of a termination if the launcher ends the others at once. The answer
   may then blame nobody, but must say that the victim ended first.

An answer that needs rule 1, 6 or 7 counts as only partly right.

In a PyTorch job, the answer must also give the line of the script at which the victim is late,
raises or differs. For an omitted call, that is where another rank makes its counterpart, or where
the victim has gone on. A rank that is killed, stopped or cut off has no faulty line.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random

import why_script as script
from why_script import Line, Loop

VARIANTS = {
    "died": ["sigkill", "segfault", "exception", "exit", "killed_running"],
    "stopped": ["sigstop", "stopped_running"],
    "unreachable": ["both directions", "both directions", "to it", "from it"],
    "late": ["sleep", "sleep", "spin", "before_init", "in_teardown", "behind_queue"],
    "different_call": ["operation", "count", "dtype", "reduction", "root", "tag"],
    "missing_call": [
        "skip_collective",
        "skip_collective",
        "skip_send",
        "leave",
        "leave_to_barrier",
    ],
    "wait_cycle": ["order", "order", "order", "recv", "recv", "send"],
    "none": ["steady", "slow_rank", "all_compute", "recovered", "long_queue"],
}
# The calls at which a variant is possible, if not at all of them.
TARGETS = {
    "operation": script.COLLECTIVES,
    "count": tuple(set(script.CALLS) - {"barrier", "ddp"}),
    "dtype": tuple(set(script.CALLS) - {"barrier", "ddp"}),
    "reduction": script.REDUCING,
    "root": script.ROOTED,
    "tag": script.POINT_TO_POINT,
    "skip_collective": (*script.COLLECTIVES, "ddp"),
    "skip_send": ("send",),
    "order": script.SYNCHRONIZING,
    "recv": ("send",),
    "send": ("recv",),
}
# More pending calls than a flight record holds.
QUEUE = [Line("all_reduce", size=1, mode=script.NONBLOCKING)] * 1100 + [Line("wait")]
# How long a launcher lets the other ranks run after the first has failed.
GRACE_S = {"mp.spawn": 0.0, "torchrun": 0.1, "hocket run": 1.0}
# foreign: the default group is the real Gloo's, as if it were NCCL's. stores: the other groups
# come from stores, too.
LAYOUTS = ["derived", "derived", "foreign", "stores"]
LISTENERS = ["", "", "", "recv", "broadcast", "barrier"]
BY_DRIVER = ("killed_running", "stopped_running", *VARIANTS["unreachable"])


@dataclass
class Fault:
    name: str
    cause: str
    variant: str
    program: str  # c, torch or ddp
    hosts: list[int]  # by rank
    # live: the job still runs. SIG...: all ranks got that signal. failure: a rank ended,
    # by an error or a timeout, and `grace_s` later the launcher ended the others.
    ending: str
    launcher: str  # whose timing the driver imitates
    backend: str
    watch: str = ""  # on: the real Gloo under HOCKET_WATCH. off: hocket in its place
    groups: str = "derived"  # see LAYOUTS
    listener: str = ""  # the call in which a thread of each rank but 0 waits for commands
    victim: int = 0
    asked_on: int = 0
    local_only: bool = False  # `why` does not get the other host's folder
    scripts: list[list[Line]] = field(default_factory=list)
    line: int = 0  # the fault has begun when the victim reaches this line
    detail: str = ""
    call: Line = Line("")  # the victim's, before the fault
    victims: set[int] = field(default_factory=set)  # at least one must be named
    accepted: dict[str, set[int]] = field(default_factory=dict)  # cause: possible culprits

    @property
    def grace_s(self) -> float:
        return GRACE_S[self.launcher]

    @property
    def two_hosts(self) -> bool:
        return any(self.hosts)

    @property
    def wait_s(self) -> float:
        """How long the job hangs. Peers notice silence after 3 s (docs/reference/failures.md)."""
        if self.variant == "in_teardown":  # it first spends up to 1 s on the subgroups
            return 2.5
        return 3.5 if self.cause in ("stopped", "unreachable") else 1.5

    def __str__(self) -> str:
        where = f"hosts {self.hosts}, asked on {self.asked_on}" if self.two_hosts else "one host"
        return (
            f"{self.cause} ({self.variant}) of rank {self.victim} of {len(self.hosts)}, "
            f"{self.program}, {where}{' alone' * self.local_only}, {self.ending}, {self.detail}, "
            f"{self.launcher}, {self.backend}, {self.groups} groups, "
            f"{self.listener or 'no'} listener"
        )


def _participants(loop: Loop, rank: int, call: Line) -> set[int]:
    members = loop.members[call.comm]
    return {rank, members[call.peer]} if call.name in script.POINT_TO_POINT else set(members)


def _disagreeing(loop: Loop, rank: int, call: Line) -> set[int]:
    """Rule 1."""
    ranks = _participants(loop, rank, call)
    return ranks if len(ranks) == 2 else {rank}


def _changed(rng: Random, loop: Loop, call: Line, variant: str) -> Line:
    def other(value: int, choices: int) -> int:
        return (value + rng.randrange(1, choices)) % choices

    if variant == "operation":
        return call._replace(name=rng.choice([n for n in script.COLLECTIVES if n != call.name]))
    if variant == "count":
        return call._replace(size=rng.choice([call.size + 1, call.size * 2]))
    if variant == "dtype":
        return call._replace(dtype=other(call.dtype, script.DTYPES))
    if variant == "reduction":
        return call._replace(reduction=other(call.reduction, script.REDUCTIONS))
    if variant == "root":
        return call._replace(peer=other(call.peer, len(loop.members[call.comm])))
    return call._replace(tag=call.tag + 1)


def _gloo_allows(call: Line, changed: Line, is_real: bool) -> bool:
    """Gloo compares only bytes, and a message may be shorter than its receive."""
    before, after = (line.size * script.DTYPE_BYTES[line.dtype] for line in (call, changed))
    only_moves = ("all_to_all", "all_gather", "broadcast") if is_real else ("all_to_all",)
    if call.name == changed.name and call.name in only_moves and call.peer == changed.peer:
        return before == after
    if call.name not in script.POINT_TO_POINT or call.tag != changed.tag:
        return False
    return after <= before if call.name == "send" else after >= before


def _accept_omission(fault: Fault, loop: Loop, omitted: Line, later: list[Line]) -> None:
    """Rule 3. `later` is what the victim does instead."""
    calls = [line for line in later if line.name in script.CALLS]
    meets = [
        call.comm == omitted.comm and not {call.name, omitted.name} & {*script.POINT_TO_POINT}
        for call in calls
    ]
    if any(meets):
        fault.accepted["different_call"] = _disagreeing(loop, fault.victim, omitted)
    if calls and not meets[0]:
        fault.accepted["wait_cycle"] = set(loop.members[omitted.comm])


def _swap(fault: Fault, loop: Loop, lines: list[Line], at: int) -> bool:
    """Exchanges two adjacent blocking calls if that is certain to deadlock. Rule 2."""
    if at + 1 == len(loop.step[fault.victim]):
        return False
    first, second = lines[at : at + 2]
    if fault.variant == "order":
        deadlocks = second.name in script.SYNCHRONIZING and first.comm != second.comm
    else:
        deadlocks = second.name == fault.variant and first[1:] == second[1:]
    lines[at : at + 2] = second, first
    one, other = (_participants(loop, fault.victim, call) for call in (first, second))
    fault.accepted["wait_cycle"] = one & other
    return deadlocks and first.mode == second.mode == script.BLOCKING


def _inject(rng: Random, fault: Fault, loop: Loop, lines: list[Line], at: int) -> bool:
    """Edits the victim's remaining lines at a call. Returns False if the fault does not fit."""
    call, variant = lines[at], fault.variant
    if fault.cause == "wait_cycle":
        return _swap(fault, loop, lines, at)
    if fault.cause == "different_call":
        lines[at] = _changed(rng, loop, call, variant)
        if fault.backend == "gloo" and _gloo_allows(call, lines[at], bool(fault.watch)):
            return False
        fault.accepted[fault.cause] = _disagreeing(loop, fault.victim, call)
    elif variant == "leave":
        lines[at:] = [Line("wait")]
    elif variant == "leave_to_barrier":
        lines[at:] = [Line("barrier")]
        _accept_omission(fault, loop, call, lines[at:])
        # The barrier also meets the next collective that the others start.
        fault.accepted["different_call"] = _disagreeing(loop, fault.victim, Line("barrier"))
    elif fault.cause == "missing_call":
        del lines[at]
        _accept_omission(fault, loop, call, lines[at:])
    elif variant in ("before_init", "in_teardown", "behind_queue"):
        lines.insert(at, Line("sleep"))
    elif variant == "recovered":
        lines.insert(at, Line("compute", size=1500))
    elif fault.cause != "none" and variant not in BY_DRIVER:
        lines[at:at] = [Line("defer")] * (call.name == "ddp") + [Line(variant)]
    return True


def _write_scripts(rng: Random, fault: Fault) -> bool:
    """Draws a loop and a place in it. Returns False if the fault is impossible there."""
    ranks, variant = len(fault.hosts), fault.variant
    loop = script.random_loop(rng, ranks, fault.program == "ddp")
    victim = fault.victim = rng.randrange(ranks)
    targets = TARGETS.get(variant, script.CALLS)
    places = [i for i, line in enumerate(loop.step[victim]) if line.name in targets]
    # Without rank 0, nothing tells a C program where the missing ranks run.
    if not places or (variant, fault.program, victim) == ("before_init", "c", 0):
        return False
    at = places[0] if variant.startswith("leave") else rng.choice(places)
    # 400 steps overwrite the oldest of the 1,024 recorded calls. Small ones keep that short.
    steps = rng.choice([0, 1, 2, 3, 5, 8, 13, 20, 400 if fault.program == "c" else 30])
    if steps > 30:
        loop.step = [[line._replace(size=min(line.size, 100)) for line in s] for s in loop.step]
    endless = fault.cause == "none" or variant in BY_DRIVER
    listens = fault.cause != "missing_call" and rng.random() < 0.15
    fault.victims = set() if fault.cause == "none" else {victim}
    fault.accepted, fault.scripts = {fault.cause: set(fault.victims)}, []
    fault.call = loop.step[victim][at]
    fault.detail = f"step {steps}, at {loop.step[victim][at].name}"
    for rank, step in enumerate(loop.step):
        # A receive that stays posted for the whole job, as for a request to stop.
        listen = Line("recv", size=1, peer=(rank - 1) % ranks, tag=99, mode=script.BACKGROUND)
        head = loop.setup() + [listen] * listens + step * steps
        timeout = Line("timeout", size=int(1000 * fault.wait_s) + 500)
        head.append(timeout if fault.ending == "failure" else Line("linger"))
        if endless:
            pause_ms = 300 if variant == "slow_rank" and rank == victim else rng.randint(5, 20)
            body = [Line("compute", size=600000 if variant == "all_compute" else pause_ms), *step]
            body += QUEUE * (variant == "long_queue")
            rest = [*step, *body, Line("repeat", size=len(body))]
        else:
            answer = Line("send", size=1, peer=(rank + 1) % ranks, tag=99)
            rest = step * 4 + [Line("barrier")] + [answer] * listens
        if variant == "behind_queue":
            rest, at = QUEUE + rest, rng.randrange(50)
        elif variant == "in_teardown":  # the others destroy the communicator with a send pending
            rest, at = (
                [*rest, Line("send", size=50000, peer=victim, mode=script.NONBLOCKING)],
                len(rest),
            )
        if rank == victim:
            if not _inject(rng, fault, loop, rest, at):
                return False
            fault.line = len(head) + (len(step) + (variant == "recovered") if endless else at)
        fault.scripts.append(head + rest)
    return True


def _choose_observer(rng: Random, fault: Fault) -> None:
    hosts, victim_host = fault.hosts, fault.hosts[fault.victim]
    fault.asked_on = rng.choice([h for rank, h in enumerate(hosts) if rank != fault.victim])
    if fault.two_hosts and fault.ending == "failure" and fault.cause in ("died", "unreachable"):
        # The ranks of any host get an error that names the victim, if they live long enough.
        fault.local_only = fault.grace_s >= 1 and rng.random() < 0.5
    if fault.two_hosts and fault.cause == "late" and fault.program != "c":
        fault.local_only = rng.random() < 0.5
    if fault.cause == "unreachable":  # rule 4
        fault.asked_on = 1 - victim_host
        one_side = fault.ending == "live" or fault.local_only
        fault.victims = {r for r, host in enumerate(hosts) if host == victim_host or not one_side}
        fault.accepted = {fault.cause: fault.victims}


def draw(seed: int, number: int, watch: str = "") -> Fault:
    """Returns a fault that depends only on the arguments. The causes take turns."""
    rng = Random(f"{seed}:{number}")
    cause = list(VARIANTS)[number % len(VARIANTS)]
    ranks = rng.randint(2, 6)
    hosts = [0] * ranks
    if cause == "unreachable" or rng.random() < 0.45:
        split = rng.randint(1, ranks - 1)
        hosts = rng.choice([[0] * split + [1] * (ranks - split), [r % 2 for r in range(ranks)]])
    ending = rng.choice(["live", "failure"] * 2 + ["SIGINT", "SIGTERM", "SIGKILL", "SIGSEGV"])
    if cause in ("died", "different_call") and rng.random() < 0.5:
        ending = "failure"  # few programs outlive these errors
    fault = Fault(
        name=f"seed{seed}-fault{number}",
        cause=cause,
        variant=rng.choice(VARIANTS[cause]),
        program=rng.choice(["c", "c", "torch", "torch", "torch", "ddp"]),
        hosts=hosts,
        ending="SIGTERM" if (cause, ending) == ("none", "failure") else ending,
        launcher=rng.choice(list(GRACE_S)),
        backend=rng.choice(["hocket", "gloo"]),
    )
    if watch:
        fault.watch, fault.backend = watch, "gloo"
        fault.program = "torch" if fault.program == "c" else fault.program
        # Gloo's teardown does not wait for a send.
        fault.variant = fault.variant.replace("in_teardown", "sleep")
    if fault.program == "c":
        fault.backend, fault.launcher = "hocket", fault.launcher.replace("mp.spawn", "torchrun")
    if fault.variant in ("before_init", "in_teardown") and ending == "failure":
        fault.ending = "SIGTERM"  # the script's timeout covers neither start-up nor teardown
    if fault.variant == "before_init":
        fault.hosts = [0] * ranks
    while not _write_scripts(rng, fault):
        pass
    if ranks == 2 and cause == "missing_call":  # rule 1
        fault.accepted[cause] = {0, 1}
    _choose_observer(rng, fault)
    if fault.program != "c" and fault.variant != "before_init":
        fault.groups = "derived" if watch else rng.choice(LAYOUTS)
        fault.listener = rng.choice(LISTENERS)
    return fault
