# SPDX-License-Identifier: Apache-2.0
"""hocket in gloo's place: programs that know nothing of it, and say gloo or nothing."""

from __future__ import annotations

import os
import subprocess
import sys
from datetime import timedelta

import pytest
from ranks import reserved_port, run, start
from served import served

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import hocket  # noqa: E402
import hocket.torch  # noqa: E402
from hocket.torch.backend._group import Group, backend_of  # noqa: E402


def begin(rank, ranks, place, backend):
    hocket.torch.replace("gloo")
    start(rank, ranks, place, name=backend)


def ours(group=None):
    """Is it hocket that works for the CPU?"""
    group = group if group is not None else dist.group.WORLD
    return issubclass(type(group._get_backend(torch.device("cpu"))), Group)


def summed(group=None):
    x = torch.arange(3.0) + dist.get_rank()
    dist.all_reduce(x, group=group)
    return x.tolist()


def names(rank, ranks, place, backend):
    """All that programs ask is as with gloo."""
    begin(rank, ranks, place, backend)
    assert os.environ["HOCKET_REPLACE"] == "gloo"  # for processes that this one starts
    assert ours() and dist.get_backend() == (backend or "undefined")
    assert dist.is_gloo_available() and dist.is_backend_available("gloo")
    assert dist.Backend.default_device_backend_map["cpu"] == "gloo"
    is_plain = type(dist.group.WORLD) is dist.ProcessGroup
    is_named = backend_of(dist.group.WORLD).is_native or not is_plain
    assert dist.group.WORLD._get_backend_name() == ("gloo" if is_named else "custom")
    assert summed() == [1.0, 3.0, 5.0]
    group = dist.new_group(backend="gloo")
    dist.monitored_barrier(group, timedelta(seconds=20))  # by name: not with "cpu:gloo"
    assert ours(group) and dist.get_backend(group) == "gloo" and summed(group) == [1.0, 3.0, 5.0]
    assert ours(dist.new_group([rank], backend="gloo", use_local_synchronization=True))
    getattr(dist, "set_timeout", dist.distributed_c10d._set_pg_timeout)(
        timedelta(seconds=17), group
    )
    assert backend_of(group)._timeout == timedelta(seconds=17)
    objects = [None] * ranks
    dist.all_gather_object(objects, {"rank": rank})
    assert objects == [{"rank": 0}, {"rank": 1}]
    dist.destroy_process_group()


@pytest.mark.parametrize(
    "backend", ["gloo", "cpu:gloo", "cpu:gloo,cuda:hocket", "cpu:gloo,cuda:nccl", None]
)
def test_names(tmp_path, backend):
    if backend is None and torch.cuda.is_available():
        pytest.skip("torch takes nccl")
    run(2, tmp_path, names, backend)


def by_name(rank, ranks, place):
    """As pytorch-ignite and others do it.

    They refuse a name that they do not know, or leave the model as it is, without a word.
    """
    known = ("nccl", "gloo", "mpi")
    wanted = "gloo"
    assert wanted in known
    begin(rank, ranks, place, wanted)
    torch.manual_seed(0)
    model = torch.nn.Linear(4, 1)
    if dist.get_backend() in known:
        model = torch.nn.parallel.DistributedDataParallel(model)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    torch.manual_seed(rank + 1)  # each rank has its own data
    for _ in range(3):
        optimizer.zero_grad()
        model(torch.randn(8, 4)).square().mean().backward()
        optimizer.step()
    mine = torch.cat([p.detach().flatten() for p in model.parameters()])
    first = mine.clone()
    dist.broadcast(first, 0)
    assert ours() and torch.allclose(mine, first)
    dist.destroy_process_group()


def sharded(rank, ranks, place):
    """torch's ShardedTensor asks for the backend's name on a rank that has no shard.

    There gloo means the CPU, and all else CUDA.
    """
    from torch.distributed._shard.sharded_tensor import Shard, init_from_local_shards
    from torch.distributed._shard.sharding_spec import ShardMetadata

    begin(rank, ranks, place, "gloo")
    here = (
        [Shard(torch.ones(4, 2), ShardMetadata([0, 0], [4, 2], "rank:0/cpu"))] if rank == 0 else []
    )
    table = init_from_local_shards(here, [4, 2])
    assert ours() and table.device == torch.device("cpu")
    assert table.to(torch.float64).dtype is torch.float64 and table.to("cpu").size() == (4, 2)
    dist.destroy_process_group()


