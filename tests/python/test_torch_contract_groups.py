# SPDX-License-Identifier: Apache-2.0
"""Gloo's contract: creating, combining and destroying groups, and the monitored barrier."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import time
from datetime import timedelta

import pytest
from ranks import reserved_port, say, stop, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import (  # noqa: E402
    CPU,
    LONG,
    ON_GLOO,
    after_rank_0,
    both_names,
    check_backend,
    require_native,
    run,
    select,
    start,
    total,
)

import hocket.torch  # noqa: E402

c10d = dist.distributed_c10d
# Gloo splits and merges once for each device, under the same keys of the store, which can hang.
ORACLE_BACKEND = "cpu:gloo" if ON_GLOO else None


def late_peer(rank, ranks, place):
    start(rank, ranks, place, "gloo")
    total(0)
    x = torch.ones(3)
    time.sleep(2 * rank)
    dist.all_reduce(x, async_op=rank == 0)
    dist.destroy_process_group()
    assert x.tolist() == [2, 2, 2]


def test_destroy_waits_for_an_unawaited_collective(tmp_path):
    run(2, tmp_path, late_peer)


def side_group(rank, store, name):
    """Creates a second top-level group of two, as frameworks do to reach an inference server."""
    group, _ = c10d._new_process_group_helper(
        2, rank, [], select(name), store, group_name="side", timeout=LONG
    )
    c10d._world.pg_group_ranks[group] = {0: 0, 1: 1}
    check_backend(group)
    return group


def trainers_and_server(rank, ranks, place, name, same_job):
    if same_job:
        start(rank, ranks, place, name)
    else:
        start(rank % 2, 2 - rank // 2, f"{place}{rank // 2}", name)
    if rank != 1:
        side = side_group(rank // 2, dist.FileStore(place + "side", 2), name)
        assert total(10**rank, side) == 101
    if same_job or rank < 2:
        trainers = dist.new_group([0, 1])
    if rank < 2:
        assert total(10**rank, trainers) == 11
    if rank != 1:
        assert total(10**rank, side) == 101
    stop()


@both_names
@pytest.mark.parametrize("same_job", [False, True], ids=["two_jobs", "one_job"])
def test_new_group_ignores_a_side_group(tmp_path, name, same_job):
    run(3, tmp_path, trainers_and_server, name, same_job)


def split(rank, ranks, place, name):
    world, timeout = start(rank, ranks, place, ORACLE_BACKEND or name), timedelta(seconds=77)
    members = [1] if rank == 1 else [0, 2]
    part = world.split_group(members, timeout, group_name=f"part{members[0]}", group_desc="half")
    check_backend(part)
    assert (part.rank(), part.size()) == (members.index(rank), len(members))
    assert (part.group_name, part.group_desc) == (f"part{members[0]}", "half")
    assert part._get_backend(CPU).options._timeout == timeout
    assert total(10**rank, part) == (10 if rank == 1 else 101)
    alone = part.split_group([part.rank()], group_name=f"alone{rank}")
    assert total(rank, alone) == rank
    pair = world.split_group([0, 1], group_name="pair")
    assert pair is None if rank == 2 else total(10**rank, pair) == 11
    assert total(1) == 3
    stop()


@both_names
def test_split_group(tmp_path, name):
    run(3, tmp_path, split, name)


def merge(rank, ranks, place, name):
    world = start(rank % 2, 2 - rank // 2, f"{place}{rank // 2}", ORACLE_BACKEND or name)
    store = dist.FileStore(place + "merged", -1)
    merged = world.merge_remote_group(store, 3, LONG, group_name="merged")
    check_backend(merged)
    assert (merged.size(), merged.group_name) == (3, "merged")
    assert total(10**rank, merged) == 111
    assert total(10 ** merged.rank(), merged) == 111
    assert total(1) == world.size()
    merged.barrier().wait()
    stop()


@both_names
def test_merge_remote_group(tmp_path, name):
    run(3, tmp_path, merge, name)


def monitored(rank, ranks, place, name, wait_all_ranks):
    group = start(rank, ranks, place, name)
    group.monitored_barrier(LONG)
    if name == "gloo":  # torch 2.13 compares the name
        dist.monitored_barrier()
    total(0)
    if rank == 0:
        missing = "Ranks 1, 2" if wait_all_ranks else "Rank 1"
        with pytest.raises(RuntimeError, match=f"{missing} failed to pass monitoredBarrier in 200"):
            group.monitored_barrier(timedelta(seconds=0.2), wait_all_ranks=wait_all_ranks)
    after_rank_0(rank, place)


@both_names
@pytest.mark.parametrize("wait_all_ranks", [False, True], ids=["first", "all"])
def test_monitored_barrier_names_missing_ranks(tmp_path, name, wait_all_ranks):
    run(3, tmp_path, monitored, name, wait_all_ranks)


def store_host_exits(rank, ranks, place, port):
    dist.init_process_group(select("gloo"), f"tcp://127.0.0.1:{port}", rank=rank, world_size=ranks)
    time.sleep(0.5 if rank == 0 else 0)  # a rank that polls the store has slowed down by now
    dist.monitored_barrier()
    dist.destroy_process_group()


def test_monitored_barrier_just_before_exit(tmp_path):
    run(3, tmp_path, store_host_exits, reserved_port())


def interface(rank, ranks, place):
    os.environ.pop("HOCKET_SOCKET_IFNAME", None)
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    start(rank, ranks, place, "gloo")
    assert total(1) == 2
    stop()
    os.environ["GLOO_SOCKET_IFNAME"] = "nosuch0"
    with pytest.raises(RuntimeError, match="nosuch0" if ON_GLOO else "GLOO_SOCKET_IFNAME") as error:
        start(rank, ranks, place + "wrong", "gloo")
    assert "nosuch0" in str(error.value)


def test_gloo_socket_ifname(tmp_path):
    run(2, tmp_path, interface)


def interface_ignored(rank, ranks, place, name):
    os.environ["GLOO_SOCKET_IFNAME"] = "nosuch0"
    if name == "gloo":
        os.environ["HOCKET_SOCKET_IFNAME"] = "lo"
    start(rank, ranks, place, name)
    assert total(1) == 2
    stop()


@pytest.mark.skipif(ON_GLOO, reason="Gloo has only its own variable")
@both_names
def test_gloo_socket_ifname_yields_to_hockets_name_and_variable(tmp_path, name):
    run(2, tmp_path, interface_ignored, name)


def mixed(rank, ranks, place, name):
    world = start(rank, ranks, place, f"cpu:{name},cuda:gloo")
    for group in world, dist.new_group():
        check_backend(group)
        assert {device.type for device in group._device_types} == {"cpu", "cuda"}
        if name == "hocket":
            assert type(group._get_backend(torch.device("cuda"))) is dist.ProcessGroupGloo
        assert total(1, group) == 2
        dist.barrier(group)
    x = torch.ones(1)
    if rank == 1:
        wait_until(place)
    work = dist.all_reduce(x, async_op=True)
    assert rank == 1 or not work.is_completed()
    say(place)
    assert work.wait() and work.is_completed() and work.get_future().wait()[0].item() == 2
    if rank == 0:
        assert dist.recv(x) == 1
    else:
        dist.send(x, 0)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1))
    model(torch.full((1,), 2.0 * rank)).backward()
    assert model.module.weight.grad.item() == 1
    del model  # Gloo can deadlock if DDP drops the last reference to the group
    stop()


@both_names
def test_group_with_another_backend_for_cuda(tmp_path, name):
    run(2, tmp_path, mixed, name)


def gloo_beside(rank, ranks, place):
    start(rank, ranks, place)
    gloo = dist.new_group(backend="gloo")
    assert type(gloo._get_backend(CPU)) is dist.ProcessGroupGloo and gloo.name() == "gloo"
    assert total(1, gloo) == total(1) == 2
    if not ON_GLOO:
        assert hocket.torch.zeros(3).tolist() == [0, 0, 0]
    stop()


def test_gloo_subgroup_of_a_hocket_group(tmp_path):
    run(2, tmp_path, gloo_beside)


OBSERVE_OTHER_BACKENDS = """
import json, sys, warnings
import torch, torch.distributed as dist

