# SPDX-License-Identifier: Apache-2.0
"""Gloo's contract: what torch's debugging and profiling tools see."""

from __future__ import annotations

import ctypes
import json
import os
import pickle
import time
from pathlib import Path

import pytest
from ranks import say, stop, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import torch.distributed._functional_collectives as funcol  # noqa: E402
from contract import (  # noqa: E402
    LONG,
    ON_GLOO,
    after_rank_0,
    both_backends,
    both_names,
    run,
    run_on_backend,
    start,
    total,
)
from torch.distributed.tensor.debug import CommDebugMode  # noqa: E402

c10d = torch._C._distributed_c10d
LATE_SECONDS = 0.3


def detail(rank, ranks, place, name):
    os.environ["TORCH_DISTRIBUTED_DEBUG"] = "DETAIL"
    dist.set_debug_level_from_env()
    world = start(rank, ranks, place, name)
    world.monitored_barrier(LONG)
    if not ON_GLOO:  # in torch 2.13, DDP's logger crashes on a wrapped Gloo
        model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1))
        for _ in range(2):
            model(torch.full((1,), 2.0 * rank)).backward()
        assert model.module.weight.grad.item() == 2
    for group in world, dist.new_group():
        with pytest.raises(RuntimeError, match="(?s)mismatch between collectives.*TensorShape"):
            dist.all_reduce(torch.ones((2, 3) if rank else (3, 2)), group=group)
        assert total(1, group) == 2
    stop()


@both_names
def test_debug_level_detail_compares_shapes(tmp_path, name):
    run(2, tmp_path, detail, name)


def comm_debug_mode(rank, ranks, place):
    world, x = start(rank, ranks, place), torch.ones(2)
    with CommDebugMode() as mode:
        dist.all_reduce(x)
        dist.all_reduce(x, async_op=True).wait()
        dist.broadcast(x, 0)
        funcol.wait_tensor(funcol.all_reduce(x, "sum", world))
    counts = {str(op): count for op, count in mode.get_comm_counts().items()}
    assert counts == {"c10d.allreduce_": 2, "c10d.broadcast_": 1, "c10d_functional.all_reduce": 1}
    stop()


def test_comm_debug_mode_counts_collectives(tmp_path):
    run(2, tmp_path, comm_debug_mode)


def profiler(rank, ranks, place, name):
    start(rank, ranks, place, name)
    with torch.autograd.profiler.profile(record_shapes=True) as profile:
        dist.all_reduce(torch.ones(2, 3))
        dist.broadcast(torch.ones(4), 0, async_op=True).wait()
        dist.all_gather([torch.ones(5), torch.ones(5)], torch.ones(5))
        dist.recv(torch.ones(6), 0) if rank else dist.send(torch.ones(6), 1)
        dist.barrier()
    events = profile.function_events
    assert "c10d::allreduce_" in {event.name for event in events}
    ours = sorted((e.name, e.input_shapes) for e in events if e.name.startswith(f"{name}:"))
    assert ours == [
        (f"{name}:all_gather", [[5]]),
        (f"{name}:all_reduce", [[2, 3]]),
        (f"{name}:barrier", []),
        (f"{name}:broadcast", [[4]]),
        (f"{name}:recv" if rank else f"{name}:send", [[6]]),
    ]
    # An operation may outlast the profiler that saw it start.
    if rank == 1:
        wait_until(place)
    with torch.autograd.profiler.profile():
        work = dist.all_reduce(torch.ones(1), async_op=True)
    say(place)
    work.wait()
    stop()


@both_names
def test_profiler_events(tmp_path, name):
    run(2, tmp_path, profiler, name)


def event_seconds(profile, name):
    events = [e for e in profile.function_events if e.name.startswith(f"{name}:")]
    assert all(event.is_async for event in events)
    return [event.time_range.elapsed_us() / 1e6 for event in events]


