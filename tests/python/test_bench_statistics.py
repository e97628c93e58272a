# SPDX-License-Identifier: Apache-2.0
"""The benchmark drivers interleave their runs, and mark only differences beyond noise."""

import runpy
from pathlib import Path

import pytest

common = runpy.run_path(str(Path(__file__).resolve().parents[2] / "bench/common.py"))


@pytest.mark.parametrize(
    "baseline, shown",
    [
        ([2.0] * 5, "2.00"),
        ([0.9] * 5, "**0.90**"),
        ([0.97] * 5, "~0.97"),
        ([0.5], "~0.50"),
        ([0.9] * 4 + [1.1], "~0.90"),
        ([0.9] * 10 + [3.0], "**0.90**"),
        ([0.9] * 9 + [3.0] * 2, "~0.90"),
    ],
)
def test_noise(baseline, shown):
    assert str(common["speedup"](baseline, [1.0] * len(baseline))) == shown


def test_rounds_rotate():
    clock = iter(range(6))
    turns = common["interleave"]("abc", 2, lambda _: next(clock))
    assert turns == {"a": [0, 5], "b": [1, 3], "c": [2, 4]}
