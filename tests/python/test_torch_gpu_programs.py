# SPDX-License-Identifier: Apache-2.0
"""Programs after public reports on CUDA tensors, on hocket in Gloo's place and on Gloo itself.

They need a real GPU. Each must work on hocket, and Gloo's outcome is printed.
"""

import os
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import gpu_device
import pytest
import torch
import torch.distributed as dist
from ranks import die
from torch import nn
from torch.distributed.fsdp import fully_shard
from torch.nn.parallel import DistributedDataParallel as DDP

import hocket

pytestmark = pytest.mark.skipif(not gpu_device.is_real(), reason="these programs need a GPU")
PROGRAMS = {}
MI = 1 << 20


def program(function=None, *, lost=(), allocator=""):
    def add(function):
        PROGRAMS[function.__name__] = function, lost, allocator
        return function

    return add(function) if function else add


def network():
    torch.manual_seed(0)
    return nn.Sequential(
        nn.Linear(64, 256), nn.BatchNorm1d(256), nn.ReLU(), nn.Linear(256, 8)
    ).cuda()


def train(model, rank):
    optimizer, losses = torch.optim.SGD(model.parameters(), 0.1), []
    for step in range(4):
        x = torch.randn(16, 64, generator=torch.Generator().manual_seed(10 * step + rank)).cuda()
        optimizer.zero_grad()
        (loss := model(x).square().mean()).backward()
        optimizer.step()
        losses.append(loss.item())
    assert losses[-1] < losses[0]
    return losses[-1]


def own(rank, count, **options):
    return torch.full((count,), rank + 1.0, device="cuda", **options)


@program
def futures_on_other_streams(rank):
    tensors = [own(rank, MI) for _ in range(10)]
    futures = [dist.all_reduce(t, async_op=True).get_future() for t in tensors]
    seen = futures[-1].then(lambda done: done.value()[0][-1:].clone())
    with torch.cuda.stream(torch.cuda.Stream(priority=-1)):
        for future, tensor in zip(futures, tensors):
            future.wait()
            assert tensor[-1].item() == 3
        assert seen.wait().item() == 3


@program
def wait_on_another_stream(rank):
    first, second = torch.cuda.Stream(), torch.cuda.Stream()
    x, y = own(rank, MI), own(rank, 2 * MI)
    for call, output, expected in [
        (lambda: dist.all_reduce(x, async_op=True), x, 3),
        (lambda: dist.broadcast(x, 1, async_op=True), x, 2),
        (lambda: dist.all_gather_into_tensor(y, x, async_op=True), y, 2),
        (lambda: dist.all_to_all_single(y[:MI], x, async_op=True), y[:MI], 2),
    ]:
        torch.cuda.synchronize()
        with torch.cuda.stream(first):
            gpu_device.delay(50)
            y.zero_()
            x.fill_(rank + 1)
            work = call()
        with torch.cuda.stream(second):
            work.wait()
            assert output[-1].item() == expected


@program
def coalesced(rank):
    inputs = [own(rank, 100 + k) for k in range(3)]
    outputs = [x.new_empty(2 * len(x)) for x in inputs]
    with dist._coalescing_manager():
        for x, y in zip(inputs, outputs):
            dist.all_gather_into_tensor(y, x)
    assert all(y[-1] == 2 for y in outputs)


def train_sharded(rank, mesh):
    model = network()
    for module in model[0], model:
        fully_shard(module, mesh=mesh)
    return train(model, rank), model[0].weight.full_tensor().sum().item()


@program
def fsdp2_default_mesh(rank):
    return train_sharded(rank, None)


@program
def fsdp2_own_group(rank):
    return train_sharded(rank, dist.DeviceMesh.from_group(dist.group.WORLD, "cuda"))


@program
def ddp_sync_batch_norm(rank):
    dist.barrier()
    dist.barrier(device_ids=[0])
    dist.all_gather_object(ranks := [None, None], rank)
    assert ranks == [0, 1]
    model = nn.SyncBatchNorm.convert_sync_batchnorm(network())
    return train(DDP(model, device_ids=[torch.cuda.current_device()]), rank)


@program
def send_from_a_new_thread(rank):
    x, y = own(rank, 4 * MI), own(-1, 4 * MI)

    def exchange():
        calls = [dist.P2POp(dist.isend, x, 1 - rank), dist.P2POp(dist.irecv, y, 1 - rank)]
        for work in dist.batch_isend_irecv(calls):
            work.wait()

    (thread := threading.Thread(target=exchange)).start()
    thread.join()
    assert y[-1] == 2 - rank


@program
def fresh_weights_and_leaks(rank):
    resident_mib = []
    for k in range(30):
        x = own(k * (rank == 0) - 1, 8 * MI + k * 70001, dtype=torch.bfloat16)
        dist.broadcast(x, 0)
        assert x.min() == k == x.max()
        del x
        torch.cuda.empty_cache()
        resident_mib.append(int(Path("/proc/self/statm").read_text().split()[1]) >> 8)
    assert resident_mib[-1] - resident_mib[5] < 100, resident_mib


@program(allocator="expandable_segments:True")
def expandable_segments(rank):
    dist.all_reduce(x := own(rank, 30 * MI)[12345:])
    assert x.min() == 3 == x.max()


@program(allocator="backend:cudaMallocAsync")
def malloc_async(rank):
    expandable_segments(rank)


