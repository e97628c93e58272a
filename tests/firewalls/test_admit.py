# SPDX-License-Identifier: Apache-2.0
"""A respawned rank is admitted, whichever host accepts no connections."""

import mmap
import os
import signal
import time

import job
import pytest
import testbed
from isolation import block, hosts, isolated, shell


@pytest.mark.sampled(2)
@pytest.mark.parametrize("action", ["DROP", "REJECT --reject-with tcp-reset"])
@pytest.mark.parametrize("victim, closed", [(0, 1), (2, 2), (0, 2)])
@isolated
def test_a_respawned_rank_is_admitted(victim, closed, action, build, tmp_path):
    """If rank 0 is the victim, host 1 has the next rank 0."""
    hosts(3)
    shell(f"ip -n host{closed} addr add 10.77.0.103/24 dev eth0")
    block(closed, f"-i eth0 -p tcp --syn -j {action}")
    os.environ["HOCKET_LIBRARY"] = str(build / "libhocket.so")
    hocket, size = pytest.importorskip("hocket"), mmap.mmap(-1, 1)
    tmp_path.chmod(0o700)

    def train(host):
        testbed.enter(host)
        comm = hocket.init()
        while True:
            try:
                comm.barrier()
                size[0] = comm.ranks
                time.sleep(0.05)
                comm = comm.admit(3) or comm
            except hocket.Broken:
                comm, _ = comm.shrink()

    with job.Job({**job.bootstrap_on(0), "HOCKET_JOIN_DIR": tmp_path}) as ranks:
        for rank in range(3):
            ranks.fork(lambda r=rank: train(r), ranks.rank_variables(rank, 3))
        job.wait_until(lambda: size[0] == 3)
        ranks.processes[victim].signal(signal.SIGKILL)
        job.wait_until(lambda: size[0] == 2)
        ranks.fork(lambda: train(victim), {**ranks.rank_variables(victim, 3), "HOCKET_JOIN": 1})
        job.wait_until(lambda: size[0] == 3)
        assert not any("nobody joined" in process.output for process in ranks.processes)
