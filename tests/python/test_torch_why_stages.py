# SPDX-License-Identifier: Apache-2.0
"""`hocket why` on PyTorch jobs that hang in start-up, in a monitored barrier or in `finally`."""

import functools
import json
import os
import re
import signal
import subprocess
import time

import pytest
from job import Job, wait_until
from ranks import hocket_command

torch = pytest.importorskip("torch")

import torch.distributed as dist  # noqa: E402

import hocket.torch  # noqa: E402


@pytest.fixture
def job(tmp_path, monkeypatch):
    monkeypatch.setenv("HOCKET_FLIGHT_RECORDER", str(tmp_path))
    with Job() as job:
        yield job
        print(job.log())


def start(job, ranks, body=lambda rank: None, url=None):
    def main(rank):
        dist.init_process_group("hocket", url or f"file://{job.folder}/s", rank=rank, world_size=3)
        body(rank)
        signal.pause()

    for rank in ranks:
        job.fork(functools.partial(main, rank))


def expect(cause, culprits, words):
    def ask():
        text = subprocess.run([hocket_command(), "why", "--json"], capture_output=True).stdout
        return json.loads(text)["jobs"] if text else []

    def accept(jobs):
        found = [(j["cause"], j["culprits"], words in j["summary"]) for j in jobs]
        return found == [(cause, culprits, True)]

    wait_until(ask, accept, interval_s=0.1)


@pytest.mark.full(after=1)
@pytest.mark.parametrize("present", [[0], [1, 2]])
def test_ranks_never_reach_the_store(job, present):
    start(job, present, url=f"tcp://127.0.0.1:{job.reserve_port()}")
    missing = sorted({0, 1, 2} - set(present))
    expect("late", missing, "has waited")
    time.sleep(1)  # the record of a killed rank ends at its last update
    job.kill()
    expect("late", missing, "to join init_process_group of 3 ranks")


@pytest.mark.slow
def test_the_wait_to_join_includes_the_time_before_the_bootstrap(job):
    def ask():
        return subprocess.run([hocket_command(), "why"], capture_output=True, text=True).stdout

    start(job, [0, 2])
    wait_until(ask, lambda text: text.count(" starting ") == 2)
    time.sleep(2.5)
    text = ask()
    assert float(re.search(r"has waited ([\d.]+) s", text)[1]) >= 2.4, text


def test_a_rank_that_fails_to_join_is_not_late(job, monkeypatch):
    def fail():
        def create(*arguments):
            raise ValueError("bad secret" + "!" * 200)

        monkeypatch.setattr(hocket._bootstrap, "create_at", create)
        dist.init_process_group("hocket", f"file://{job.folder}/s", rank=1, world_size=3)

    start(job, [0, 2])
    job.fork(fail)
    expect("died", [1], "bad secret")
    expect("died", [1], "!" * 200)


@pytest.mark.full
def test_a_store_that_cannot_be_reached(job):
    address = f"127.0.0.2:{job.reserve_port()}"  # not known to be this host
    start(job, [1], url=f"tcp://{address}")
    expect("other", [], f"to connect to {address}.")


def test_different_master_ports(job):
    first, second = (f"127.0.0.1:{job.reserve_port()}" for _ in range(2))
    start(job, [0], url=f"tcp://{first}")
    start(job, [1, 2], url=f"tcp://{second}")
    expect("other", [0, 1], f"rank 0 listens on {first}, and rank 1 dials {second}.")


@pytest.mark.full
def test_a_duplicate_rank(job):
    start(job, [1, 1], url=f"tcp://127.0.0.1:{job.reserve_port()}")
    expect("other", [1], "is a duplicate of rank 1 (host")


def test_a_rank_that_may_run_elsewhere_is_not_blamed(job):
    assert "LOCAL_WORLD_SIZE" not in os.environ
    start(job, [1, 2])
    expect("none", [], "has been in init_process_group")


@pytest.mark.full(after=1)
@pytest.mark.parametrize("late", [0, 2])
def test_a_monitored_barrier(job, late):
    start(job, range(3), lambda rank: rank == late or hocket.torch.monitored_barrier())
    expect("late", [late], "in monitored_barrier")


@pytest.mark.full(after=1)
@pytest.mark.parametrize("call", [dist.all_reduce, functools.partial(dist.recv, src=1)])
def test_an_exception_before_a_barrier(job, call):
    def body(rank):
        try:
            if rank == 1:
                raise ValueError("bad label")
            call(torch.ones(1))
        finally:
            dist.barrier()

    start(job, range(3), body)
    expect("died", [1], "ValueError: bad label")
