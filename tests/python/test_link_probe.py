# SPDX-License-Identifier: Apache-2.0
"""The link probe follows the first large collective, and no program depends on its success."""

import ctypes
import os
import re
import signal
import time

import job
import numpy as np
import pytest
import testbed
from isolation import block, hosts, isolated

import hocket

VARIABLES = {
    "HOCKET_LIBRARY": os.environ["HOCKET_LIBRARY"],
    "HOCKET_DEBUG": "INFO",
    "HOCKET_DEBUG_SUBSYS": "TUNING",
    "HOCKET_LOSSLESS": "off",
}
LARGE = 1 << 16  # float32


def run(placement, work, codes=None, **variables):
    """Returns the output of all ranks, which must have no unexpected warning."""

    def main(host):
        testbed.enter(host)
        comm = hocket.init()
        work(comm)
        comm.destroy()

    with job.Job({**job.bootstrap_on(0), **VARIABLES, **variables}) as ranks:
        for rank, host in enumerate(placement):
            ranks.fork(lambda h=host: main(h), ranks.rank_variables(rank, len(placement)))
        assert ranks.wait(20) == (codes or [0] * len(placement))
        output = "".join(process.output for process in ranks.processes)
    assert codes or not re.search(r"WARN (?!.*no secret|HOCKET_WIRE)", output), output
    return output


def rate(comm):
    return comm._handle.routes().link_mb_per_s


def large_sum(comm, **options):
    return comm.all_reduce(np.ones(LARGE, np.float32), **options)


def learn(comm):
    for _ in range(2):
        assert (large_sum(comm) == comm.ranks).all()
    job.wait_until(lambda: rate(comm))


def wait_for_probe(comm, flag):
    """Returns once the last host has sent more than the first large call explains."""
    large_sum(comm)
    if comm.rank == comm.ranks - 1:
        job.wait_until(lambda: testbed.sent_bytes(comm.rank) > 450_000, interval_s=0.001)
        flag.touch()
    job.wait_until(flag.exists, interval_s=0.001)


@isolated
def test_small_calls_never_probe():
    def work(comm):
        for _ in range(20):
            comm.all_reduce(np.ones(100))
        assert not rate(comm)

    hosts(2)
    run([0, 1], work)
    assert testbed.sent_once_bytes(0) < 100_000


@isolated
def test_later_groups_reuse_the_rates():
    def work(comm):
        learn(comm)
        comm.barrier()
        before = testbed.sent_once_bytes(0)
        os.environ["HOCKET_PORT"] = str(int(os.environ["HOCKET_PORT"]) + 1)
        with hocket.init() as separate, comm.dup() as derived:
            assert rate(separate)
            for group in [separate, derived] * 3:
                large_sum(group)
        assert testbed.sent_once_bytes(0) - before < 6.6 * 4 * LARGE

    hosts(2, "400mbit")
    run([0, 1], work)


@isolated
def test_plans_change_at_the_same_call_and_keep_the_bits():
    def work(comm):
        x = np.random.default_rng(comm.rank).standard_normal(LARGE, np.float32)
        first = comm.all_reduce(x).tobytes()
        requests = []
        while len(requests) < 3 or not comm.all_reduce(np.array([rate(comm)]), op="min")[0]:
            time.sleep(0.01 * comm.rank)  # ranks are at different calls when they agree
            requests.append(comm.all_reduce(x, async_op=True))
        results = [request.wait() for request in requests] + [comm.all_reduce(x) for _ in range(3)]
        assert all(result.tobytes() == first for result in results)

    hosts(3, "1gbit")
    testbed.shape(2, "200mbit", burst="32k")
    assert "on host2, whose link has" in run([0, 0, 1, 2], work)


def rates_beside_calls():
    """Returns MB/s by host."""

    def work(comm):
        while not comm.all_reduce(np.array([rate(comm)]), op="min")[0]:
            large_sum(comm)

    hosts(3, "1gbit")
    testbed.shape(2, "200mbit", burst="32k")
    found = re.findall(r"on (\w+), whose link has (\d+)", run([0, 0, 1, 2], work))
    return {host: int(mb_per_s) for host, mb_per_s in found}


@pytest.mark.full
@isolated
def test_the_probe_finishes_beside_calls():
    assert set(rates_beside_calls()) == {"host0", "host1", "host2"}


@isolated
def test_large_calls_on_two_groups_in_opposite_orders():
    def work(comm):
        with comm.dup() as other:
            groups = [comm, other][:: -1 if comm.rank else 1]
            requests = [large_sum(group, async_op=True) for group in groups for _ in range(3)]
            assert all((request.wait() == 2).all() for request in requests)
            job.wait_until(lambda: rate(comm))

    hosts(2, "400mbit")
    run([0, 1], work)


@isolated
def test_a_late_rank_blocks_no_asynchronous_call(tmp_path):
    def work(comm):
        if comm.rank:
            job.wait_until((tmp_path / "issued").exists)
        requests = [large_sum(comm, async_op=True) for _ in range(4)]
        (tmp_path / "issued").touch()
        assert all((request.wait() == 2).all() for request in requests)
        job.wait_until(lambda: rate(comm))

    hosts(2, "400mbit")
    run([0, 1], work)


