# SPDX-License-Identifier: Apache-2.0
"""Live loads and rates, and the verdicts that follow from them. ./run runs these pytest cases.

They borrow their jobs from the tests, which check the same decisions on constructed figures.
"""

from __future__ import annotations

import importlib
import math
import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import job
import testbed
from common import ROOT
from delay_switch import Link
from isolation import hosts, isolated, need, second_network, shell

ROUNDS = 20  # of each healthy job
SPIN = ["sh", "-c", "while :; do :; done"]
TERMINAL = os.dup(1)  # an isolated case's own output goes to a log


def borrow(folder: str, name: str) -> Any:
    sys.path.append(str(ROOT / "tests" / folder))
    return importlib.import_module(f"test_{name}")


ddp = borrow("diagnosis", "trace_ddp")
doctor = borrow("diagnosis", "doctor")
links = borrow("latency", "links")
networks = borrow("deployment", "networks")
probe = borrow("python", "link_probe")
sites = borrow("python", "sites")
spot = borrow("recovery", "spot_hosts")
top = borrow("diagnosis", "top")
on_hosts = doctor.on_hosts


def show(what: str, measured: object, expected: str) -> None:
    os.write(TERMINAL, f"\n{what}: {measured}\n  expected: {expected}\n".encode())


def within(what: str, figures: Sequence[float], low: float, high: float) -> None:
    show(what, ", ".join(f"{figure:.3g}" for figure in figures), f"{low:.3g} to {high:.3g}")
    assert figures and all(low <= figure <= high for figure in figures), (what, figures)


def verdict(report: Any, name: str, pattern: str) -> None:
    """No other item of doctor's report may be a problem."""
    item = report.items[name]
    show(name, f"{item['verdict']} {item['measured']}", pattern)
    report.says(**{name: pattern}).without(name).expect()


def prioritize() -> None:
    """Keeps other programs from delaying the ranks: doctor does not blame a link on busy hosts."""
    os.setpriority(os.PRIO_PROCESS, 0, -15)


# ---- hocket doctor: CPUs


def mock_affinity(folder: Path) -> str:
    """Returns a command after which programs see 8 CPUs."""
    body = "{ __builtin_memset(set, 0, n); *set = -1; return 0; }"
    source = f"int sched_getaffinity(int pid, unsigned long n, char *set) {body}"
    shell(f"echo '{source}' | cc -shared -fPIC -xc -o {folder}/cpus.so -")
    return f"export LD_PRELOAD={folder}/cpus.so"


@isolated
def test_a_core_or_the_link_is_the_limit(tmp_path: Path) -> None:
    def limit(report: Any, pattern: str) -> None:
        show("cpu_limit", report.items["cpu_limit"]["measured"], pattern)
        report.says(cpu_limit=pattern)

    doctor.two_cpus()
    hosts(2)
    many = mock_affinity(tmp_path)
    limit(on_hosts([0, 1, 0, 1]), "^ok rank . .* sends .* with 1 thread at")
    limit(on_hosts([0, 1]), "^ok .* 1 thread .* CPU is the limit.* it has 2")
    limit(on_hosts([0, 1], f"{many} HOCKET_THREADS=1"), "^problem .*HOCKET_THREADS=2")
    limit(on_hosts([0, 1], many), "with 4 threads")
    for host in range(2):
        testbed.shape(host, "2800mbit")  # `auto` takes one thread here only in the clear
    limit(on_hosts([0, 1], many), "^ok .* 4 threads .* CPU is not the limit")
    clear = f"{many} HOCKET_SECURITY=secret"
    limit(on_hosts([0, 1], clear), "^ok .* 1 thread .* CPU is not the limit")


@isolated
def test_idle_host_and_low_priority_load() -> None:
    need("umount /proc/stat", "mount namespaces")
    for _ in range(ROUNDS):
        verdict(doctor.local(options="-n 2"), "cpu_load", "^ok")
    os.sched_setaffinity(0, doctor.two_cpus()[:1])
    with job.Job() as others:
        others.start(["nice", "-n", "19", *SPIN])
        verdict(doctor.local(), "cpu_load", r"^ok other programs use (100|9\d) %")


# ---- hocket doctor: links


@isolated
def test_equal_networks() -> None:
    hosts(2)
    second_network()
    for _ in range(ROUNDS):
        verdict(on_hosts([0, 1, 0, 1]), "network", "^ok")


@isolated
def test_equal_links() -> None:
    """Without nominal rates, the hosts are compared with each other."""
    hosts(3, "400mbit")
    for _ in range(ROUNDS):
        verdict(on_hosts([0, 1, 2]), "bandwidth", "^skipped .* achieves")
        report = on_hosts([0, 1], options="--link 400mbit")
        verdict(report, "bandwidth", "^(ok|skipped) .* % of the nominal 400 Mbit/s")


@isolated
def test_below_nominal_rate() -> None:
    hosts(2, "200mbit")
    prioritize()
    report = on_hosts([0, 1], options="--link 10gbit")
    verdict(report, "bandwidth", r"^problem .* \d+ Mbit/s, \d+ % of the nominal 10 Gbit/s")
    report = on_hosts([0, 1], doctor.mock_nic(25000, under="lower_enp1/"))
    verdict(report, "bandwidth", "^problem eth0 of .* % of the nominal 25 Gbit/s")