def attempt(call):
    try:
        return str(call())
    except RuntimeError as error:
        return f"raises {error}"

def observe():
    seen = {"defaults": dict(dist.Backend.default_device_backend_map)}
    for backend in None, "gloo", "cpu:gloo", "cpu:gloo,cuda:gloo":
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            dist.init_process_group(backend, store=dist.HashStore(), rank=0, world_size=1)
            for role, group in ("default", dist.group.WORLD), ("subgroup", dist.new_group()):
                seen[f"{backend} {role}"] = [attempt(call) for call in (
                    group.name,
                    group._get_backend_name,
                    group._has_hooks,
                    group._get_sequence_number_for_group,
                    lambda: type(group._get_backend(torch.device("cpu"))),
                    lambda: dist.get_backend(group),
                    lambda: dist.get_backend_config(group),
                    lambda: dist.barrier(group),
                )]
            dist.destroy_process_group()
        seen[f"{backend} warnings"] = [str(warning.message) for warning in caught]
    return seen

assert "hocket" not in sys.modules
before = observe()
if sys.argv[1] == "hocket":
    import hocket._torch_entry
    hocket._torch_entry.autoload()
installed = observe()
if sys.argv[1] == "hocket":
    import hocket.torch
print(json.dumps([before, installed, observe()]))
"""


@pytest.mark.full
def test_installing_and_importing_hocket_changes_no_other_backend():
    require_native()
    environment = {**os.environ, "TORCH_DEVICE_BACKEND_AUTOLOAD": "0", "GLOO_SOCKET_IFNAME": "lo"}
    environment.pop("HOCKET_REPLACE", None)
    command = [sys.executable, "-c", OBSERVE_OTHER_BACKENDS, "nothing" if ON_GLOO else "hocket"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    before, installed, imported = json.loads(done.stdout.splitlines()[-1])
    assert installed == before
    assert imported == before


def store_after_destroy(rank, ranks, place, name):
    port = reserved_port()
    dist.init_process_group(select(name), f"tcp://127.0.0.1:{port}", rank=0, world_size=1)
    dist.destroy_process_group()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port))


@both_names
def test_destroy_closes_the_store(tmp_path, name):
    run(1, tmp_path, store_after_destroy, name)
