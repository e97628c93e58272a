# SPDX-License-Identifier: Apache-2.0
"""Two jobs at one address, in the library's bootstrap and through torch's store."""

import os
from datetime import timedelta
from pathlib import Path

import numpy as np
import pytest
from ranks import file_barrier, reserved_port, run, say, wait_for, wait_until

import hocket


def become_slurm_task(job, rank, port=0):
    for name in ("HOCKET_JOB", "HOCKET_RANK", "RANK", "LOCAL_WORLD_SIZE"):
        del os.environ[name]
    os.environ.update(SLURM_JOB_ID=str(job), SLURM_STEP_ID="0", SLURM_NTASKS="2")
    os.environ.update(SLURM_PROCID=str(rank), MASTER_ADDR="localhost", MASTER_PORT=str(port))


def sum_of(value):
    with hocket.init() as comm:
        return int(comm.all_reduce(np.array([value]))[0])


def interleaved(process, _ranks, place, port):
    """Each process starts once its predecessor has met the other job."""
    job, rank = [(101, 0), (102, 1), (102, 0), (101, 1)][process]
    become_slurm_task(job, rank, port)
    os.dup2(os.open(f"{place}.{process}", os.O_WRONLY | os.O_CREAT), 2)
    log = Path(f"{place}.{process - 1}")
    if process > 1:
        wait_for(lambda: log.exists() and "SLURM_JOB_ID=101" in log.read_text())
    return sum_of(job)


def test_two_jobs_take_turns(tmp_path):
    assert run(4, tmp_path, interleaved, reserved_port()) == [202, 204, 204, 202]
    assert "SLURM_JOB_ID=102; this is SLURM_JOB_ID=101" in (tmp_path / "meet.0").read_text()


def two_allocations(rank, _ranks, place, port):
    become_slurm_task(7 + rank, rank, port)
    os.environ["HOCKET_INIT_TIMEOUT"] = "2"
    with pytest.raises(hocket.BootFailed, match=f"ID={8 - rank}; .*ID={7 + rank}.*HOCKET_JOB"):
        hocket.init()
    file_barrier(rank, range(2), place)  # or one rank's first attempt meets the other's second
    os.environ.update(HOCKET_JOB=place, HOCKET_INIT_TIMEOUT="30")
    return sum_of(1)


def test_allocations_join_only_by_name(tmp_path):
    assert run(2, tmp_path, two_allocations, reserved_port()) == [2, 2]


def through_store(process, _ranks, place, torch):
    job, rank = [(101, 0), (102, 1), (101, 1)][process]
    become_slurm_task(job, rank)
    dist = torch.distributed
    options = {"store": dist.FileStore(place, -1), "rank": rank, "world_size": 2}
    if process == 1:
        with pytest.raises(hocket.BootFailed, match=r"rank 1: .*=101; .*=102.*HOCKET_JOB"):
            dist.init_process_group("hocket", timeout=timedelta(seconds=30), **options)
        say(place)
        return None
    if rank:
        wait_until(place)
    dist.init_process_group("hocket", **options)
    values = torch.tensor([job])
    dist.all_reduce(values)
    dist.destroy_process_group()
    return values.item()


def test_store_of_another_job(tmp_path, with_torch):
    assert run(3, tmp_path, through_store, with_torch) == [202, None, 202]
