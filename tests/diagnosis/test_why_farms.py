# SPDX-License-Identifier: Apache-2.0
"""`hocket why` explains a task farm whose master receives from any source in vain."""

from __future__ import annotations

import pytest
from flight_jobs import SCRIPTED_RANK, Job

RECEIVE, RECEIVE_ANY, REPLY = "recv size=1 peer=0", "recv size=1 peer=-1", "send size=1 peer=0"
IDLE, DONE = [RECEIVE, REPLY, RECEIVE], [RECEIVE, REPLY, "destroy"]
PARTS = [RECEIVE, *[f"{RECEIVE} tag=5"] * 2]
# What worker 2 does, what workers 1 and 3 do, and the cause, culprits and words of the answer.
FARMS = {
    "skips": ([RECEIVE, RECEIVE], IDLE, "missing_call", [2], "Rank 2 received from rank 0 twice"),
    "leaves": ([RECEIVE, "destroy"], IDLE, "missing_call", [2], "Rank 2 has left"),
    "all_leave": ([RECEIVE, "destroy"], DONE, "missing_call", [1, 2, 3], "Ranks 1-3 have left"),
    "late": ([RECEIVE, "sleep"], [*DONE, "sleep"], "late", [2], "is late"),
    "all_reply": (IDLE, IDLE, "missing_call", [0, 1, 2, 3], "a receive too many"),
    "any": ([RECEIVE_ANY] * 2, [RECEIVE_ANY, REPLY, RECEIVE_ANY], "missing_call", [2], "twice"),
    "parts": ([*PARTS, RECEIVE], [*PARTS, REPLY, RECEIVE], "missing_call", [2], "twice"),
    "tag": ([RECEIVE, f"{REPLY} tag=7"], IDLE, "different_call", [0, 2], "with another tag"),
}


@pytest.mark.full(after=4)
@pytest.mark.parametrize("farm", FARMS)
@pytest.mark.parametrize("transport", ["auto", "tcp"])
def test_why(farm: str, transport: str) -> None:
    faulty, others, cause, culprits, words = FARMS[farm]
    tags = [0, 5, 5] if farm == "parts" else [0]
    master = [f"send size=1 peer={worker} tag={tag}" for worker in (1, 2, 3) for tag in tags]
    master += [RECEIVE_ANY] * 4
    scripts = master, others, faulty, others
    lines = [f"{rank}:{line}" for rank, script in enumerate(scripts) for line in script]
    with Job(HOCKET_TRANSPORT=transport) as job:
        for rank in range(4):
            job.start([SCRIPTED_RANK, *lines], job.environment() | job.rank_variables(rank, 4))
        job.await_cause(cause, culprits)
        assert words in " ".join(job.hocket("why").split())
