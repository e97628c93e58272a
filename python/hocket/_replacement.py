# SPDX-License-Identifier: Apache-2.0
"""Detects that the weights under local SGD were replaced, from a fixed sample of their elements.

A change is *large* if half of the sample moves by more than 10 %. A large step that is RATIO times
as long as every other recent step counts as a replacement, as in src/train/replacement.c. With
PyTorch, the change between two steps is measured separately and needs less evidence.

Ranks then compare their Evidence, to find weights that only some of them have loaded.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

PER_PARAMETER = 16
RATIO = 10
NEAR_ZERO = 0.03  # of the mean magnitude of the sample
DECAY = 0.9  # of the reference distance, per synchronization
MAX_OUTLIERS = 2  # later ones raise the reference, so that bursty training is left alone
UNKNOWN = -1.0
MIN_STEPS = 4  # of another rank, before a step that is not large can count as a load
HABIT = 2  # intervals with a change outside of steps, after which it is part of training

# What has changed the weights outside of a step. Ranks that are two levels apart disagree.
UNSEEN, NOTHING, CONSTRAINT, SHRINKAGE, LOAD = range(-1, 4)


class Evidence(NamedTuple):
    """What a rank has seen since the last synchronization."""

    outside: float
    replaced: float
    longest: float  # its longest step
    jump: float  # the same if the rank's other steps cannot explain it, or else 0
    is_large: float
    limit: float  # the longest step of another rank that this rank's steps can explain
    large_limit: float  # the same, for a large step


def find_partial_load(ranks: Sequence[Evidence]) -> tuple[int, int] | None:
    """Returns a rank that has loaded other weights and one that has not, if there are both."""
    seen = [r for r, own in enumerate(ranks) if own.outside != UNSEEN]
    if seen:
        most, least = (pick(seen, key=lambda r: ranks[r].outside) for pick in (max, min))
        if ranks[most].outside - ranks[least].outside >= 2:
            return most, least
    top = max(ranks, key=lambda own: own.jump)
    rest = [r for r, own in enumerate(ranks) if 0 <= RATIO * own.longest < top.jump]
    limits = [ranks[r].large_limit if top.is_large else ranks[r].limit for r in rest]
    if rest and max(limits) < top.jump and (max(limits) > 0 or top.replaced):
        return ranks.index(top), rest[0]
    return None


def sampled_elements(count: int) -> list[int]:
    """Returns flat indices. The prime stride spreads them over rows and columns."""
    return [k * 2654435761 % count for k in range(PER_PARAMETER)] if count else []


def _distance(old: list[float], new: list[float]) -> float:
    """Returns 0 if training has diverged, and infinity if finite weights are back."""
    if len(old) != len(new):
        return math.inf
    distance = math.dist(old, new)
    if math.isfinite(distance):
        return distance
    return math.inf if all(map(math.isfinite, new)) else 0.0


def _is_large(old: list[float], new: list[float]) -> bool:
    """Any step changes a bias near zero by 10 %, so half of the other weights must move too."""
    if not all(map(math.isfinite, old)):
        return True
    floor = NEAR_ZERO * sum(map(abs, old)) / max(len(old), 1)
    close = [math.isclose(a, b, rel_tol=0.1) for a, b in zip(old, new)]
    above_floor = [same for same, a in zip(close, old) if abs(a) >= floor]
    return 2 * sum(close) <= len(close) and 2 * sum(above_floor) <= len(above_floor)


def _changes_whole_parameter(old: list[float], new: list[float]) -> bool:
    """Clipping, pruning and the renormalization of embeddings change only some elements."""
    changed = [a != b for a, b in zip(old, new)]
    return any(all(changed[i : i + PER_PARAMETER]) for i in range(0, len(changed), PER_PARAMETER))


def _moves_toward(goal: list[float], old: list[float], new: list[float]) -> bool:
    triples = zip(goal, old, new)
    return all(not math.isfinite(a) or min(a, g) <= b <= max(a, g) for g, a, b in triples)


def _outside_change(previous: list[float], old: list[float], new: list[float]) -> int:
    """Classifies the change from ``old`` to ``new``. The last step began at ``previous``.

    Clipping, pruning and renormalization move a parameter toward zero, or undo a part of that step.
    """
    if old == new or not len(previous) == len(old) == len(new):
        return NOTHING
    for at in range(0, len(old), PER_PARAMETER):
        part = slice(at, at + PER_PARAMETER)
        if old[part] != new[part] and not any(
            _moves_toward(goal, old[part], new[part])
            for goal in ([0.0] * PER_PARAMETER, previous[part])
        ):
            return LOAD
    is_long = _distance(old, new) > 2 * _distance(previous, old)
    return SHRINKAGE if is_long and _changes_whole_parameter(old, new) else CONSTRAINT


class _Distances:
    """The longest change since the last synchronization, and what to compare it with."""

    def __init__(self, usual: float) -> None:
        self.longest = UNKNOWN
        self.usual = usual  # decaying maximum, without outliers
        self._previous = UNKNOWN  # a change that recurs in each interval is part of training
        self._outliers = 0
        self.count = 0  # of the changes that were not zero
        self._shortest = self._previous_shortest = math.inf

    def add(self, distance: float) -> None:
        if distance:
            self.count += 1
            self._shortest = min(self._shortest, distance)
        if math.isfinite(shorter := min(distance, self.longest)):
            self.usual = max(self.usual, shorter)
        self.longest = max(self.longest, distance)

    def has_outlier(self) -> bool:
        reference = max(self.usual, self._previous)
        return self.longest == math.inf or 0 <= RATIO * reference < self.longest

    def limit(self, is_large: bool, own: bool) -> float:
        """Returns the longest plausible change. ``own``: it is to judge this rank's longest.

        Few changes say little, and so do those whose lengths vary widely.
        """
        if not (is_large or own) and 0 < self.count < MIN_STEPS:
            return math.inf
        reference = max(self.usual, self._previous, 0)
        spread = max(reference / min(self._shortest, self._previous_shortest), 1)
        factor = RATIO * (1 + 100 / max(self.count - own, 1) ** 3)
        longest = reference if own else max(reference, self.longest)
        return factor * spread * (1 if is_large else 3) * longest

    def next_interval(self) -> None:
        self._previous_shortest, self._shortest = self._shortest, math.inf
        excluded = self.longest == math.inf or (
            self.has_outlier() and self._outliers < MAX_OUTLIERS
        )
        self._outliers += excluded
        self.usual = max(self.usual * DECAY, UNKNOWN if excluded else self.longest)
        self._previous, self.longest = self.longest, UNKNOWN


class ReplacementDetector:
    """Follows the sample of one rank. ``resumed``: training began before this object existed."""

    def __init__(self, sample: list[float], resumed: bool) -> None:
        self.sample = sample
        self.step_began = False
        self.idle_steps = 0  # consecutive steps without a backward pass or a change
        self.saw_training = False
        self._steps = _Distances(UNKNOWN)
        self._between = _Distances(UNKNOWN if resumed else 0.0)
        self._before_step = sample
        self._first_step = UNKNOWN
        self._step_is_large = self._step_is_whole = self._between_is_whole = False
        self._last_start = sample  # where the last step began
        self.pending = UNSEEN  # the change before the current step, which may yet be undone
        self._outside = UNSEEN
        self._habit = 0
        self._was_replaced = False  # before this state was saved
        self._jump = 0.0  # the longest large change between two steps of this interval

    def begin_step(self, sample: list[float], change: int) -> None:
        """Records the weights during backward, before the optimizer changes them."""
        self._before_step, self.step_began, self.pending = sample, True, change

    def classify(self, sample: list[float]) -> int:
        """Returns what has changed the weights since the last step ended."""
        return _outside_change(self._last_start, self.sample, sample)

    def end_outside_of_step(self, sample: list[float], change: int) -> None:
        """Records the weights where no step was announced, and how they have changed."""
        if not self.step_began:
            self._outside = max(self._outside, change)
        if sample != self.sample:
            self.end_step(sample)

    def end_step(self, sample: list[float]) -> None:
        """Records the weights after the optimizer has changed them."""
        before = self._before_step if self.step_began else self.sample
        step = _distance(before, sample)
        # Backward saw temporary weights, such as noisy or averaged ones, which are gone again.
        if before != self.sample and 2 * (net := _distance(self.sample, sample)) < step:
            before, step, self.pending = self.sample, net, NOTHING
        self._outside, self.pending = max(self._outside, self.pending), UNSEEN
        self._last_start = before
        if step > self._steps.longest:
            self._step_is_large = _is_large(before, sample)
            self._step_is_whole = _changes_whole_parameter(before, sample)
        if self._first_step == UNKNOWN:
            self._first_step = step
        # A program that begins with an empty step accumulates gradients. Such steps say nothing.
        if step or self._first_step:
            self._steps.add(step)
        if self.step_began:
            between = _distance(self.sample, before)
            if between > self._between.longest:
                self._between_is_whole = _changes_whole_parameter(self.sample, before)
            self._between.add(between)
            if between > 2 * step and _is_large(self.sample, before):
                self._jump = max(self._jump, between)
        active = self.step_began or sample != self.sample
        self.idle_steps = 0 if active else self.idle_steps + 1
        self.saw_training |= active
        self.sample, self.step_began = sample, False

    def replaced(self) -> bool:
        """Returns whether the weights were probably replaced in this interval."""
        longest_step = max(self._steps.longest, self._steps.usual)
        return (
            self._was_replaced
            or self._jump > 0
            or (self._step_is_large and self._steps.has_outlier())
            or (
                self._between_is_whole
                and self._between.has_outlier()
                and self._between.longest > 4 * longest_step
            )
        )

    def _is_varied(self) -> bool:
        return len(set(self.sample[:PER_PARAMETER])) == PER_PARAMETER

    def evidence(self) -> Evidence:
        steps, replaced = self._steps, self.replaced()
        longest = max(steps.longest, self._between.longest, 0)
        # Ordinary steps are large for a few weights near zero.
        is_large = self._jump > 0 or self._step_is_large and (replaced or self._is_varied())
        stands_out = self._step_is_whole and steps.longest > steps.limit(is_large, own=True)
        return Evidence(
            outside=self._outside if self._habit < HABIT else UNSEEN,
            replaced=replaced,
            longest=longest,
            jump=longest if replaced or stands_out else 0,
            is_large=is_large,
            limit=steps.limit(False, own=False),
            large_limit=steps.limit(True, own=False),
        )

    def marks(self) -> int:
        """Returns the evidence of a load in four bits, for a saved state. It is usually 0."""
        own = self.evidence()
        outside = int(own.outside) if own.outside >= SHRINKAGE else 0
        has_jump = self._step_is_whole and self._steps.has_outlier()
        return int(own.replaced) | has_jump << 1 | outside << 2

    def restore(self, marks: int, start: list[float], is_first_step: bool) -> None:
        """Continues with that evidence. ``start`` is the sample of the last synchronization."""
        if marks & 3 or is_first_step:  # which had no other to be compared with
            sample, self.sample = self.sample, start
            self.end_step(sample)
        self._was_replaced, self._outside = bool(marks & 1), marks >> 2 or UNSEEN

    def next_interval(self, sample: list[float]) -> None:
        """Records the weights after a synchronization."""
        self._steps.next_interval()
        self._between.next_interval()
        self.sample, self.step_began = sample, False
        self._habit += self._outside >= SHRINKAGE
        self._last_start, self._outside, self.pending = sample, UNSEEN, UNSEEN
        self._jump, self._was_replaced = 0.0, False
