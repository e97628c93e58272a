# SPDX-License-Identifier: Apache-2.0
"""Draws programs that only just end on Gloo.

It plays a set of calls in a random order, on a model of Gloo's waiting. A thread waits for a call
once the model has completed it, and then often sends a token for which a slower thread waits. So a
backend that needs one more rank than Gloo deadlocks. No program ends only by lucky timing.
"""

from __future__ import annotations

import random
from collections import defaultdict
from dataclasses import dataclass, field

from differential.progress.script import Script

Thread = tuple[int, int]  # rank, and 0 or 1
Event = tuple[str, "Part"]  # "issue" or "wait"

GLOO_WORKERS = 2
RANKS = 2, 3, 3, 4, 4, 4, 5, 6, 8
ELEMENTS = 0, 1, 1, 1, 16, 10 << 10, 32 << 10, 32 << 10, 512 << 10  # of 8 bytes
# Calls can share x. Each has its own y, with a row for each rank.
ARGUMENTS = {
    "broadcast": "{x}, {root}, ",
    "gather": "{x}, {at_root}, {root}, ",
    "scatter": "{x}, {at_root}, {root}, ",
    "reduce": "{x}, {root}, ",
    "all_reduce": "{x}, ",
    "all_gather": "list({y}), {x}, ",
    "all_to_all": "list({y}), [{x}] * len({y}), ",
    "reduce_scatter_tensor": "{x}, {y}.view(-1), ",
    "barrier": "",
}
READ_ONLY = "send", "gather", "all_gather", "all_to_all", "barrier"
COLLECTIVES = [*ARGUMENTS, *["broadcast"] * 4, *["gather", "scatter"] * 2]


@dataclass(eq=False)
class Part:
    """One rank's part of a collective or message."""

    number: int
    operation: str
    thread: Thread
    group: str
    elements: int
    peer: int | None  # or the root
    tag: int = 0
    after: list[Part] = field(default_factory=list)  # these are issued first
    needs: list[Part] = field(default_factory=list)  # on Gloo, it completes once these have started
    known: frozenset[Event] | None = None  # what happened before its issue
    started: bool = False
    tensor: str = ""

    @property
    def is_message(self) -> bool:
        return self.operation in ("send", "recv")

    @property
    def is_complete(self) -> bool:
        return self.started and all(part.started for part in self.needs)

    @property
    def writes(self) -> bool:
        is_source = self.operation == "broadcast" and self.peer == self.thread[0]
        return not is_source and self.operation not in READ_ONLY

    def precedes(self, other: Part) -> bool:
        """A receive writes only once its send is issued, and a received message has been read."""
        ends = [self, *self.needs] if self.operation == "send" else [self]
        starts = [other, *other.needs] if other.operation == "recv" else [other]
        return any(("wait", end) in (start.known or ()) for end in ends for start in starts)


def _needed(operation: str, elements: int, size: int, root: int, rank: int) -> list[int]:
    """Returns the group ranks for which a rank waits on Gloo."""
    if operation == "broadcast":  # ancestors and children in a binomial tree
        me, bits = (rank - root) % size, range(size.bit_length())
        tree = [me % (1 << bit) for bit in bits] + [me + (1 << b) for b in bits if me < 1 << b]
        return [(node + root) % size for node in tree if node < size]
    if operation in ("gather", "scatter") and rank != root:
        return [root]
    if operation == "reduce" and elements == 1 and rank not in (0, root):  # passed down to rank 0
        return list(range(rank - 1, size))
    skips_empty = "reduce" in operation or operation == "all_gather"
    return [] if skips_empty and not elements else list(range(size))