@pytest.mark.parametrize("body", [by_name, sharded])
def test_callers(tmp_path, body):
    run(2, tmp_path, body)


def choosing(rank, ranks, place):
    """One group can have the original."""
    begin(rank, ranks, place, "gloo")
    with hocket.torch.original():
        group = dist.new_group(backend="gloo")
    assert not ours(group) and summed(group) == [1.0, 3.0, 5.0]
    assert ours(dist.new_group())
    dist.barrier()
    dist.destroy_process_group()


def test_original(tmp_path):
    run(2, tmp_path, choosing)


def wrong(rank, ranks, place):
    with pytest.raises(
        hocket.Invalid,
        match="HOCKET_REPLACE=nccl: .* of gloo only: set HOCKET_REPLACE=gloo",
    ):
        hocket.torch.replace("nccl")
    hocket.torch.replace("gloo")
    os.environ["HOCKET_REPLACE"] = "glo"
    with pytest.raises(
        ValueError, match="HOCKET_REPLACE=glo: .* set HOCKET_REPLACE=gloo, or unset it"
    ):
        dist.init_process_group("gloo", init_method=f"file://{place}", rank=rank, world_size=ranks)


def test_wrong_name(tmp_path):
    run(1, tmp_path, wrong)


UNCHANGED = """
import os, sys
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as checkpoint

dist.init_process_group("gloo")
dist.all_reduce(torch.ones(1))
if os.environ["TORCHELASTIC_RESTART_COUNT"] == "0":
    os._exit(7)
dist.destroy_process_group()
dist.init_process_group()
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 2))
model(torch.ones(3, 4)).sum().backward()
mesh = dist.device_mesh.init_device_mesh("cpu", (2,))
dist.all_reduce(torch.ones(2), group=mesh.get_group())
checkpoint.async_save({"w": torch.full((2,), 3.0)}, checkpoint_id=sys.argv[1]).result()
loaded = {"w": torch.zeros(2)}
checkpoint.load(loaded, checkpoint_id=sys.argv[1])
assert loaded["w"].tolist() == [3.0, 3.0]
dist.destroy_process_group()
"""


@pytest.mark.skipif(
    int(torch.__version__.split(".")[1]) < 5, reason="torch finds backends by itself from 2.5 on"
)
@pytest.mark.full
def test_unchanged_program(tmp_path):
    """Under torchrun, by the environment alone.

    The first attempt crashes, the second makes its group twice.
    """
    program, trace = tmp_path / "train.py", tmp_path / "trace"
    program.write_text(UNCHANGED)
    env = {
        **os.environ,
        "HOCKET_REPLACE": "gloo",
        "HOCKET_DEBUG": "INFO",
        "HOCKET_TRACE": str(trace),
    }
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "torch.distributed.run",
            "--nproc-per-node",
            "2",
            "--master-port",
            str(reserved_port()),
            "--max-restarts",
            "1",
            program,
            tmp_path / "saved",
        ],
        env=env,
        capture_output=True,
        text=True,
        timeout=150,
    )
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("hocket is in gloo's place for 2 ranks") == 3, done.stderr
    assert sum(operations > 9 for operations in served(trace).values()) == 2, served(trace)


def confirmations(rank, ranks, place, quiet, is_terminal):
    os.environ["HOCKET_QUIET"] = quiet
    screen, output = os.openpty() if is_terminal else os.pipe()
    saved = os.dup(2)
    os.dup2(output, 2)
    begin(rank, ranks, place, "gloo")
    dist.new_group()
    os.dup2(saved, 2)
    os.write(output, b"the end")
    text = b""
    while not text.endswith(b"the end"):
        text += os.read(screen, 4096)
    assert text.count(b"Gloo's replacement") == (rank == 0 and is_terminal and quiet == "0"), text


@pytest.mark.parametrize("quiet, is_terminal", [("0", True), ("1", True), ("0", False)])
def test_rank_0_confirms_once_on_a_terminal(tmp_path, quiet, is_terminal):
    run(2, tmp_path, confirmations, quiet, is_terminal)
