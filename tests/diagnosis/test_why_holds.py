# SPDX-License-Identifier: Apache-2.0
"""`hocket why` and timeouts name the call that holds back another of its rank."""

from __future__ import annotations

import pytest
from flight_jobs import SCRIPTED_RANK, Job
from job import wait_until

# The script of two ranks, and the explanation. All calls with mode=2 use one buffer.
HOLDS = {
    "receive": (
        "0:send size=1 peer=1 mode=2, 0:recv size=1 peer=1 mode=2,"
        "1:send size=1 peer=0, 1:recv size=1 peer=0",
        "On rank 0, send #1 f32[1] to rank 1 holds back recv #2 f32[1] from rank 1, because they "
        "use the same memory. If they are independent, give one of them a copy",
    ),
    "collective": (
        "0:send size=1 peer=1 mode=2, all_reduce size=1 mode=2",
        "On rank 0, send #1 f32[1] to rank 1 holds back all_reduce #1 f32[1] sum, because they "
        "use the same memory",
    ),
    "any_source": (
        "0:recv size=1 peer=-1 mode=1, 0:recv size=1 peer=1 mode=1, barrier, 0:wait,"
        "1:send size=1 peer=0, barrier",
        "On rank 0, recv #1 f32[1] from any rank took the message that recv #2 f32[1] from rank 1 "
        "waits for, because it was posted earlier. Give the two different tags",
    ),
    "channel": (
        "0:barrier mode=1, 0:barrier mode=1, 0:barrier, 1:recv size=1 peer=0",
        "On rank 0, barrier #1 holds back barrier #3, because they use the same channel",
    ),
}


def start(job: Job, hold: str, *first: str) -> None:
    lines = [*first, *(line.strip() for line in HOLDS[hold][0].split(","))]
    for rank in range(2):
        job.start([SCRIPTED_RANK, *lines], job.environment() | job.rank_variables(rank, 2))


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("hold", HOLDS)
def test_why(hold: str) -> None:
    with Job(ranks=2) as job:
        start(job, hold)
        wait_until(
            lambda: job.ask("why"), lambda a: a and a["cause"] == "wait_cycle", interval_s=0.1
        )
        assert HOLDS[hold][1] in " ".join(job.hocket("why").split())


@pytest.mark.parametrize("hold", ["receive", "collective", "channel"])
def test_timeout(hold: str) -> None:
    """Only rank 0 has a short timeout, so the other learns it from the report."""
    with Job(ranks=2) as job:
        start(job, hold, "0:timeout size=200")
        job.processes[0].wait()
        job.processes[1].wait()
        assert all(HOLDS[hold][1] in rank.output for rank in job.processes)
