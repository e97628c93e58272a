# SPDX-License-Identifier: Apache-2.0
"""init_process_group in the environment of srun, which has none of torch's variables."""

import gc
import os
from pathlib import Path
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from ranks import run

import hocket.torch
from hocket import _bootstrap, _handle
from hocket.torch.backend import _rendezvous


def slurm_task(rank: int, ranks: int) -> None:
    job = os.environ.pop("HOCKET_JOB")
    for name in ("HOCKET_RANK", "RANK", "WORLD_SIZE", "MASTER_ADDR", "MASTER_PORT"):
        os.environ.pop(name, None)
    os.environ.update(SLURM_JOB_ID=job, SLURM_STEP_ID="0", SLURM_NNODES="1")
    os.environ.update(SLURM_PROCID=str(rank), SLURM_NTASKS=str(ranks))


def sum_twice(rank: int, ranks: int, _place: str) -> list[int]:
    slurm_task(rank, ranks)
    sums = []
    for backend in ("hocket", "cpu:hocket"):
        dist.init_process_group(backend)
        assert (dist.get_rank(), dist.get_world_size()) == (rank, ranks)
        value = torch.tensor(rank + 1)
        dist.all_reduce(value)
        sums.append(int(value))
        dist.destroy_process_group()
    return sums


@pytest.mark.parametrize("ranks", [1, 3])
def test_nothing_is_configured(ranks: int, tmp_path: Path) -> None:
    assert run(ranks, tmp_path, sum_twice) == [[ranks * (ranks + 1) // 2] * 2] * ranks


def with_options(rank: int, ranks: int, _place: str) -> None:
    slurm_task(rank, ranks)
    with mock.patch.object(_bootstrap, "meet", wraps=_bootstrap.meet) as bootstraps:
        dist.init_process_group("hocket", pg_options=hocket.torch.Options(transport="tcp"))
    assert bootstraps.call_count == 1
    assert hocket.torch.backend_of(dist.group.WORLD)._handle.routes().shared_ranks == 1
    store = dist.distributed_c10d._get_default_store()
    assert _rendezvous.innermost(store).host == "127.0.0.1"
    dist.barrier(dist.new_group(pg_options=hocket.torch.Options()))  # it uses the store
    dist.destroy_process_group()


def test_the_only_bootstrap_has_the_groups_options(tmp_path: Path) -> None:
    run(3, tmp_path, with_options)


def fail_after_the_store(rank: int, ranks: int, _place: str) -> None:
    slurm_task(rank, ranks)
    with mock.patch.object(dist.distributed_c10d, "_new_process_group_helper", side_effect=OSError):
        with pytest.raises(OSError):
            dist.init_process_group("hocket")
    gc.collect()
    assert not _handle._handles


def test_a_failed_start_destroys_its_communicator(tmp_path: Path) -> None:
    run(2, tmp_path, fail_after_the_store)


def fail_as_before(rank: int, ranks: int, _place: str) -> None:
    slurm_task(rank, ranks)
    with pytest.raises(ValueError, match="RANK expected"):
        dist.init_process_group("gloo")
    with pytest.raises(ValueError, match="MASTER_ADDR expected"):
        dist.init_process_group("hocket", rank=0, world_size=1)
    del os.environ["SLURM_STEP_ID"]
    os.environ["SLURM_NTASKS"] = "2"
    with pytest.raises(hocket.BootFailed, match="srun PROGRAM"):
        dist.init_process_group("hocket")


def test_other_backends_explicit_ranks_and_batch_scripts_fail(tmp_path: Path) -> None:
    run(1, tmp_path, fail_as_before)