class _Drawing:
    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.ranks = rng.choice(RANKS)
        everyone = tuple(range(self.ranks))
        subgroups = {"twin": everyone, "tail": everyone[1:], "even": everyone[::2]}
        self.groups = {"world": everyone}
        self.groups |= {k: v for k, v in subgroups.items() if len(v) > 1 and rng.random() < 0.25}
        self.threads = [rng.choice((1, 1, 1, 2)) for _ in everyone]
        self.sizes = rng.sample(ELEMENTS, 2)
        self.parts: list[Part] = []
        self.last: dict[object, Part] = {}  # by queue
        self.actions: dict[Thread, list[Event | str]] = defaultdict(list)
        self.known: dict[Thread, frozenset[Event]] = defaultdict(frozenset)
        self.tokens = 0

    def add(self, part: Part, queue: object) -> Part:
        """The parts of a queue are issued in order."""
        part.after += [self.last[queue]] if queue in self.last else []
        self.last[queue] = part
        self.parts.append(part)
        return part

    def thread(self, rank: int, choice: int) -> Thread:
        return rank, choice % self.threads[rank]

    def add_collective(self, group: str) -> None:
        members, number = self.groups[group], len(self.parts)
        operation, elements = self.rng.choice(COLLECTIVES), self.rng.choice(self.sizes)
        root, choice = self.rng.randrange(len(members)), list(self.groups).index(group)
        parts = [
            Part(number, operation, self.thread(rank, choice), group, elements, members[root])
            for rank in members
        ]
        for rank, part in enumerate(parts):
            part.needs = [parts[r] for r in _needed(operation, elements, len(parts), root, rank)]
            self.add(part, (group, part.thread))

    def add_message(self, group: str, src: int, dst: int, tag: int, elements: int) -> list[Part]:
        number = len(self.parts)
        send = Part(number, "send", self.thread(src, tag), group, elements, dst, tag)
        recv = Part(number, "recv", self.thread(dst, tag), group, elements, src, tag)
        send.needs, recv.needs = [recv], [send]
        return [self.add(part, (group, part.operation, src, dst, tag)) for part in (send, recv)]

    def add_messages(self, group: str) -> None:
        rng, members, elements = self.rng, self.groups[group], self.rng.choice(self.sizes)
        src, dst = rng.sample(members, 2)
        kind = rng.choice(("plain", "plain", "reply", "any", "any and named"))
        if kind in ("plain", "reply"):
            tag = rng.choice((0, 0, 1))
            _, request = self.add_message(group, src, dst, tag, elements)
            if kind == "reply":
                self.add_message(group, dst, src, tag, elements)[0].after.append(request)
            return
        tag, elements = 10 + len(self.parts), elements or 1  # Gloo refuses an empty one
        if kind == "any and named":  # the named receive is posted second, and matched first
            other = rng.choice([rank for rank in members if rank != dst])
            named_send, named = self.add_message(group, other, dst, tag, elements)
            named_send.after.append(named)
        _, anyone = self.add_message(group, src, dst, tag, elements)
        anyone.peer, anyone.after = None, []
        if kind == "any and named":
            named.after.append(anyone)

    def send_token(self, src: Thread, dst: Thread) -> None:
        self.tokens += 1
        self.actions[src].append(f"send(token(), {dst[0]}, world, tag={1000 + self.tokens})")
        self.actions[dst].append(f"recv(token(), {src[0]}, world, tag={1000 + self.tokens})")
        self.known[dst] |= self.known[src]

    def start_parts(self) -> None:
        """Gloo's workers take a group's collectives in order. A barrier awaits all earlier ones."""
        while True:
            pending: dict[object, int] = defaultdict(int)
            before = sum(part.started for part in self.parts)
            for part in self.parts:
                queue = part if part.is_message else (part.group, part.thread)
                limit = 1 if part.operation == "barrier" else GLOO_WORKERS
                part.started = part.known is not None and pending[queue] < limit
                pending[queue] += not part.is_complete
            if before == sum(part.started for part in self.parts):
                return

    def play(self) -> None:
        rng, left = self.rng, list(self.parts)
        speeds = [rng.choice((1, 1, 0.02)) for _ in range(self.ranks)]
        blocking, tokens = rng.choice((0, 0.3, 0.8)), rng.choice((0.3, 0.9, 0.9))
        blocked: dict[Thread, Part] = {}
        while left:
            ready = [
                part
                for part in left
                if blocked.get(part.thread, part) is part
                and (part.is_complete or part.known is None)
                and all(earlier.known is not None for earlier in part.after)
            ]
            if not ready:
                blocked.popitem()
                continue
            part = rng.choices(ready, [speeds[part.thread[0]] for part in ready])[0]
            thread = part.thread
            event = "issue" if part.known is None else "wait", part
            for earlier in part.after:
                if ("issue", earlier) not in self.known[thread]:
                    self.send_token(earlier.thread, thread)
            self.actions[thread].append(event)
            self.known[thread] |= {event}
            if part.known is None:
                part.known = self.known[thread]
                self.start_parts()
                if rng.random() < blocking:
                    blocked[thread] = part
                continue
            left.remove(part)
            blocked.pop(thread, None)
            if part.operation == "recv":
                self.known[thread] |= part.needs[0].known or frozenset()
            slower = [p for p in left if p.known is None and p.thread[0] != thread[0]]
            slower = [p for p in slower if p.number == part.number] or slower
            if slower and rng.random() < tokens:
                self.send_token(thread, rng.choice(slower).thread)

    def share_tensors(self, allows_races: bool) -> bool:
        """Returns whether there is a race.

        Only a message that is issued first may race. hocket runs a call after a pending collective
        on its tensor, as the manual promises, whereas Gloo's result is undefined.
        """

        def races(a: Part, b: Part) -> bool:
            return (a.writes or b.writes) and not (a.precedes(b) or b.precedes(a))

        def may_race(a: Part, b: Part) -> bool:
            return (
                allows_races and a.is_message and (b.is_message or ("issue", a) in (b.known or ()))
            )

        users: dict[tuple[int, int], list[list[Part]]] = defaultdict(list)
        racy = False
        for part in self.parts:
            tensors = users[part.thread[0], part.elements]
            fitting = [
                others
                for others in tensors
                if all(not races(a, part) or may_race(a, part) or may_race(part, a) for a in others)
            ]
            if fitting and self.rng.random() < 0.7:
                others = self.rng.choice(fitting)
                racy |= any(races(other, part) for other in others)
                others.append(part)
                part.tensor = others[0].tensor
            else:
                tensors.append([part])
                part.tensor = f"x{part.number}"
        return racy