def late_rank(rank, ranks, place, backend, name):
    world, x, y = start(rank, ranks, place, name, backend), torch.ones(2), torch.ones(4)

    def coalescing_block():
        world._start_coalescing(x.device)
        for t in x, y:
            world.allreduce([t])
        return world._end_coalescing(x.device)

    calls = [
        lambda: dist.all_reduce(x, async_op=True),
        lambda: dist.all_reduce(y[::2], async_op=True).get_future(),
        lambda: dist.broadcast(x, 1, async_op=True),
        lambda: dist.all_gather(list(y.chunk(2)), x, async_op=True),
        lambda: world.allreduce_coalesced([x, y]),
        lambda: dist.barrier(async_op=True),
        lambda: dist.isend(x, 0) if rank else dist.irecv(x, 1),
    ]
    shortest = []
    for i, call in enumerate(calls + [coalescing_block] * (name == "hocket")):
        if rank:  # it is late, and has no profiler
            wait_until(f"{place}.{i}")
            time.sleep(LATE_SECONDS)
            call().wait()
            continue
        with torch.autograd.profiler.profile() as profile:
            work = call()
            say(f"{place}.{i}")
            work.wait()
        shortest.append(min(event_seconds(profile, name), default=0))
    assert rank or min(shortest) > LATE_SECONDS / 2, shortest
    stop()


@both_names
@both_backends
def test_a_profiler_event_includes_the_wait_for_a_late_rank(tmp_path, backend, name):
    run_on_backend(2, tmp_path, late_rank, backend, name)


def late_wait(rank, ranks, place, backend):
    start(rank, ranks, place, "gloo", backend)
    with torch.autograd.profiler.profile() as profile:
        dist.barrier()
        time.sleep(0.1 * rank)
        work = dist.all_reduce(x := torch.ones(1), async_op=True)
        time.sleep(2)
        work.wait()
    assert max(event_seconds(profile, "gloo")[1:]) < 1.5 and x.item() == 2
    stop()


@both_backends
def test_a_profiler_event_ends_before_a_late_wait(tmp_path, backend):
    run_on_backend(2, tmp_path, late_wait, backend)


def outlasts_profiler(rank, ranks, place, backend):
    start(rank, ranks, place, "gloo", backend)
    # With this M_MMAP_THRESHOLD, a write to a profiler's freed events is a segmentation fault.
    ctypes.CDLL(None).mallopt(-3, 4096)
    schedule = torch.profiler.schedule(wait=0, warmup=1, active=1)
    for i, second in enumerate([False, True]):
        tensors = [torch.ones(1) for _ in range(1500)]
        if rank:
            wait_until(f"{place}.{i}")
        with torch.profiler.profile(schedule=schedule) as profile:
            profile.step()
            works = [dist.all_reduce(x, async_op=True) for x in tensors]
            works.append(dist.isend(torch.ones(1), 0) if rank else dist.irecv(torch.ones(1), 1))
            for _ in range(1 + second):
                profile.step()
            say(f"{place}.{i}")
            for work in works:
                work.wait()
        assert torch.cat(tensors).eq(2).all()
    stop()


@pytest.mark.skipif(ON_GLOO, reason="Gloo hangs in it")
@both_backends
def test_operations_may_outlast_the_cycle_of_a_profiler(tmp_path, backend):
    run_on_backend(2, tmp_path, outlasts_profiler, backend)


def start_recording(rank, ranks, place, name, size=None):
    """The recorder reads its size once per process, when the first group is created."""
    for variable in "TORCH_FR_BUFFER_SIZE", "TORCH_NCCL_TRACE_BUFFER_SIZE":
        os.environ.pop(variable, None)
    if size:
        os.environ["TORCH_FR_BUFFER_SIZE"] = str(size)
    assert dist.get_debug_level() != dist.DebugLevel.DETAIL  # whose Gloo helper would record
    return start(rank, ranks, place, name)


def entries(**kwargs):
    return pickle.loads(c10d._dump_fr_trace(**kwargs)).get("entries", [])


def retired_entries():
    """Waits until all entries are retired, which may happen just after wait() returns."""
    end = time.monotonic() + 10
    while not all(entry["retired"] for entry in entries()):
        assert time.monotonic() < end, entries()
        time.sleep(0.005)
    return entries()


def operation(entry):
    return entry["profiling_name"].partition(":")[2]