@program
def odd_offsets(rank):
    for dtype, first in (torch.bfloat16, 1), (torch.uint8, 3):
        x = own(rank, 3000017, dtype=dtype)
        parts = x[first:1500001], x[1500002:-1]
        for work in [dist.all_reduce(part, async_op=True) for part in parts]:
            work.wait()
        assert (x == 3).sum() == len(x) - first - 2 and x[0] == x[1500001] == x[-1] == rank + 1


def warm_up_for_capture(x):
    dist.all_reduce(x)
    counter = torch.zeros(8, device="cuda").add_(1)
    torch.cuda.synchronize()
    return counter, torch.cuda.CUDAGraph()


@program
def capture_beside_a_pending_call(rank):
    counter, graph = warm_up_for_capture(x := own(0, 8 * MI))
    time.sleep(0.5 * rank)
    work = dist.all_reduce(x, async_op=True)
    if not rank:
        with torch.cuda.graph(graph):
            counter.add_(1)
            time.sleep(1.5)
        graph.replay()
        assert counter[0] == 2
    work.wait()
    assert x[-1] == 4


@program
def capture_beside_a_cpu_call(rank):
    counter, graph = warm_up_for_capture(x := torch.ones(8).pin_memory())
    with torch.cuda.graph(graph):
        counter.add_(1)
        dist.all_reduce(x)
        dist.barrier()
    graph.replay()
    assert counter[0] == 2 and x[0] == 4


@program
def collective_in_a_graph(rank):
    """It must be right, or refused."""
    _, graph = warm_up_for_capture(x := own(0, 1024))
    try:
        with torch.cuda.graph(graph):
            dist.all_reduce(x)
    except hocket.Unsupported as error:
        assert "outside the capture" in str(error)
        return "refused"
    graph.replay()
    graph.replay()
    assert x[0] == 8


@program
def pinned_command_beside_a_busy_gpu(rank):
    dist.all_reduce(x := torch.ones(8).pin_memory())
    dist.barrier()
    gpu_device.delay(1500)
    (event := torch.cuda.Event()).record()
    dist.all_reduce(x)
    assert not event.query(), "a CPU tensor has waited for an unrelated kernel"


@program
def cpu_calls_before_and_after_cuda(rank):
    for _ in range(2):
        for _ in range(1000):
            dist.all_reduce(x := torch.ones(8))
        assert x[0] == 2
        own(rank, 1)


def expect_loss(calls):
    """The other rank's failure is an error that names it, and this rank's GPU still works."""
    begin = time.monotonic()
    with pytest.raises(RuntimeError) as error:
        calls()
    assert (seconds := time.monotonic() - begin) < 5, seconds
    assert torch.ones(3, device="cuda").sum().item() == 3
    assert "rank 1" in str(error.value) or not isinstance(error.value, hocket.Error)
    return f"{seconds:.2f} s: {error.value}"[:200]


@program(lost=(1,))
def killed_in_a_large_call(rank):
    dist.all_reduce((x := own(0, 256 * MI))[:8])
    if rank:
        threading.Timer(0.05, die).start()
    return expect_loss(lambda: [dist.all_reduce(x) for _ in range(20)])


def assert_on_rank_1(rank, is_noticed_first):
    dist.all_reduce(x := own(0, 8))
    if not rank:
        return expect_loss(lambda: (dist.all_reduce(x), x.sum().item()))
    os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
    index = torch.tensor([99], device="cuda")
    gpu_device.delay(20)
    try:
        x.index_fill_(0, index, 1)
        time.sleep(1.5 * is_noticed_first)
        dist.all_reduce(x)
    finally:
        time.sleep(6)  # so that the other rank cannot learn it from this one's end
        die()


@program(lost=(1,))
def device_assert_during_a_call(rank):
    return assert_on_rank_1(rank, False)


@program(lost=(1,))
def device_assert_before_a_call(rank):
    return assert_on_rank_1(rank, True)


def run_here(name, backend):
    function, lost, _ = PROGRAMS[name]
    with tempfile.TemporaryDirectory() as folder:
        return gpu_device.run(2, Path(folder), lambda rank, *_: function(rank), backend, lost=lost)[
            0
        ]


def run(name, backend):
    """PyTorch chooses its allocator when it is imported."""
    if not (allocator := PROGRAMS[name][2]):
        return run_here(name, backend)
    variables = os.environ | {"PYTORCH_CUDA_ALLOC_CONF": allocator}
    done = subprocess.run(
        [sys.executable, __file__, name, backend], env=variables, capture_output=True
    )
    assert not done.returncode, done.stderr.decode()


@pytest.mark.parametrize("name", PROGRAMS)
def test_program(name, record_property):
    try:
        expected = run(name, "real gloo")
        record_property("note", f"Gloo: works{f', {expected}' if expected else ''}")
    except AssertionError as error:
        expected = None
        record_property("note", f"Gloo: fails, {str(error).strip().splitlines()[-1]}")
    found = run(name, "gloo")
    record_property("result", found)
    assert not isinstance(expected, (float, tuple)) or found == pytest.approx(expected, abs=1e-3)


def make_mistake(rank, ranks, device, kind):
    dist.all_reduce(own(0, 1024))
    dtype = torch.int32 if kind == "dtype" and rank else torch.float32
    x = own(0, 1024 + 64 * (kind == "count" and rank), dtype=dtype)
    with pytest.raises(hocket.Mismatch, match="on GPU"):
        dist.broadcast(x, 0) if kind == "order" and rank else dist.all_reduce(x)


@pytest.mark.parametrize("kind", ["count", "dtype", "order"])
def test_mistake(tmp_path, kind):
    gpu_device.run(2, tmp_path, make_mistake, "gloo", kind)


if __name__ == "__main__":
    run_here(*sys.argv[1:])
