# SPDX-License-Identifier: Apache-2.0
"""`hocket why` and `hocket top` on several hosts."""

import os
import shutil
import signal
import time

import pytest
import testbed
from flight_jobs import Job, await_cause
from isolation import shell
from job import wait_until


@pytest.fixture(scope="module", autouse=True)
def hosts():
    """Each case has two of them."""
    try:
        testbed.create(12)
    except SystemExit:
        pytest.skip("emulated hosts need root and iproute2")


def answer_from_copy(job):
    """Nobody is asked over the network about a copy, so it shows only what the first host saw."""
    copy = shutil.copytree(job.records(job.hosts[0]), job.folder / "copy", dirs_exist_ok=True)
    return job.ask("why", copy)


def delay_second_frames(host):
    """By 10 ms. With so small a burst, testbed.shape would drop large packets like a wrong MTU."""
    limit = "htb rate 80kbit burst 1 cburst 1 quantum 1500"
    devices = {f"host{host}": "eth0"}
    if os.path.exists("/run/netns/switch"):  # links with emulated latency have none
        devices["switch"] = f"port{host}"
    for space, device in devices.items():
        shell(f"""
            tc -n {space} qdisc replace dev {device} root handle 1: htb default 1
            tc -n {space} class add dev {device} parent 1: classid 1:1 {limit}""")


@pytest.mark.slow
def test_a_stopped_rank_behind_a_slow_link():
    """A heartbeat that is still in flight must not make it look unreachable."""
    with Job("late", victim=1, hosts=[10, 11]) as job:
        job.await_output()
        job.await_cause("late", [1])
        # The copy lacks the record that shows that rank 1 is not blocked itself.
        await_cause(lambda: answer_from_copy(job), "other", [], "waited for rank 1")
        delay_second_frames(10)
        job.processes[1].signal(signal.SIGSTOP)
        await_cause(lambda: answer_from_copy(job), "stopped", [1], previous="other")
        for _ in range(40):
            assert answer_from_copy(job)["cause"] == "stopped"
            time.sleep(0.05)


def test_an_exit_code_reaches_other_hosts():
    with Job("error", victim=1, hosts=[8, 9]) as job:
        job.wait()
        assert "it exited with code 5" in job.await_cause("died", [1])["summary"]


def test_late_then_stopped_then_killed():
    with Job("late", hosts=[0, 0, 1, 1]) as job:
        job.await_output()
        answer = job.await_cause("late", [2])
        assert answer["partial"] is None and "barrier #20" in answer["advice"], answer
        assert [r["host"] for r in answer["ranks"]] == ["host0", "host0", "host1", "host1"]
        job.processes[2].signal(signal.SIGSTOP)
        job.await_states(["waiting", "waiting", "stopped", "waiting"])
        job.processes[2].signal(signal.SIGKILL)
        job.wait()
        assert "records of only 2 of 4 ranks" in job.await_cause("died", [2])["partial"]
        assert not list(job.records(0).glob("*.hkpeers"))
        assert job.await_cause("died", [2], "", job.records(0), job.records(1))["partial"] is None


def test_the_local_rank_is_stopped():
    with Job("stop", victim=0, hosts=[2, 3]) as job:
        job.await_output()
        job.await_cause("stopped", [0], "rank 1 has wait")
        # Without the key, the remote rank tells nothing.
        (peers,) = job.records(2).glob("*.hkpeers")
        assert peers.stat().st_mode & 0o777 == 0o600
        with peers.open("r+b") as file:
            has_key = any(file.read(16)[8:])
            file.write(bytes(32))
        if not has_key:
            pytest.skip("a query with a wrong key needs libcrypto")
        assert job.ask("why")["ranks"][1]["call"] is None


def test_a_cycle_without_libcrypto():
    with Job("order", victim=1, hosts=[4, 5], HOCKET_LIBCRYPTO="off", HOCKET_SECURITY="off") as job:
        job.await_output()
        assert job.await_cause("wait_cycle", [0, 1])["partial"] is None


def test_why_says_that_it_lacks_libcrypto(monkeypatch):
    with Job("late", victim=1, hosts=[4, 5]) as job:
        job.await_output()
        if "OpenSSL 1" not in job.hocket("info"):  # which has no such setting
            fips = "openssl_conf = a\n[a]\nalg_section = b\n[b]\ndefault_properties = fips=yes\n"
            (job.folder / "fips.cnf").write_text(fips)
            monkeypatch.setenv("OPENSSL_CONF", str(job.folder / "fips.cnf"))
            assert "cannot ask other hosts in FIPS mode" in job.hocket("why")
        monkeypatch.setenv("HOCKET_LIBCRYPTO", "off")
        for command in ["why"], ["top", "--once"]:
            assert "cannot ask other hosts without libcrypto" in job.hocket(*command)


def test_a_partition():
    if not shutil.which("iptables-restore"):
        pytest.skip("needs iptables")
    with Job("loop", hosts=[6, 6, 7, 7]) as job:
        job.await_output()
        # With a high latency, the probe may leave the rate unknown.
        top = ["top", "--link-rate=1gbit"] if "TESTBED_LINK" in os.environ else ["top"]
        wait_until(
            lambda: job.ask(*top)["ranks"], lambda r: r[3]["link_utilization"], interval_s=0.1
        )
        testbed.cut(7)
        assert "(host host7) are unreachable" in job.await_cause("unreachable", [2, 3])["summary"]
