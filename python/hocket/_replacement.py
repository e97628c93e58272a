# SPDX-License-Identifier: Apache-2.0
"""Detects that the weights under local SGD were replaced, from a fixed sample of their elements.

src/train/replacement.c has the rules.
"""

from __future__ import annotations

import ctypes
import math
import struct
from collections.abc import Sequence
from typing import NamedTuple

from ._library import library

MAX_PARAMETERS = 32
PER_PARAMETER = 16  # HKI_SAMPLE_PER_PARAM
MIN_WEIGHTS = 256  # fewer can seem unrelated to the old ones by chance


class Evidence(NamedTuple):
    """hki_replacement_evidence: what a rank has seen. Ranks exchange it at each synchronization."""

    steps: float
    unrelated: float
    replaced: float
    load: float
    change: float
    first: float
    later: float
    limit: float


def _doubles(values: Sequence[float], count: int) -> bytes:
    """A sample of another length is unknown, like one of weights that have diverged."""
    return struct.pack(f"{count}d", *(values if len(values) == count else [math.nan] * count))


def find_partial_load(ranks: Sequence[Evidence]) -> tuple[int, int] | None:
    """Returns a rank that has loaded other weights and one that has not, if there are both."""
    rows = b"".join(_doubles(own, len(own)) for own in ranks)
    loaded, kept = ctypes.c_int(), ctypes.c_int()
    found = library().hold.hki_replacement_find_partial_load(rows, len(ranks), loaded, kept)
    return (loaded.value, kept.value) if found else None


def sampled_parameters(count: int) -> list[int]:
    """Returns evenly spaced indices, including the first and the last."""
    n = min(count, MAX_PARAMETERS)
    return [k * (count - 1) // max(n - 1, 1) for k in range(n)]


def sampled_elements(count: int) -> list[int]:
    """Returns flat indices. The prime stride spreads them over rows and columns."""
    return [k * 2654435761 % count for k in range(PER_PARAMETER)] if count else []


class ReplacementDetector:
    """Follows the sample of one rank. The arguments are those of hki_replacement_init."""

    def __init__(self, resumed: bool, marks: int, start: list[float], sample: list[float]) -> None:
        self.sample = sample
        self.backward: list[float] | None = None  # the sample before the optimizer changes it
        self.idle_steps = 0  # consecutive steps without a backward pass or a change
        self.saw_training = False
        self._state = bytearray(library().binding.REPLACEMENT_BYTES)
        n = len(sample)
        library().hold.hki_replacement_init(
            self._state, bool(resumed), marks, _doubles(start, n), _doubles(sample, n), n
        )

    def end_step(self, sample: list[float], announced: bool = True) -> None:
        """Records the weights after the optimizer has changed them."""
        n = len(sample)
        backward = None if self.backward is None else _doubles(self.backward, n)
        library().hold.hki_replacement_step(
            self._state, announced, _doubles(self.sample, n), backward, _doubles(sample, n), n
        )
        active = backward is not None or sample != self.sample
        self.idle_steps = 0 if active else self.idle_steps + 1
        self.saw_training |= active
        self.sample, self.backward = sample, None

    def end_outside_of_step(self, sample: list[float]) -> None:
        """Records the weights where no step was announced."""
        if sample != self.sample:
            self.end_step(sample, announced=False)

    def evidence(self) -> Evidence:
        return Evidence(*struct.unpack_from(f"{len(Evidence._fields)}d", self._state))

    def next_interval(self, sample: list[float]) -> None:
        """Records the weights after a synchronization."""
        library().hold.hki_replacement_next_interval(self._state)
        self.sample, self.backward = sample, None