def recorded(rank, ranks, place, name):
    world = start_recording(rank, ranks, place, name)
    other = dist.new_group()
    dist.all_reduce(torch.ones(2, 3))
    dist.broadcast(torch.ones(4, dtype=torch.int64), 0, async_op=True).wait()
    dist.all_reduce(torch.ones(5, dtype=torch.float64), group=other)
    dist.barrier()
    dumped = retired_entries()
    for found in dumped, json.loads(c10d._dump_fr_trace_json())["entries"]:
        assert [operation(e) for e in found] == ["all_reduce", "broadcast", "all_reduce", "barrier"]
        for side in "input", "output":
            assert [e[f"{side}_sizes"] for e in found[:3]] == [[[2, 3]], [[4]], [[5]]]
            assert [e[f"{side}_dtypes"] for e in found[:3]] == [["Float"], ["Long"], ["Double"]]
        assert [e["collective_seq_id"] for e in found] == [1, 2, 1, 3]
        assert [e["record_id"] for e in found] == [0, 1, 2, 3]
        groups = [world, world, other, world]
        assert [e["process_group"][0] for e in found] == [g.group_name for g in groups]
        assert found[0]["pg_id"] == found[1]["pg_id"] != found[2]["pg_id"]
        assert found[0]["timeout_ms"] == LONG.total_seconds() * 1000
        assert all(e["retired"] and not e["is_p2p"] for e in found)
        assert all(e["state"] in ("scheduled", "started", "completed") for e in found)
    stop()


@both_names
def test_flight_recorder_entries(tmp_path, name):
    run(2, tmp_path, recorded, name)


def hung(rank, ranks, place):
    start_recording(rank, ranks, place, "hocket")
    total(0)
    retired_entries()
    if rank == 1:
        wait_until(place)
    work = dist.all_reduce(torch.ones(7), async_op=True)
    if rank == 0:
        first, second = entries()
        assert first["retired"] and not second["retired"]
        assert second["input_sizes"] == [[7]] and second["state"] != "completed"
        (status,) = pickle.loads(c10d._dump_fr_trace())["pg_status"].values()
        assert int(status["last_enqueued_collective"]) == 2
        assert int(status["last_completed_collective"]) == 1
        say(place)
    assert len(retired_entries()) == 2  # without a wait
    work.wait()
    stop()


def test_flight_recorder_shows_a_hung_collective(tmp_path):
    run(2, tmp_path, hung)


def frames(rank, ranks, place):
    start_recording(rank, ranks, place, "hocket", size=3)
    for count in range(1, 6):
        dist.all_reduce(torch.ones(count))
    found = retired_entries()
    assert [entry["input_sizes"] for entry in found] == [[[3]], [[4]], [[5]]]
    for entry in found:
        assert ("frames", __file__) in [(f["name"], f["filename"]) for f in entry["frames"]]
    stop()


def test_flight_recorder_keeps_python_frames_of_the_latest_entries(tmp_path):
    run(2, tmp_path, frames)


def analyzed(rank, ranks, place, name):
    from torch.distributed.flight_recorder.components import builder, config_manager, loader

    start_recording(rank, ranks, place, name, size=100)
    x, pair = torch.ones(2), [torch.ones(2), torch.ones(2)]
    dist.all_reduce(x)
    dist.broadcast(x, 0)
    dist.all_gather(pair, x)
    dist.all_gather_into_tensor(torch.ones(4), x)
    dist.reduce_scatter_tensor(x, torch.ones(4))
    dist.all_to_all_single(x, torch.ones(2))
    dist.reduce(x, 0)
    dist.recv(x, 0) if rank else dist.send(x, 1)
    dist.barrier()
    retired_entries()
    work = dist.all_reduce(torch.ones(9), async_op=True) if rank == 0 else None
    folder = Path(place + ".dumps")
    folder.mkdir(exist_ok=True)
    (folder / f"trace_{rank}").write_bytes(c10d._dump_fr_trace())
    if rank == 1:
        say(place)
    wait_until(place)
    after_rank_0(rank, place)
    (work or dist.all_reduce(torch.ones(9), async_op=True)).wait()
    stop()
    if rank == 0:
        args = config_manager.JobConfig().parse_args([str(folder), "--prefix", "trace_"])
        details, version = loader.read_dir(args)
        if ON_GLOO:  # in torch 2.13, Gloo lists its ranks before the group has a name
            for dump in details.values():
                config = dump["pg_config"]
                dump["pg_config"] = {key or "0": value for key, value in config.items()}
        *matched, last = builder.build_db(details, args, version).collectives
        assert len(matched) == 8 and not any(c.missing_ranks for c in matched), matched
        assert all(c.pass_check and c.expected_ranks == {0, 1} for c in matched)
        assert last.missing_ranks == {1} and last.input_sizes == [[9]]


@both_names
def test_torchs_analyzer_finds_the_missing_rank(tmp_path, name):
    if torch.__version__ < (2, 12):
        pytest.skip("the analyzer takes Gloo's records from torch 2.12 on")
    run(2, tmp_path, analyzed, name)
