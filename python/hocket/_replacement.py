# SPDX-License-Identifier: Apache-2.0
"""Detects that the weights under local SGD were replaced, from a fixed sample of their elements.

A change is *large* if half of the sample moves by more than 10 %. A large step that is RATIO times
as long as every other recent step counts as a replacement, as in src/train/replacement.c. With
PyTorch, the change between two steps is measured separately and needs less evidence.

That only warns. replacement.c explains the stricter rules of find_partial_load, which ends a job.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

MAX_PARAMETERS = 32
PER_PARAMETER = 16
RATIO = 10
NEAR_ZERO = 0.03  # of the mean magnitude of the sample
DECAY = 0.9  # of the reference distance, per synchronization
MAX_OUTLIERS = 2  # later ones raise the reference, so that bursty training is left alone
UNKNOWN = -1.0
LOAD_RATIO = 4  # of a load to recent steps
JUMP_RATIO = 100  # of a large step that counts as a load, to the rank's other steps
FIRST_RATIO = 1000  # of a first step that counts as a load, to all other steps
MIN_STEPS = 8  # of a rank, before they can show that
MIN_WEIGHTS = 256  # fewer can seem unrelated to the old ones by chance
ROUNDING = 1e-6  # of the sample's length


class Evidence(NamedTuple):
    """What a rank has seen. Ranks exchange it at each synchronization."""

    replaced: float
    unrelated: float  # the weights were replaced, and little of the old ones is left
    load: float  # the longest change outside of a step that training does not explain, or 0
    change: float  # decaying maximum of all changes, including steps
    first: float  # the first step, if it may contain a load, or 0
    later: float  # the longest step after it
    limit: float  # the longest first step of another rank that this rank's steps can explain


def find_partial_load(ranks: Sequence[Evidence], steps: Sequence[float]) -> tuple[int, int] | None:
    """Returns a rank that has loaded other weights and one that has not, if there are both.

    A rank with fewer ``steps`` in this interval may have missed what all ranks do.
    """
    later = max(own.later for own in ranks)
    for loaded, own in enumerate(ranks):
        load = max(own.load, own.change if own.unrelated else 0)
        first = own.first if own.first > FIRST_RATIO * later else 0
        for kept, other in enumerate(ranks if load or first else ()):
            is_still = not other.replaced and LOAD_RATIO * other.change < load
            if (
                kept != loaded
                and steps[kept] >= steps[loaded]
                and (is_still or other.limit < first)
            ):
                return loaded, kept
    return None


def sampled_parameters(count: int) -> list[int]:
    """Returns evenly spaced indices, including the first and the last."""
    n = min(count, MAX_PARAMETERS)
    return [k * (count - 1) // max(n - 1, 1) for k in range(n)]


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
    changed = [a != b != 0 for a, b in zip(old, new)]
    return any(all(changed[i : i + PER_PARAMETER]) for i in range(0, len(changed), PER_PARAMETER))


class _Distances:
    """The longest change since the last synchronization, and what to compare it with."""

    def __init__(self, usual: float) -> None:
        self.longest = UNKNOWN
        self.usual = usual  # decaying maximum, without outliers
        self._previous = UNKNOWN  # a change that recurs in each interval is part of training
        self._outliers = 0

    def add(self, distance: float) -> None:
        if math.isfinite(shorter := min(distance, self.longest)):
            self.usual = max(self.usual, shorter)
        self.longest = max(self.longest, distance)

    def has_outlier(self) -> bool:
        reference = max(self.usual, self._previous)
        return self.longest == math.inf or 0 <= RATIO * reference < self.longest

    def next_interval(self) -> None:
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
        self._resumed = resumed
        self._steps = _Distances(UNKNOWN)
        self._between = _Distances(UNKNOWN if resumed else 0.0)
        self._before_step = sample
        self._first_step = UNKNOWN
        self._step_is_large = self._between_is_whole = False
        self._last_step = UNKNOWN
        self._was_replaced = False  # before this state was saved
        self._load = self._change = self._first = self._later = 0.0  # see Evidence
        self._count, self._shortest = 0, math.inf  # of all steps
        self._path = 0.0  # length of all steps of this interval
        self._jump = 0.0  # the longest large change between two steps of this interval

    def begin_step(self, sample: list[float]) -> None:
        """Records the weights during backward, before the optimizer changes them."""
        self._before_step, self.step_began = sample, True

    def end_step(self, sample: list[float]) -> None:
        """Records the weights after the optimizer has changed them."""
        before = self._before_step if self.step_began else self.sample
        step = _distance(before, sample)
        self._change = max(self._change, step, _distance(self.sample, before))
        # Backward saw temporary weights, such as noisy or averaged ones, which are gone again.
        if before != self.sample and 2 * (net := _distance(self.sample, sample)) < step:
            before, step = self.sample, net
        others = max(self._steps.longest, self._steps.usual)
        if step > self._steps.longest:
            self._step_is_large = _is_large(before, sample)
        is_jump = self._count >= MIN_STEPS and 0 < JUMP_RATIO * others < step
        if is_jump and self._step_is_large and not self.step_began:
            self._load = max(self._load, step)
        if self._first_step == UNKNOWN:
            self._first_step = step
        # A program that begins with an empty step accumulates gradients. Such steps say nothing.
        if step or self._first_step:
            self._steps.add(step)
        self._record_outside(before, step)
        self._record_step(before, sample, step)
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

    def end_outside_of_step(self, sample: list[float]) -> None:
        """Records the weights where no step was announced."""
        if sample != self.sample:
            if not self.step_began:
                self._record_outside(sample, 0)
            self.end_step(sample)

    def _record_outside(self, sample: list[float], next_step: float) -> None:
        """After an empty step, a change may be the update that it lacked."""
        change = _distance(self.sample, sample)
        step = max(next_step, self._steps.longest, self._steps.usual, self._path / 2)
        explained = change <= LOAD_RATIO * step or change < ROUNDING * math.hypot(*sample)
        if self._last_step and not explained and _changes_whole_parameter(self.sample, sample):
            self._load = max(self._load, change)

    def _record_step(self, before: list[float], sample: list[float], step: float) -> None:
        if self._count or self.step_began or self._resumed:
            self._later = max(self._later, step)
        elif _changes_whole_parameter(before, sample):
            self._first = step
        if self._count < MIN_STEPS:  # weight decay alone says nothing about gradients
            decays = all(abs(b) <= abs(a) for a, b in zip(before, sample))
            self._shortest = min(self._shortest, 0 if decays else step)
        self._count, self._last_step, self._path = self._count + 1, step, self._path + step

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

    def evidence(self, unrelated: bool) -> Evidence:
        limit, longest = math.inf, max(self._first, self._later)
        if self._count >= MIN_STEPS and 0 < self._shortest <= longest:
            spread = longest / self._shortest
            limit = FIRST_RATIO * spread * spread * longest
        return Evidence(
            self.replaced(), unrelated, self._load, self._change, self._first, self._later, limit
        )

    def marks(self) -> int:
        """Returns the evidence of a load in two bits, for a saved state. It is usually 0."""
        return self.replaced() | (self._load > 0) << 1

    def restore(self, marks: int, start: list[float]) -> None:
        """Continues with that evidence. ``start`` is the sample of the last synchronization."""
        self._change = _distance(start, self.sample) if marks else 0.0
        self._was_replaced, self._load = bool(marks & 1), self._change if marks & 2 else 0.0
        if self._resumed:  # the lengths of steps are not saved
            self._path = _distance(start, self.sample)

    def next_interval(self, sample: list[float]) -> None:
        """Records the weights after a synchronization."""
        self._steps.next_interval()
        self._between.next_interval()
        self.sample, self.step_began = sample, False
        self._path = self._jump = self._load = 0.0
        self._change = self._change * DECAY if self._change < math.inf else 0.0
        self._was_replaced = False
