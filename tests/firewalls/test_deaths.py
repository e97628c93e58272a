# SPDX-License-Identifier: Apache-2.0
"""A death is noticed although the port of that process drops connections, or a sidecar accepts."""

import os
import signal
import time

import job
import pytest
import testbed
from idle_proxy import IdleProxy
from isolation import block, hosts, isolated, need

DROP = "-i eth0 -p tcp --syn -j DROP"
VARIABLES = {"HOCKET_TIMEOUT": 40, "HOCKET_TUNE": "off"}


def run(build, ranks, victim, work, sidecar_s=None, **variables):
    os.environ["HOCKET_LIBRARY"] = str(build / "libhocket.so")
    hocket = pytest.importorskip("hocket")
    need("command -v iptables", "iptables")

    def main(rank):
        testbed.enter(rank)
        work(hocket, hocket.init())

    with job.Job() as owner, job.Job({**job.bootstrap_on(0), **VARIABLES, **variables}) as all_:
        for host in range(ranks if sidecar_s else 0):
            IdleProxy(owner, host, False, 1, sidecar_s)
        for rank in range(ranks):
            all_.fork(lambda r=rank: main(r), all_.rank_variables(rank, ranks))
        assert all_.wait() == [-signal.SIGKILL * (rank == victim) for rank in range(ranks)]


def expect_loss(hocket, victim, call):
    with pytest.raises(hocket.PeerLost, match=f"rank {victim} .* died"):
        call()


@pytest.mark.sampled(2)
@pytest.mark.parametrize("libcrypto", ["on", "off"])
@pytest.mark.parametrize("victim, pause_s", [(2, 0), (2, 0.3), (3, 0), (3, 0.3)])
@isolated
def test_an_early_death_behind_a_firewall(victim, pause_s, libcrypto, build):
    """Only the last rank has dialed rank 0 by then."""

    def work(hocket, comm):
        if comm.rank == victim:
            time.sleep(pause_s)
            os.kill(os.getpid(), signal.SIGKILL)
        expect_loss(hocket, victim, comm.barrier)

    hosts(4)
    block(victim, DROP)
    run(build, 4, victim, work, **job.libcrypto(libcrypto))


@isolated
def test_an_early_destroy_behind_a_firewall(build):
    def work(hocket, comm):
        if comm.rank == 1:
            comm.destroy()
            os.kill(os.getpid(), signal.SIGKILL)
        with pytest.raises(hocket.PeerLeft, match="rank 1"):
            comm.barrier()

    hosts(3)
    block(1, DROP)
    run(build, 3, 1, work)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("libcrypto", ["on", "off"])
@pytest.mark.parametrize("sidecar_s", [0, 1, 600], ids=["killed", "deleted", "never closed"])
@pytest.mark.parametrize("barriers", [0, 3])
@isolated
def test_a_death_behind_a_sidecar(barriers, sidecar_s, libcrypto, build):
    """The address of a deleted pod goes silent, and the sidecar closes after `sidecar_s`."""

    def work(hocket, comm):
        for _ in range(barriers):
            comm.barrier()
        if comm.rank == 1:
            if sidecar_s:
                block(1, DROP)
            os.kill(os.getpid(), signal.SIGKILL)
        expect_loss(hocket, 1, comm.barrier)

    hosts(2)
    run(build, 2, 1, work, sidecar_s or 1, **job.libcrypto(libcrypto))


@pytest.mark.full
@isolated
def test_ranks_that_are_stopped_in_turn_are_not_lost(build, tmp_path):
    """Rank 0 replaces its silent link, and rank 1 finds that closed when rank 0 cannot answer."""
    hosts(3)
    os.environ["HOCKET_LIBRARY"] = str(build / "libhocket.so")
    hocket = pytest.importorskip("hocket")

    def main(rank):
        testbed.enter(rank)
        comm = hocket.init()
        if rank == 1:
            time.sleep(0.5)
            (tmp_path / "stops").touch()
            os.kill(os.getpid(), signal.SIGSTOP)
        else:
            job.wait_until((tmp_path / "stops").exists)
        comm.barrier()
        comm.barrier()
        comm.destroy()

    with job.Job({**job.bootstrap_on(0), **VARIABLES}) as ranks:
        first, second, _ = (
            ranks.fork(lambda r=rank: main(r), ranks.rank_variables(rank, 3)) for rank in range(3)
        )
        job.wait_until(lambda: "is stopped" in first.output)
        first.signal(signal.SIGSTOP)
        second.signal(signal.SIGCONT)
        time.sleep(12)
        first.signal(signal.SIGCONT)
        assert ranks.wait() == [0, 0, 0]