def _call(part: Part, blocks: bool) -> str:
    if part.is_message:
        name = part.operation if blocks else f"i{part.operation}"
        return f"{name}({part.tensor}, {part.peer}, {part.group}, tag={part.tag})"
    y = f"y{part.number}"
    at_root = f"list({y})" if part.peer == part.thread[0] else None
    arguments = ARGUMENTS[part.operation].format(
        x=part.tensor, y=y, root=part.peer, at_root=at_root
    )
    return f"{part.operation}({arguments}group={part.group}{'' if blocks else ', async_op=True'})"


def _lines(actions: list[Event | str]) -> list[str]:
    lines = []
    for index, action in enumerate(actions):
        if isinstance(action, str):
            lines.append(action)
            continue
        kind, part = action
        if kind == "issue":
            lines.append(f"work{part.number} = {_call(part, blocks=False)}")
            continue
        if actions[index - 1] == ("issue", part):
            lines[-1] = _call(part, blocks=True)
        else:
            lines.append(f"work{part.number}.wait()")
        if part.operation == "reduce" and part.peer != part.thread[0]:
            lines.append(f"{part.tensor}.zero_()")  # Gloo leaves partial sums in it
    return lines


def draw(seed: int) -> Script:
    drawing = _Drawing(seed)
    rng, groups = drawing.rng, drawing.groups
    share_of_messages = rng.choice((0.1, 0.5, 0.8))
    for _ in range(rng.randint(2, 9)):
        add = drawing.add_messages if rng.random() < share_of_messages else drawing.add_collective
        add(rng.choice(["world", *groups]))
    drawing.play()
    racy = drawing.share_tensors(rng.random() < 0.3)
    tensors: list[dict[str, tuple[int, ...]]] = [{} for _ in range(drawing.ranks)]
    for part in drawing.parts:
        tensors[part.thread[0]][part.tensor] = (part.elements,)
        if f"y{part.number}" in _call(part, blocks=True):
            tensors[part.thread[0]][f"y{part.number}"] = len(groups[part.group]), part.elements
    lines = {thread: _lines(actions) for thread, actions in drawing.actions.items()}
    fresh = rng.random() < 0.15
    return Script(str(seed), drawing.ranks, groups | {"world": ()}, fresh, racy, tensors, lines)
