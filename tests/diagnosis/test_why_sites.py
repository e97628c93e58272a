# SPDX-License-Identifier: Apache-2.0
"""`hocket why`, `top` and the library's warnings tell a faulty uplink from a faulty host."""

import contextlib

import job
import pytest
import testbed
from flight_jobs import SCRIPTED_RANK, Job
from isolation import hosts, isolated, shell


def by_name(host, site):
    return {"HOCKET_SITE": site}


def by_slurm(host, site):
    return {
        "SLURM_TOPOLOGY_ADDR": f"{site}.host{host}",
        "SLURM_TOPOLOGY_ADDR_PATTERN": "switch.node",
    }


@contextlib.contextmanager
def summing(sites, source, uplink_rate):
    """Yields a job in a loop of large sums. `sites` has a letter for each host."""
    hosts(len(sites), "400mbit")
    testbed.add_uplinks([ord(site) - ord("a") for site in sites], uplink_rate)
    call = "all_reduce size=524288"
    with Job(hosts=list(range(len(sites))), HOCKET_LOSSLESS="off", HOCKET_STALL="4s") as ranks:
        ranks.start_ranks(
            [SCRIPTED_RANK, call, call, "print ready", call, "repeat size=1"],
            [job.emulated(host) for host in ranks.hosts],
            lambda host: ranks.environment(host) | source(host, sites[host]),
        )
        ranks.await_output()
        yield ranks


def await_network(ranks, command, accept):
    return job.wait_until(
        lambda: ranks.ask(command),
        lambda answer: "network" in answer and accept(answer["network"]),
        interval_s=0.3,
    )


@pytest.mark.slow
@pytest.mark.parametrize(("sites", "source"), [("aaab", by_name), ("abaab", by_slurm)])
@isolated
def test_a_slow_uplink(sites, source):
    with summing(sites, source, "10mbit") as ranks:
        for command in "why", "top":
            answer = await_network(ranks, command, lambda found: found.get("sites") == ["a", "b"])
            assert "The uplink between site a and site b is" in f"{answer}", answer
            assert not answer["culprits"], answer


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(("sites", "named"), [("aaab", ["a", "b"]), ("abcabc", ["b"])])
@isolated
def test_a_cut_uplink(sites, named):
    with summing(sites, by_name, "400mbit") as ranks:
        shell("ip -n switch link set down1 nomaster")
        answer = await_network(
            ranks, "why", lambda found: (found["fault"], found.get("sites")) == ("silent", named)
        )
        assert (answer["cause"], answer["culprits"]) == ("network", []), answer
        job.wait_until(lambda: ranks.processes[0].output, lambda log: "The uplink " in log)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["slow", "silent"])
@isolated
def test_a_faulty_host_within_its_site(fault):
    with summing("abab", by_name, "40mbit") as ranks:
        if fault == "slow":
            testbed.shape(1, "4mbit", burst="32k")
        else:
            shell("ip -n switch link set port1 nomaster")
        answer = await_network(ranks, "why", lambda found: found["hosts"] == ["host1"])
        assert "The network link of host1 is" in f"{answer}", answer
        assert "sites" not in answer["network"], answer
