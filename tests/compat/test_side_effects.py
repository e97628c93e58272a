# SPDX-License-Identifier: Apache-2.0
"""Release 0.5 changed its host program. It proves the comparison with Gloo."""

from __future__ import annotations

import json
import signal
import sys

import pytest
from job import Job, local, wait_until
from process_state import differences, states_on, states_on_gloo
from releases import Release, build_release


@pytest.fixture
def release(new: Release) -> Release:
    return build_release("0.5", new.build / "releases")


def test_the_comparison_finds_thread_handler_and_wrapper(release: Release) -> None:
    states = states_on("hocket", {**release.env, "HOCKET_TORCH_BACKEND": "python"})
    assert {"threads", "SIGTERM", "sys.exit"} <= differences(states_on_gloo(), states)
    assert "hocket-monitor" in states["during"]["threads"]


def test_why_still_reads_the_marks_of_its_handler(release: Release, new: Release) -> None:
    code = "import hocket, time; c = hocket.init(); c.barrier(); print(flush=True); time.sleep(99)"
    with Job({**release.env, "HOCKET_FLIGHT_RECORDER": "records"}) as job:
        ranks = job.start_ranks([sys.executable, "-c", code], [local] * 3)
        wait_until(lambda: all(rank.output for rank in ranks))
        ranks[1].signal(signal.SIGKILL)
        job.kill(grace_s=30)
    assert json.loads(new.hocket("why", "--json", "records"))["jobs"][0]["culprits"] == [1]