@isolated
def test_busy_hosts() -> None:
    """A rank with a small share of its CPU cannot tell a slow link."""
    need("grep -q ' [1-9][0-9]*$' /proc/$$/schedstat", "scheduler statistics")
    hosts(2, "400mbit")
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    with job.Job() as load:
        load.start(SPIN)
        report = on_hosts([0, 1], "renice 5 $$ > /dev/null", "--link-rate 1gbit")
    verdict(report, "bandwidth", "^skipped .* waited for a CPU")


@isolated
def test_one_slow_host() -> None:
    hosts(3)
    testbed.shape(2, "50mbit", burst="32k")
    prioritize()
    verdict(on_hosts([0, 1, 2]), "bandwidth", r"^problem eth0 of rank 2 \(host host2\) achieves")


@isolated
def test_faster_network() -> None:
    hosts(2, "100mbit")
    prioritize()
    second_network()
    remedy = "HOCKET_SOCKET_IFNAME=10.88.0.0/24"
    verdict(on_hosts([0, 1]), "network", rf"^problem .* 10.77.0.0/24 \(eth0\).*set {remedy} ")
    verdict(on_hosts([0, 1], f"export {remedy}"), "network", r"^ok the job uses 10.88.0.0/24")


# ---- Sites


def of_sites(report: Any, pattern: str) -> list[float]:
    return [float(n) for n in re.findall(pattern, report.items["sites"]["measured"])]


def uplinks(report: Any, most_mbit: float) -> None:
    verdict(report, "bandwidth", "^(ok|skipped)")
    within("uplinks, Mbit/s", of_sites(report, r"uplink (\S+) Mbit/s"), 0, most_mbit)


@isolated
def test_a_slow_uplink_is_not_a_slow_host() -> None:
    prioritize()
    uplinks(doctor.named_sites(), 25)


@isolated
def test_an_uplink_that_is_faster_than_a_host() -> None:
    prioritize()
    uplinks(doctor.slurm_sites(), 110)


@isolated
def test_detected_sites() -> None:
    need("unshare --net --mount ip tuntap add mode tap", "emulated hosts with a delay")
    testbed.create(4, links=[Link(delay_ms=10, mbit=50, site=1 + host % 2) for host in range(4)])
    prioritize()
    report = on_hosts(range(4))
    show("sites", report.items["sites"]["measured"], "host0 with host2, and host1 with host3")
    report.says(
        sites=r"^ok 2 detected: site 0 \(host0, host2\): uplink .*; site 1 \(host1, host3\): "
        r"uplink .* \| set HOCKET_SITE"
    )
    within("round trips, ms", of_sites(report, r"round trip (\S+) ms"), 40, math.inf)


@isolated
def test_a_gap_in_the_round_trips_shows_the_sites() -> None:
    sites.create("ababba", round_trip_ms=20)
    for way in "auto", "unset":

        def work(comm: Any, sums: bool = way == "auto") -> None:
            sites.check_crossings(comm, 2, sums=sums)

        variables = sites.variables_of("ababba", way)
        output = sites.output_of(variables, work, emulated=True, HOCKET_DEBUG="INFO")
        found = re.findall(r"\w+ site .*has \d+ hosts", output)
        show(f"HOCKET_SITE {way}", ", ".join(found), "2 sites of 3 hosts")


@isolated
def test_a_silent_site_is_excluded(build: Path) -> None:
    within("seconds", [spot.exclude_silent_site(build, 120)], 0, 30)


# ---- The link probe


@isolated
def test_probe_adds_streams_where_flows_are_limited(tmp_path: Path, build: Path) -> None:
    streams = networks.streams_where_flows_are_limited(tmp_path / "tune", build)
    within("streams per peer", [streams], 4, math.inf)


@isolated
def test_a_slower_link_is_found_beside_calls() -> None:
    rates = probe.rates_beside_calls()
    within("the slow link, MB/s", [rates["host2"]], 0, (rates["host0"] - 1) / 2)


@isolated
def test_groups_that_probe_together_find_the_whole_rate() -> None:
    within("MB/s", probe.rates_of_groups_that_probe_together(), 26, 74)


@isolated
def test_groups_of_one_process_share_a_probe() -> None:
    within("probed, MB", [probe.probed_bytes_of_eight_groups() / 1e6], 0, 3.5)


@isolated
def test_compression_does_not_raise_the_probed_rate() -> None:
    links.create([Link(mbit=100)] * 2)
    output = links.run([0, 1], HOCKET_LOSSLESS="on", HOCKET_WIRE="auto")
    output += links.run([0, 1], probe.learn)
    within("MB/s", [int(rate) for rate in re.findall(r"(\d+) MB/s", output)], 0, 49)


# ---- hocket top, and traces of DDP


def test_rates_of_top() -> None:
    ranks = top.steady_rates()
    in_calls = [r["latency_seconds"] * r["calls_per_second"] for r in ranks]
    within("sent / payload", [r["traffic"] for r in ranks], 4 / 3 - 0.1, 4 / 3 + 0.1)
    within("computing - sleeping", [r["computing"] - r["sleeping"] for r in ranks], -0.1, 0.1)
    within("computing + in calls", [r["computing"] + c for r, c in zip(ranks, in_calls)], 0.9, 1.1)


def test_bursty_loaders(tmp_path_factory: Any) -> None:
    for model in ddp.MODELS:
        for loader in ddp.LOADERS:
            checks = ddp.train_with_bursts(tmp_path_factory.mktemp("trace"), loader, model)
            turns = "" if loader == "all every fourth" else "take turns"
            ddp.expect(checks, "straggler", "ok", turns)
        checks = ddp.train(tmp_path_factory.mktemp("trace"), 3, model, ddp.straggler_pause_s)
        ddp.expect(checks, "straggler", "problem", "give rank 1")
