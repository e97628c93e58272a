# SPDX-License-Identifier: Apache-2.0
"""A call on worker threads is one call for timeouts, `hocket why` and traces."""

import json
import re
import signal
from pathlib import Path

import job
import pytest
from flight_jobs import SCRIPTED_RANK, Job

COUNT = 1 << 20
CALL = f"all_reduce size={COUNT}"
VARIABLES = {
    "HOCKET_THREADS": 4,
    "HOCKET_THREAD_BYTES": "64K",
    "HOCKET_DEBUG": "INFO",
    "HOCKET_DEBUG_SUBSYS": "TUNING",
}


def start(ranks, *lines):
    command = [SCRIPTED_RANK, *lines]
    return ranks.start_ranks(command, [job.local] * 3, lambda rank: ranks.environment())


def blocked_signals(pid):
    texts = [file.read_text() for file in Path(f"/proc/{pid}/task").glob("*/status")]
    others = [text for text in texts if not re.search(rf"^Pid:\s*{pid}$", text, re.MULTILINE)]
    return [int(re.search(r"SigBlk:\s*(\w+)", text)[1], 16) for text in others]


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["auto", "tcp"])
def test_a_rank_stops_while_workers_run(transport):
    with Job(HOCKET_TRANSPORT=transport, HOCKET_TIMEOUT="4s", **VARIABLES) as ranks:
        *others, victim = start(ranks, CALL, "repeat size=1")
        job.wait_until(lambda: "threads: 4" in victim.output + victim.errors)
        masks = blocked_signals(victim.pid)
        wanted = sum(1 << number - 1 for number in (signal.SIGINT, signal.SIGTERM, signal.SIGALRM))
        assert len(masks) >= 3 and all(mask & wanted == wanted for mask in masks)
        victim.signal(signal.SIGSTOP)
        ranks.await_cause("stopped", {2})
        for rank in others:
            assert rank.wait() == 3
            assert re.search(r"all_reduce #\d+.*rank 2\b", rank.output + rank.errors)


def test_a_trace_has_one_operation_per_call(tmp_path):
    with Job(HOCKET_TRACE=tmp_path, **VARIABLES) as ranks:
        start(ranks, CALL, "repeat size=1 times=4")
        assert ranks.wait() == [0] * 3 and "threads: 4" in ranks.log()
        ranks.hocket("trace", tmp_path, "-o", tmp_path / "timeline.json")
    events = json.loads((tmp_path / "timeline.json").read_text())["traceEvents"]
    calls = sorted((e["pid"], e["args"]["seq"]) for e in events if e.get("cat") == "call")
    assert calls == [(rank, seq) for rank in range(3) for seq in range(1, 6)]
