# SPDX-License-Identifier: Apache-2.0
"""Hosts leave a job, fall silent and join it."""

import os
import signal
import time

import job
import pytest
import testbed
from isolation import hosts, isolated
from spot_job import PORT, SpotJob


@pytest.mark.parametrize("size, leaving, ranks", [(4, [0, 1], 1), (3, [0, 2], 2)])
@isolated
def test_hosts_that_leave_do_not_cost_the_quorum(size, leaving, ranks, build):
    hosts(size)
    with SpotJob(build) as spot:
        spot.begin(size, ranks, "")
        spot.notify(*leaving)
        staying = [host for host in range(size) if host not in leaving]
        spot.await_hosts(*staying, ranks=ranks * len(staying))
        assert spot.finish() == {host: 143 * (host in leaving) for host in range(size)}
        assert len(spot.models) == 1


@isolated
def test_the_same_hosts_cost_it_if_they_are_killed(build):
    hosts(4)
    with SpotJob(build) as spot:
        spot.begin(4, options="")
        for number in signal.SIGSTOP, signal.SIGKILL:
            for host in 0, 1:
                os.kill(spot.pids(host)[0], number)
        assert all(spot.finish().values()) and not spot.models
        assert "NoQuorum" in spot.launchers[2].output


@isolated
def test_a_job_grows_from_one_host_and_outlives_it(build):
    hosts(3)
    with SpotJob(build) as spot:
        spot.begin(1)
        spot.join(1, 0)
        spot.await_hosts(0, 1)
        spot.join(2, 1, options="-n 2")
        spot.await_hosts(0, 1, 2, ranks=4)
        spot.notify(0)
        spot.await_hosts(1, 2, ranks=3)
        os.kill(spot.pids(1)[0], signal.SIGKILL)  # its launcher was only told of host 0
        job.wait_until(lambda: len(spot.pids(1)) == 2)
        spot.await_hosts(1, 2, ranks=3)
        assert spot.finish() == {0: 143, 1: 0, 2: 0}
        assert len(spot.models) == 1


@isolated
def test_the_only_rank_of_the_first_host_is_respawned(build):
    hosts(3)
    with SpotJob(build) as spot:
        spot.begin(3)
        os.kill(spot.pids(0)[0], signal.SIGKILL)
        job.wait_until(lambda: len(spot.pids(0)) == 2)
        spot.await_hosts(0, 1, 2)
        with open(f"/proc/{spot.pids(0)[1]}/environ") as file:
            assert {"RANK=2", "WORLD_SIZE=3"} <= set(file.read().split("\0"))
        assert spot.finish() == {0: 0, 1: 0, 2: 0}


@isolated
def test_a_join_needs_the_secret_and_the_same_job(build, tmp_path):
    hosts(3)
    (secret := tmp_path / "secret").write_text("another secret " * 4)
    secret.chmod(0o600)
    with SpotJob(build) as spot:
        spot.begin(2)
        for arguments, variables, text in (
            ([], {"HOCKET_SECRET_FILE": secret}, "10.77.0.2 has another secret"),
            ([], {"HOCKET_SECRET_FILE": secret, "HOCKET_SECURITY": "off"}, "has another secret"),
            ([], {"HOCKET_JOB": "other"}, "HOCKET_JOB differs"),
            (["--rate", "0.5"], {}, "the script or its arguments differ"),
        ):
            refused = spot.join(2, 1, *arguments, **variables)
            assert refused.wait() == 3 and text in refused.output and not spot.pids(2)
        lost = spot.join(2, 2, HOCKET_INIT_TIMEOUT="200ms")
        assert lost.wait() == 3 and f"port {PORT + 2}: Connection refused" in lost.output
        same_line = f"-n 1 --min-ranks 1 --nodes 2 --node 1 --master {testbed.address(0)}:{PORT}"
        spot.launch(2, same_line, HOCKET_JOIN=1)
        spot.await_hosts(0, 1, 2)
        assert spot.finish() == {0: 0, 1: 0, 2: 0}


@isolated
def test_launchers_end_when_no_host_has_a_member(build):
    hosts(2)
    with SpotJob(build) as spot:
        spot.begin(2)
        for number in signal.SIGSTOP, signal.SIGKILL:
            for host in 0, 1:
                os.kill(spot.pids(host)[0], number)
        assert spot.finish() == {0: 137, 1: 137}
        assert "no host has a member of the job any more" in spot.launchers[0].output


@pytest.mark.slow
@isolated
def test_a_silent_host_is_excluded_and_comes_back(build):
    hosts(3)
    with SpotJob(build, HOCKET_TIMEOUT="1h") as spot:
        spot.begin(3)
        testbed.cut(0)
        spot.await_hosts(1, 2)
        job.wait_until(lambda: len(spot.pids(0)) == 2)
        testbed.restore(0)
        spot.await_hosts(0, 1, 2)
        assert spot.finish() == {0: 0, 1: 0, 2: 0}
        assert len(spot.models) == 1 and "NoQuorum" in spot.launchers[0].output


def exclude_silent_site(build, timeout_s, **variables):
    """Cuts off the three lowest of seven ranks. Returns the seconds until the others continue."""
    hosts(7)
    with SpotJob(build, **variables) as spot:
        spot.begin(7)
        for host in range(3):
            testbed.cut(host)
        begin = time.monotonic()
        job.wait_until(lambda: len(spot.members()) == 4, timeout_s=timeout_s, interval_s=0.1)
        return time.monotonic() - begin


@pytest.mark.full
@isolated
def test_the_timeouts_of_a_silent_site_run_together(build):
    """This takes two heartbeat timeouts. Waiting for each coordinator in turn would take four."""
    exclude_silent_site(build, 75, HOCKET_HEARTBEAT_TIMEOUT=20)
