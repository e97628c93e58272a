# SPDX-License-Identifier: Apache-2.0
"""Jobs on 3 to 6 hosts in two sites get kills, notices, silences and joins at random times.

Each must save one model, with the undisturbed weights. It may end without one only if it has lost
its quorum. No two sets of ranks may both make progress from the same step.
"""

import contextlib
import gc
import importlib
import itertools
import os
import signal
import time

import pytest
import testbed
from isolation import hosts, isolated, shell
from spot_job import SpotJob

EVENTS = "kill_rank kill_host notice notice_site silence partition join join join".split()
SPARES = 4


class Campaign:
    def __init__(self, spot):
        self.spot = spot
        self.failed, self.noticed, self.killed_pids = set(), set(), set()

    def live(self):
        gone = self.failed | self.noticed
        return [h for h, p in self.spot.launchers.items() if h not in gone and p.code is None]

    def kill_rank(self, host):
        for pid in self.spot.pids(host)[-1:]:
            self.killed_pids.add(pid)
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def kill_host(self, host):
        self.failed.add(host)
        self.spot.launchers[host].signal(signal.SIGKILL)

    def notice(self, host):
        self.noticed.add(host)
        self.spot.notify(host)

    def notice_site(self, host):
        for other in self.live():
            if other % 2 == host % 2:
                self.notice(other)

    def silence(self, host):
        self.failed.add(host)
        testbed.cut(host)

    def partition(self, host):
        self.failed |= {other for other in self.spot.launchers if other % 2}
        shell("ip -n switch link set up1 nomaster")

    def join(self, host):
        self.spot.join(len(self.spot.launchers), host)

    def may_end(self):
        """Returns whether the last members may have been left without a quorum."""
        members = self.spot.members()
        pids = {host: set(self.spot.pids(host)) for host in self.spot.launchers}
        lost = self.killed_pids.union(*(pids[host] for host in self.failed))
        left = set().union(*(pids[host] for host in self.noticed))
        # A rank that was joining may count too.
        joining = (lost & set().union(*pids.values())) - set().union(*self.spot.steps())
        survivors, failures = set(members) - lost - left, len(lost & set(members)) + len(joining)
        return len(survivors) <= failures


@pytest.fixture(autouse=True)
def import_once(pytestconfig):
    """Ranks are then forked, see fork_server.py."""
    if pytestconfig.option.spot_api == "torch":
        for name in "torch", "torch._dynamo", "hocket.torch":
            importlib.import_module(name)
        gc.freeze()


@isolated
def test_random_events(spot_job, chance, build, pytestconfig):
    size = chance.randint(3, 6)
    hosts(size + SPARES)
    testbed.add_uplinks([host % 2 for host in range(size + SPARES)], "200mbit", round_trip_ms=8)
    with SpotJob(build, pytestconfig.option.spot_api) as spot:
        spot.begin(size)
        campaign, done = Campaign(spot), []
        for event in chance.choices(EVENTS, k=chance.randint(2, SPARES)):
            time.sleep(chance.choice((0.05, 1, 4)) * chance.random())
            if not (live := campaign.live()):
                break
            is_spared = len(live) < 3 and chance.random() < 0.8  # most jobs should survive
            done.append(("join" if is_spared else event, chance.choice(live)))
            getattr(campaign, done[-1][0])(done[-1][1])
        print(size, "hosts:", *done, flush=True)
        time.sleep(6 * chance.random())
        codes = spot.finish()
        steps = spot.steps()
        summary = [(min(numbers), max(numbers), len(pids)) for pids, numbers in steps.items()]
        for a, b in itertools.combinations(steps.values(), 2):
            assert len(a & b) <= 2, f"two parts have continued: {summary}"
        assert len(spot.models) == 1 or (not spot.models and campaign.may_end()), summary
        if spot.models:
            last = [h for h in codes if set(spot.pids(h)) & set(spot.members())]
            assert not any(codes[h] for h in last if h not in campaign.failed | campaign.noticed)
        else:
            assert all(codes.values())
        if report := pytestconfig.option.spot_report:
            with open(report, "a") as file:
                print(spot_job, len(spot.models), size, done, summary, file=file)
