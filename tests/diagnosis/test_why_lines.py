# SPDX-License-Identifier: Apache-2.0
"""`hocket why` gives the lines and stacks of Python ranks, also after the job has ended."""

import functools
import json
import os
import re
import signal
import socket
import struct
import sys
from pathlib import Path

import pytest
import testbed
from flight_jobs import HOCKET
from job import Job, bootstrap_on, emulated, local, run, wait_until

PROGRAM = """import array, ctypes, os, signal, sys, threading, time, hocket
comm, x = hocket.init(), array.array("f", [1])
def fault(secret):
    {fault}
for step in range(20):
    if (comm.rank, step) == (1, 10):
        fault("hunter" + str(2))
    comm.all_reduce(x, out=x)
{end}
"""
FAULT, CALL = "job.py:4 in fault", "job.py:8 in <module>"


PYTHON = ["env", f"PYTHONPATH={Path(__file__).parents[2] / 'python'}", sys.executable]


@functools.cache
def two_hosts():
    try:
        testbed.create(2)
    except SystemExit:
        pytest.skip("emulated hosts need root and iproute2")
    return [emulated(rank % 2) for rank in range(3)]


def start(job, fault, hosts=1, end="comm.destroy()"):
    (script := job.folder / "job.py").write_text(PROGRAM.format(fault=fault, end=end))
    job.placement = two_hosts() if hosts > 1 else [local] * 3
    job.variables |= bootstrap_on(0) if hosts > 1 else {}

    def variables(rank):
        return {"HOCKET_FLIGHT_RECORDER": job.folder / f"host{rank % hosts}"}

    return job.start_ranks([*PYTHON, script], job.placement, variables)


def ask(job, *command):
    return run(
        [HOCKET, *command],
        {"HOCKET_FLIGHT_RECORDER": job.folder / "host0"},
        getattr(job, "placement", [local])[0],
    ).stdout


def records(job):
    """Returns the records of the ranks of host 0, each under its own name."""
    return [file for file in job.folder.glob("host0/*flight") if "-copy" not in file.name]


def await_text(job, text):
    return wait_until(lambda: ask(job, "why"), lambda answer: text in answer, interval_s=0.1)


@pytest.mark.full(after=1)
@pytest.mark.parametrize(
    ("fault", "advice"),
    [
        ("time.sleep(99)", f"It is sleeping at {FAULT}."),
        ("while True: pass", f"It is computing at {FAULT}."),
        ("os.mkfifo(p := __file__ + '_'); os.read(os.open(p, 2), 1)", f"a file at {FAULT}."),
        ("threading.Event().wait()", f"It is waiting for a lock or thread at {FAULT}."),
        ("ctypes.PyDLL(None).sleep(99)", "Native code holds its GIL"),
    ],
)
def test_activity_of_the_late_rank(fault, advice):
    with Job({"HOCKET_STALL": "1s"}) as job:
        waiter, *_ = start(job, fault)
        assert f"ranks 0, 2: called at {CALL}" in await_text(job, advice)
        assert CALL in ask(job, "top", "--once")
        wait_until(lambda: f"This rank called it at {CALL}" in waiter.output)
        assert [b"hunter2" in f.read_bytes() for f in records(job)] == [False] * 3


@pytest.mark.sampled(1)
@pytest.mark.parametrize("hosts", [1, 2])
@pytest.mark.parametrize("ending", ["SIGINT", "SIGTERM", "SIGKILL"])
def test_one_host_answers_after_the_end(ending, hosts):
    with Job({"HOCKET_STALL": "1500ms"}) as job:
        ranks = start(job, "time.sleep(99)", hosts)
        await_text(job, "It is sleeping")
        wait_until(lambda: "has waited" in ranks[0].output)
        wait_until(
            lambda: any(b"sleeping" in f.read_bytes() for f in job.folder.glob("*0/*flight"))
        )
        for rank in 0, 2, 1:
            ranks[rank].signal(signal.Signals[ending])
        assert job.wait() == [-signal.Signals[ending]] * 3
        (answer,) = json.loads(ask(job, "why", "--json"))["jobs"]
        assert (answer["cause"], answer["culprits"]) == ("late", [1]), answer
        assert [rank["line"] for rank in answer["ranks"]] == [CALL, FAULT, CALL]
        assert "`hocket why`" in ask(job, "top", "--once")


@pytest.mark.slow
@pytest.mark.full(after=1)
@pytest.mark.parametrize(
    ("fault", "place"),
    [
        ("threading.Thread(target=time.sleep, args=[99]).start(); sys.exit(3)", "threads to exit"),
        ("signal.signal(signal.SIGTERM, lambda *_: sys.exit(3)); time.sleep(99)", FAULT),
    ],
)
def test_an_exit_before_or_after_the_timeout(fault, place):
    with Job({"HOCKET_TIMEOUT": "2s"}) as job:
        start(job, fault)[0].wait()
        job.kill(grace_s=30)
        (answer,) = json.loads(ask(job, "why", "--json"))["jobs"]
        assert (answer["cause"], answer["culprits"]) == ("late", [1]), answer
        assert place in answer["advice"], answer


