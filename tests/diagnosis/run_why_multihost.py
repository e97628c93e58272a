#!/usr/bin/env -S python3 -B
# SPDX-License-Identifier: Apache-2.0
"""`hocket why` and `hocket top` on several hosts. Usage: run_why_multihost.py BUILD/bin"""

import shutil
import signal
import sys
import time

from flight_jobs import Job, eventually, run_cases, testbed


def expect(job, cause, culprits, *arguments):
    return eventually(
        lambda: job.ask("why", *arguments),
        lambda answer: answer and (answer["cause"], answer["culprits"]) == (cause, culprits),
    )


def cause_in_copy(job):
    """Nobody is asked over the network about a copy, so it shows only what the first host saw."""
    copy = shutil.copytree(job.folder(job.first_host), job.work / "copy", dirs_exist_ok=True)
    return job.ask("why", copy)["cause"]


def a_stopped_rank_behind_a_slow_link():
    """A heartbeat that is still in flight must not make it look unreachable."""
    with Job("late", victim=1, hosts=[10, 11]) as job:
        job.await_ready()
        eventually(lambda: cause_in_copy(job), lambda cause: cause == "late")
        testbed.shape(10, "80kbit", burst="150")  # a second frame waits for 10 ms
        job.ranks[1].send_signal(signal.SIGSTOP)
        eventually(lambda: cause_in_copy(job), lambda cause: cause == "stopped")
        for _ in range(40):
            assert cause_in_copy(job) == "stopped"
            time.sleep(0.05)


def an_exit_code_reaches_other_hosts():
    with Job("error", victim=1, hosts=[8, 9]) as job:
        job.await_end()
        assert "it exited with code 5" in expect(job, "died", [1])["summary"]


def late_then_stopped_then_killed():
    with Job("late", hosts=[0, 0, 1, 1]) as job:
        job.await_ready()
        answer = expect(job, "late", [2])
        assert answer["partial"] is None and "barrier #20" in answer["advice"], answer
        assert [r["host"] for r in answer["ranks"]] == ["host0", "host0", "host1", "host1"]
        job.ranks[2].send_signal(signal.SIGSTOP)
        eventually(
            lambda: [r["state"] for r in job.ask("top")["ranks"]],
            lambda states: states == ["waiting", "waiting", "stopped", "waiting"],
        )
        job.ranks[2].kill()
        job.await_end()
        assert "records of only 2 of 4 ranks" in expect(job, "died", [2])["partial"]
        assert not list(job.folder(0).glob("*.hkpeers"))
        assert expect(job, "died", [2], job.folder(0), job.folder(1))["partial"] is None


def the_local_rank_is_stopped():
    with Job("stop", victim=0, hosts=[2, 3]) as job:
        job.await_ready()
        eventually(lambda: expect(job, "stopped", [0])["summary"], lambda s: "rank 1 has wait" in s)
        # Without the key, the remote rank tells nothing.
        (peers,) = job.folder(2).glob("*.hkpeers")
        assert peers.stat().st_mode & 0o777 == 0o600
        with peers.open("r+b") as file:
            has_key = any(file.read(16)[8:])
            file.write(bytes(32))
        if not has_key:
            print("SKIP: a query with a wrong key: needs libsodium")
            return
        assert job.ask("why")["ranks"][1]["call"] is None


def a_cycle_without_libsodium():
    with Job("order", victim=1, hosts=[4, 5], HOCKET_LIBSODIUM="off") as job:
        job.await_ready()
        assert expect(job, "wait_cycle", [0, 1])["partial"] is None


def a_partition():
    if not shutil.which("iptables-restore"):
        print("SKIP: a partition: needs iptables")
        return
    with Job("loop", hosts=[6, 6, 7, 7]) as job:
        job.await_ready()
        eventually(lambda: job.ask("top")["ranks"], lambda r: r[3]["link_utilization"])
        testbed.cut(7)
        assert "(host host7) are unreachable" in expect(job, "unreachable", [2, 3])["summary"]


testbed.create(12)
CASES = [
    a_stopped_rank_behind_a_slow_link,
    late_then_stopped_then_killed,
    the_local_rank_is_stopped,
    a_cycle_without_libsodium,
    a_partition,
    an_exit_code_reaches_other_hosts,
]
sys.exit(run_cases(CASES, at_once=6))
