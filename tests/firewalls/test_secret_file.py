# SPDX-License-Identifier: Apache-2.0
"""When the secret file is created: once for a job between hosts, and never on one host."""

from __future__ import annotations

import mmap
import os
import time
from pathlib import Path

import job
import pytest
import testbed
from isolation import hosts, isolated, shell

import hocket

RANKS = 64


@isolated
def test_ranks_that_start_at_once_create_one_secret(build: Path, tmp_path: Path) -> None:
    hosts(2)
    os.environ.update(HOME=str(tmp_path), HOCKET_LIBRARY=str(build / "libhocket.so"))
    arrived = mmap.mmap(-1, RANKS)

    def run(rank: int) -> None:
        testbed.enter(rank % 2)
        arrived[rank] = 1
        job.wait_until(lambda: all(arrived[:]))
        with hocket.init(init_timeout=job.TIMEOUT_S) as comm:
            comm.barrier()

    with job.Job(job.bootstrap_on(0)) as ranks:
        for rank in range(RANKS):
            ranks.fork(lambda r=rank: run(r), ranks.rank_variables(rank, RANKS))
        assert ranks.wait() == [0] * RANKS
        assert not any("refused" in process.output for process in ranks.processes)
    (secret,) = (tmp_path / ".config/hocket").iterdir()
    assert secret.name == "secret" and secret.stat().st_mode & 0o777 == 0o600


@pytest.mark.sampled(2)
@pytest.mark.parametrize("libcrypto", ["on", "off"])
@pytest.mark.parametrize("late", [0, 1])
@pytest.mark.parametrize("master", ["localhost", "host0"])
@pytest.mark.parametrize("api", ["numpy", "torch"])
@isolated
def test_one_host_needs_nothing(
    api: str, master: str, late: int, libcrypto: str, build: Path, tmp_path: Path
) -> None:
    """No launcher says that all ranks are local, and one comes after the others have begun."""
    hosts(1)
    (names := tmp_path / "hosts").write_text(f"127.0.0.1 localhost\n{testbed.address(0)} host0\n")
    shell(f"mount --bind {names} /etc/hosts")
    testbed.enter(0)
    os.environ.update(HOCKET_LIBRARY=str(build / "libhocket.so"), HOCKET_LIBCRYPTO=libcrypto)
    os.environ.setdefault("XDG_CACHE_HOME", f"{Path.home()}/.cache")  # has the extension
    os.environ.update(HOME=str(tmp_path), MASTER_ADDR=master, MASTER_PORT="29500")

    def numpy_rank(rank: int) -> None:
        time.sleep(0.7 * (rank == late))
        with hocket.init() as comm:
            comm.barrier()

    def torch_rank(rank: int) -> None:
        time.sleep(0.7 * (rank == late))
        torch.distributed.init_process_group("hocket", rank=rank, world_size=3)
        torch.distributed.barrier(torch.distributed.new_group())
        torch.distributed.destroy_process_group()

    if api == "torch":
        torch = pytest.importorskip("torch")
        pytest.importorskip("hocket.torch")
        torch.multiprocessing.start_processes(torch_rank, nprocs=3, start_method="fork")
    else:
        with job.Job({"WORLD_SIZE": 3}) as ranks:
            for rank in range(3):
                ranks.fork(lambda r=rank: numpy_rank(r), {"RANK": rank})
            assert ranks.wait() == [0, 0, 0]
    assert not (tmp_path / ".config").exists()