def first_exits(job):
    """Returns hk_flight_header.first_exit of each record."""
    return [struct.unpack_from("QiI", file.read_bytes(), 4096 - 16) for file in records(job)]


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    ("first", "is_outlived", "verdict"),
    [
        ("SIGKILL", True, "Rank 1 {} died"),
        ("SIGSEGV", False, "Rank 1 {} died"),
        ("SIGKILL", False, "whole job: rank 1 {} ended first on its host, by signal 9."),
        ("SIGTERM", True, "The job was terminated"),
    ],
)
def test_an_end_that_no_call_has_noticed(first, is_outlived, verdict):
    with Job() as job:
        (script := job.folder / "job.py").write_text(
            "import hocket, time; c = hocket.init(); c.barrier(); print(flush=True); time.sleep(99)"
        )
        job.variables["HOCKET_FLIGHT_RECORDER"] = job.folder / "host0"
        ranks = job.start_ranks(["prlimit", "--core=0", *PYTHON, script], [local] * 3)
        wait_until(lambda: all(rank.output for rank in ranks))
        if not is_outlived:  # to the records, this is as if it had ended at once
            ranks[2].signal(signal.SIGSTOP)
            os.waitid(os.P_PID, ranks[2].pid, os.WSTOPPED)
        ranks[1].signal(signal.Signals[first])
        wait_until(lambda: sum(outlived for *_, outlived in first_exits(job)) == 1 + is_outlived)
        job.kill()
        (answer,) = json.loads(ask(job, "why", "--json"))["jobs"]
        who = f"(host {socket.gethostname()}, pid {ranks[1].pid})"
        assert verdict.format(who) in answer["summary"]
        assert answer["culprits"] == [1] * ("died" in verdict)


ENDING = """import hocket, os, signal, sys, time
comm = hocket.init()
def on_sigterm(*_):
    {handler}
if comm.rank == 0 or {all_handle}:
    signal.signal(signal.SIGTERM, on_sigterm)
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGUSR1, lambda *_: {{}}["label"])
try:
    comm.barrier()
    print(flush=True)
    while True:  # a signal that arrives just before a sleep is handled only after it
        time.sleep(0.5)
finally:
    {clean_up}
"""


@pytest.mark.full(after=2)
@pytest.mark.parametrize(
    ("first", "handler", "clean_up", "culprits", "words"),
    [
        ("SIGUSR1", "os._exit(1)", "comm.destroy()", [1], r"KeyError: 'label' \(job.py:8"),
        ("SIGINT", "os._exit(1)", "comm.destroy()", [], "interrupted"),
        ("SIGKILL", "raise OSError", "pass", [1], "signal 9"),
        ("SIGTERM", "comm.barrier()", "pass", [], "ended first on its host, by signal 15"),
        ("SIGTERM", "sys.exit(2)", "pass", [], "terminated"),
        ("SIGTERM", "sys.exit(1)", "pass", [], "All ranks ended alike, .* code 1|was interrupted"),
    ],
)
def test_the_clean_up_of_other_ranks_is_no_cause(first, handler, clean_up, culprits, words):
    with Job() as job:
        program = ENDING.format(handler=handler, clean_up=clean_up, all_handle="All" in words)
        (script := job.folder / "job.py").write_text(program)
        job.variables["HOCKET_FLIGHT_RECORDER"] = job.folder / "host0"
        ranks = job.start_ranks([*PYTHON, script], [local] * 2)
        wait_until(lambda: all(rank.output for rank in ranks))
        ranks[1].signal(signal.Signals[first])
        wait_until(lambda: any(outlived for *_, outlived in first_exits(job)))
        job.kill(grace_s=30)
        (answer,) = json.loads(ask(job, "why", "--json"))["jobs"]
        assert answer["culprits"] == culprits and re.search(words, answer["summary"]), answer


def test_a_remote_rank_that_passes_on_a_failure_is_not_blamed():
    with Job() as job:
        start(job, "raise hocket.PeerLost('rank 7 died')", hosts=2)
        job.wait()
        (answer,) = json.loads(ask(job, "why", "--json"))["jobs"]
        assert not answer["culprits"] and "rank 7 died" in answer["error"], answer
        assert f"`hocket why` on {answer['ranks'][1]['host']}," in answer["advice"], answer


@pytest.mark.sampled(1)
@pytest.mark.parametrize("hosts", [1, 2])
@pytest.mark.parametrize("end", ["comm.destroy()", "pass", "os._exit(0)"])
def test_a_wait_that_ends_leaves_no_copy(hosts, end):
    with Job() as job:
        start(job, "while not os.path.exists(__file__ + '_'): time.sleep(0.01)", hosts, end)
        wait_until(lambda: list(job.folder.glob("host0/*copy*")))
        (job.folder / "job.py_").touch()
        assert job.wait() == [0] * 3
        assert [file.suffix for file in job.folder.glob("host?/*")] == [".hkdone"] * hosts


@pytest.mark.full(after=1)
@pytest.mark.parametrize("hosts", [1, 2])
def test_a_mismatch_gives_both_lines(hosts):
    with Job() as job:
        first, *_ = start(
            job, "import atexit; atexit.register(time.sleep, 99); comm.barrier()", hosts
        )
        first.wait()
        assert f"Rank 0 made its call at {CALL}" in first.output
        assert f"Rank 1 made its call at {FAULT}" in first.output


def test_an_extra_call_that_matches_for_a_while():
    with Job() as job:
        start(job, "comm.all_reduce(x, out=x)")
        job.wait()
        answer = ask(job, "why")
        assert answer.startswith("Rank 1 ") and f"all_reduce #11 at {FAULT}" in answer, answer
