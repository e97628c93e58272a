# SPDX-License-Identifier: Apache-2.0
"""A sample of the progress tests: whatever ends on Gloo must end in its place."""

import itertools
import os

import pytest

pytest.importorskip("torch")

from differential.progress import generator, late_rank
from differential.progress.campaign import BACKENDS, Campaign
from sample import FULL, sample

PYTHON_ONLY = os.environ.get("HOCKET_TORCH_BACKEND") == "python"
# `make suite NAME=torch-progress` runs each number of ranks on each layout.
JOBS = {3: ("tcp-threads", "hosts"), 4: ("host", "tcp", "threads"), 5: ("sites", "detected-sites")}


def late_ranks(ranks):
    """Favors the calls in which Gloo lets ranks return early."""
    cases = list(late_rank.cases(ranks))
    rooted = [case for case in cases if case.step.operation in late_rank.ROOTED]
    small = [case for case in rooted if case.step.shape[0] < late_rank.HUGE_ELEMENTS]
    empty = [case for case in cases if case.step.shape == (0,)]
    return sample(small, 24, "rooted") + sample(empty, 6, "empty")


def programs(ranks):
    drawn = [program for program in map(generator.draw, range(150)) if program.ranks == ranks]
    return sample(drawn, 8, "programs")


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("ranks", JOBS)
def test_whatever_ends_on_gloo_ends_in_its_place(ranks):
    campaign = Campaign(["python"] if PYTHON_ONLY else BACKENDS)
    cases = late_ranks(ranks) + programs(ranks)
    layouts = [JOBS[ranks]] if FULL else [[layout] for layout in JOBS[ranks]]
    for failure in campaign.failures(ranks, list(zip(cases, itertools.cycle(layouts)))):
        pytest.fail(failure, pytrace=False)
    assert campaign.counts["end on Gloo"] > 0.9 * len(cases)