@isolated
def test_a_probe_that_cannot_connect_fails_no_call():
    """The chain of a broadcast does not need the pair of its ends."""

    def work(comm):
        with comm.group([1, 0, 2, 3]) as chain:
            for _ in range(4):
                x = np.full(LARGE, chain.rank, np.float32)
                assert not chain.broadcast(x, root=0, timeout=10).any()
            assert not rate(chain)

    hosts(4)
    for host, other in (1, 3), (3, 1):
        block(host, f"-s {testbed.address(other)} -j DROP")
    run(range(4), work)


@pytest.mark.parametrize("how", ["destroy", "exit", "abort", "kill", "fork"])
@isolated
def test_a_rank_ends_during_the_probe(how, tmp_path):
    def work(comm):
        wait_for_probe(comm, tmp_path / "flag")
        if how == "exit":
            ctypes.CDLL(None).exit(0)
        if how == "fork" and not os.fork():
            ctypes.CDLL(None).exit(0)
        if how == "fork":
            learn(comm)
        if how not in ("abort", "kill"):
            return
        if comm.rank == 2:
            comm.abort() if how == "abort" else os.kill(os.getpid(), signal.SIGKILL)
        with pytest.raises(hocket.Error, match="rank 2"):
            large_sum(comm)
        os._exit(3)

    hosts(3, "50mbit")
    run(range(3), work, {"abort": [3, 3, 3], "kill": [3, 3, -9]}.get(how))


@isolated
def test_a_rank_that_stops_during_the_probe_is_named(tmp_path):
    def work(comm):
        pids = comm.all_gather(np.array([os.getpid()]))
        wait_for_probe(comm, tmp_path / "flag")
        if comm.rank:
            os.kill(os.getpid(), signal.SIGSTOP)
        with pytest.raises(hocket.Timeout, match="all_reduce #3 .*rank 1"):
            large_sum(comm, timeout=1)
        os.kill(int(pids.flat[1]), signal.SIGKILL)
        os._exit(3)

    hosts(2, "50mbit")
    run([0, 1], work, [3, -9])


def drop_probes(host):
    """Their payload is zeros, which shows only without encryption."""
    zeros = f"-m string --algo kmp --hex-string |{'00' * 60}|"
    block(host, f"-p tcp {zeros} -m length --length 1400: -j DROP")


@isolated
def test_calls_resume_beside_a_stalled_probe():
    def work(comm):
        for timeout in 10, 2, 2:
            assert (large_sum(comm, timeout=timeout) == 2).all()
        assert not rate(comm)

    hosts(2)
    drop_probes(1)
    run([0, 1], work, HOCKET_SECURITY="secret")


@pytest.mark.slow
@pytest.mark.parametrize("how", ["to it", "both directions"])
@isolated
def test_a_host_that_is_cut_off_during_the_probe_is_named(how, tmp_path):
    def work(comm):
        wait_for_probe(comm, tmp_path / "flag")
        if not comm.rank:
            testbed.cut(1, how)
            with pytest.raises(hocket.Error) as error:
                large_sum(comm, timeout=5)
            (tmp_path / "done").touch()
            error.match("all_reduce #2 .* rank 1 .* not reachable")
        job.wait_until((tmp_path / "done").exists)
        os._exit(3)

    hosts(2, "50mbit")
    run([0, 1], work, [3, 3])


def rates_of_groups_that_probe_together():
    """Returns MB/s by rank."""

    def work(comm):
        with comm.split(comm.rank % 3) as pair:
            comm.barrier()
            learn(pair)
            os.write(1, b"pair has %d\n" % rate(pair))

    hosts(2, "400mbit")
    return list(map(int, re.findall(r"pair has (\d+)", run([0, 0, 0, 1, 1, 1], work))))


@pytest.mark.full
@isolated
def test_groups_that_probe_together_each_get_a_rate():
    assert len(rates_of_groups_that_probe_together()) == 6


def probed_bytes_of_eight_groups():
    """Their number depends on the times that the probe measures."""

    def work(comm):
        groups = [comm.split(0) for _ in range(8)]
        x = np.ones((len(groups), LARGE), np.float32)
        for request in [group.all_reduce(row, async_op=True) for group, row in zip(groups, x)]:
            request.wait()
        for group in groups:
            learn(group)
            group.destroy()

    hosts(2, "100mbit")
    run([0, 1], work)
    return testbed.sent_bytes(0) - 8 * 3 * 4 * LARGE


@isolated
def test_groups_of_one_process_all_get_the_rate():
    assert probed_bytes_of_eight_groups() > 0


@isolated
def test_a_short_timeout_on_one_rank_prevents_the_probe():
    def work(comm):
        for _ in range(4):
            large_sum(comm, timeout=9 if comm.rank else 60)
        assert not rate(comm)

    hosts(2)
    run([0, 1], work)
    assert testbed.sent_once_bytes(0) < 5 * 4 * LARGE


@isolated
def test_auto_gets_a_rate():
    def is_lossy(comm, **options):
        x = np.random.default_rng(0).standard_normal(LARGE // 4, np.float32)
        return (comm.all_reduce(x, **options) != 2 * x).any()

    def from_the_first_call(comm):
        with comm.dup() as derived:
            assert is_lossy(derived) and is_lossy(comm)

    def per_call(comm):
        job.wait_until(lambda: is_lossy(comm, wire="auto"))

    hosts(2, "400mbit")
    run([0, 1], from_the_first_call, HOCKET_WIRE="auto")
    run([0, 1], per_call)


@isolated
def test_auto_needs_no_rate_with_declared_sites():
    def work(comm):
        assert not rate(comm)

    hosts(2)
    run([0, 1], work, HOCKET_WIRE="auto", HOCKET_SITE="a")
