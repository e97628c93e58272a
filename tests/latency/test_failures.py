# SPDX-License-Identifier: Apache-2.0
"""Failure reports, recovery and status queries over round trips of 40 to 300 ms."""

import sys
from pathlib import Path

import job
import pytest
import testbed

sys.path += [str(Path(__file__).parents[1] / folder) for folder in ("diagnosis", "recovery")]

import flight_jobs  # noqa: E402
import recovery_job  # noqa: E402

HOSTS = [job.emulated(host) for host in range(4)]
NEAR = pytest.param(40, marks=pytest.mark.sampled(2, group="near"))
FAR = [pytest.param(ms, marks=pytest.mark.sampled(1, group="far")) for ms in (150, 300)]


@pytest.fixture(scope="module")
def hosts():
    testbed.create(len(HOSTS), links=[testbed.Link()] * len(HOSTS))


@pytest.fixture(params=[NEAR, *FAR])
def variables(request, hosts):
    """Sets the round trip. The far cases also show that none of this needs the link probe."""
    testbed.set_links([testbed.Link(delay_ms=request.param / 4)] * len(HOSTS))
    return job.bootstrap_on(0) | ({"HOCKET_TUNE": "off"} if request.param > 40 else {})


def expect_failure(variables, script, *texts):
    """Runs the script between barriers. All ranks but rank 2 must fail and print the texts."""
    with job.Job(variables) as running:
        command = [flight_jobs.SCRIPTED_RANK, "clean_up", "barrier", "barrier", *script, "barrier"]
        ranks = running.start_ranks(command, HOSTS)
        for rank in ranks[:2] + ranks[3:]:
            assert rank.wait() == 3
            assert all(text in rank.output for text in texts)
            assert "not reachable" not in rank.output and "may have crashed" not in rank.output


@pytest.mark.parametrize("setting", [{}, {"HOCKET_HEARTBEAT_TIMEOUT": "3s"}])
def test_a_killed_rank_has_died(variables, setting):
    expect_failure(variables | setting, ["2:sigkill"], ") died")


def test_a_stopped_rank_is_reachable(variables):
    expect_failure(variables, ["timeout size=5000", "2:sigstop"], "which is stopped")


def test_a_broadcast_outlives_its_root(variables):
    script = ["broadcast size=300000 peer=2", "2:return", "print complete"]
    expect_failure(variables, script, "complete", "has exited")


def test_top_hears_from_all_ranks(variables):
    with flight_jobs.Job(hosts=[0, 1], **variables) as running:
        command = [flight_jobs.SCRIPTED_RANK, "barrier", "print ready", "sleep"]
        running.start_ranks(command, HOSTS[:2], running.environment)
        running.await_output()
        running.await_states(["computing"] * 2)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("victim", [0, 3])
def test_shrink_and_grow(build, variables, victim):
    """The other rank on the victim's host must stay a member."""
    variables["LONG_LINKS"] = 1
    with recovery_job.Job(build / "tests/recovery_rank", 5000, variables) as running:
        running.launch([HOSTS[host] for host in (0, 0, 1, 1, 2)])
        running.settle(running.members()[victim].kill())
        running.add(HOSTS[3])
        running.settle(0)
        assert len(running.members()) == 5
        running.finish()


def test_a_replacement_is_admitted(build, tmp_path, variables):
    command = [build / "bin/fault_tolerant", "--steps", 10, "--kill", "2@2"]
    with job.Job(variables | {"HOCKET_JOIN_DIR": tmp_path}) as running:
        new = running.start(command, {"HOCKET_JOIN": 1}, HOSTS[3])
        root = running.start_ranks(command, HOSTS[:3])[0]
        assert root.wait() == 0 and "nobody joined" not in root.output
        assert running.wait() == [0, 0, 0, -9] and "rank 2 of 3" in new.output
