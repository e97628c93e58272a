# SPDX-License-Identifier: Apache-2.0
"""Groups of one size give the same bits, however each is placed."""

import pytest

pytest.importorskip("torch")

from differential.siblings import Siblings, compare, draw
from sample import sample

STEPS = (
    ("all_reduce", "float32", 100),
    ("all_reduce", "bfloat16", 3000),
    ("all_reduce", "float32", 100000),
    ("coalesced", "float32", 20000),
    ("reduce_scatter", "float32", 30000),
    ("reduce", "float64", 5000),
)


@pytest.mark.parametrize(
    "hosts, members, origin, by_name",
    [
        ((0, 0, 0, 1, 1, 1), ((0, 2, 4), (1, 3, 5)), "derived", False),
        ((0, 0, 0, 0, 1, 1), ((0, 1, 2), (3, 4, 5)), "options", True),
        ((0, 0, 0, 0, 1, 1), ((0, 1, 2), (3, 4, 5)), "foreign", False),
    ],
)
def test_groups_on_uneven_hosts(hosts, members, origin, by_name):
    assert not compare(Siblings(hosts, (), members, origin, STEPS), by_name=by_name)


@pytest.mark.slow
@pytest.mark.parametrize("seed", sample(range(60), 3, "siblings"))
def test_random_programs(seed):
    assert not compare(draw(seed), by_name=seed % 2 == 1)
