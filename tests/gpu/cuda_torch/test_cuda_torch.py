# SPDX-License-Identifier: Apache-2.0
"""Programs for Gloo give Gloo's results on hocket, with torch's own CUDA code. See ./run."""

import os
from datetime import timedelta

import host_kernels
import pytest
import ranks as launcher
import test_torch_gpu_gradient_wire as wire
import test_torch_gpu_training as training
import torch
import torch.distributed as dist

import hocket.torch
from hocket.torch.backend import _gpu
from hocket.torch.backend._group import Group

host_kernels.install()
# For each value of HOCKET_REPLACE, the devices that hocket serves. The first is the control.
SERVED = {"off": [], "gloo": ["cpu", "cuda"], "gloo:cpu": ["cpu"]}


def in_group(rank, ranks, place, replace, program):
    if replace != "off":
        hocket.torch.replace(replace)
    dist.init_process_group("gloo", f"file://{place}", timedelta(seconds=60), ranks, rank)
    for kind in "cpu", "cuda":
        backend = dist.group.WORLD._get_backend(torch.device(kind))
        assert isinstance(backend, Group if kind in SERVED[replace] else dist.ProcessGroupGloo)
    result = program(rank, ranks, torch.device("cuda", rank))
    launcher.stop()
    return result


def compare(tmp_path, capfd, program, uses_cuda=True):
    """Returns Gloo's result, after checking that each replacement has the same."""
    results = {}
    for replace, served in SERVED.items():
        (place := tmp_path / str(len(results))).mkdir()
        results[replace] = launcher.run(2, place, in_group, replace, program)
        log = capfd.readouterr().err
        assert "mock CUDA driver:" not in log
        assert log.count("CUDA tensors is experimental") == (uses_cuda and "cuda" in served)
        torch.testing.assert_close(results[replace], results["off"], rtol=0, atol=1e-6)
    return results["off"]


@pytest.mark.parametrize(
    "method", [training.ddp, training.ddp_fp16, training.ddp_two_gpus, training.fsdp2]
)
def test_training(tmp_path, capfd, method):
    def program(rank, ranks, device):
        torch.cuda.set_device(device)
        with torch.cuda.stream(torch.cuda.Stream()):
            return method(rank, ranks, device)

    for losses in compare(tmp_path, capfd, program):
        assert losses[-1] < losses[0]


@pytest.mark.parametrize(
    "hosts, codec, programs",
    [
        ("ab", "fp8", wire.EVERYTHING),
        ("aabb", "fp8", wire.EVERYTHING),
        ("aab", "fp8", (wire.ddp, wire.sharded, wire.read_on_one_rank)),
        ("abba", "lowrank", (wire.ddp, wire.uneven_inputs, wire.overlap)),
    ],
)
def test_compression_beside_gloo(tmp_path, monkeypatch, capfd, hosts, codec, programs):
    launch = wire.launcher("real gloo")
    wire.check_programs(launch, tmp_path, monkeypatch, capfd, hosts, codec, programs)


def collectives(rank, ranks, device):
    def late():
        return (torch.arange(6.0) + 10 * rank).pin_memory().to(device, non_blocking=True)

    torch.cuda.set_device(device)
    dist.all_reduce(summed := late(), group=dist.new_group())
    dist.broadcast(copied := late(), 1)
    dist.all_to_all_single(exchanged := late(), late())
    dist.scatter(scattered := late(), [late(), summed] if rank == 0 else None, 0)
    future = dist.all_reduce(late(), dist.ReduceOp.MAX, async_op=True).get_future()
    doubled = future.then(lambda done: done.value()[0] * 2).wait()
    dist.all_gather_object(objects := [None] * ranks, rank)
    dist.monitored_barrier()
    return [t.tolist() for t in (summed, copied, exchanged, scattered, doubled)] + [objects]


def test_collectives_on_late_streams(tmp_path, capfd, monkeypatch):
    monkeypatch.setenv("MOCK_CUDA_LATE_US", "5000")
    assert compare(tmp_path, capfd, collectives)[0][0] == [10, 12, 14, 16, 18, 20]


def lists(rank, ranks, device):
    """torch cuts eight of these from one allocation, so the last pair spans two."""
    x, *outputs = (torch.full((1 << 16,), rank + 1.0).to(device) for _ in range(9))
    assert outputs[-2].data_ptr() + x.nbytes == outputs[-1].data_ptr()
    assert len(torch.cuda.memory_snapshot()) == 2
    for first in range(0, len(outputs), ranks):
        dist.all_gather(outputs[first : first + ranks], x)
    return [t.cpu().unique().tolist() for t in outputs]


def test_list_across_allocations(tmp_path, capfd):
    assert compare(tmp_path, capfd, lists) == [[[1.0], [2.0]] * 4] * 2


def fork(rank, ranks, device):
    dist.all_reduce(torch.ones(1))
    assert _gpu.has_gpu()
    if not (child := os.fork()):
        os._exit(torch.cuda._is_in_bad_fork())
    return os.waitpid(child, 0)[1]


def test_forked_child_can_use_cuda(tmp_path, capfd):
    assert compare(tmp_path, capfd, fork, uses_cuda=False) == [0, 0]


def without_gpu(rank, ranks, place):
    launcher.start(rank, ranks, place, name="cpu:hocket,cuda:nccl")
    return isinstance(dist.group.WORLD._get_backend(torch.device("cuda")), Group)


def test_nccl_is_left_out_without_gpu(tmp_path, monkeypatch):
    monkeypatch.setenv("MOCK_CUDA_INIT_ERROR", "100")
    monkeypatch.setattr(torch.cuda, "_device_count_nvml", lambda: -1)
    assert launcher.run(1, tmp_path, without_gpu) == [True]


def construct_gloo(rank, ranks, place, replace):
    hocket.torch.replace(replace)
    return isinstance(dist.ProcessGroupGloo(dist.HashStore(), rank, ranks), Group)


@pytest.mark.parametrize("replace", ["gloo", "gloo:cpu"])
def test_constructed_group(tmp_path, replace):
    assert launcher.run(1, tmp_path, construct_gloo, replace) == ["cuda" in SERVED[replace]]
