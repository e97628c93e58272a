# SPDX-License-Identifier: Apache-2.0
"""The operations of the native backend on GPU tensors. `make gpu-check` runs these tests."""

import ctypes
import gc
import threading

import gpu_device
import pytest
import torch
import torch.distributed as dist
import torch.distributed._functional_collectives as functional
from gpu_device import delay, run
from ranks import wait_for
from torch.distributed.device_mesh import init_device_mesh

import hocket
import hocket.torch
from hocket.torch.backend._group import Part

both_names = pytest.mark.parametrize("name", ["hocket", "gloo"])
Op = dist.ReduceOp


def values(rank, count=6):
    return torch.arange(count, dtype=torch.float32) % 97 + 100 * (rank + 1)


def total(ranks, count=6):
    return sum(values(r, count) for r in range(ranks))


class Tensors:
    """Makes device tensors that get their values only after a delay on the current stream."""

    def __init__(self, device, strided=False):
        self.device, self.strided = device, strided
        self.reader = torch.Stream(device)

    def late(self, *contents):
        sources = [content.to(self.device) for content in contents]
        tensors = [self.allocate(content) for content in contents]
        delay(4)
        return [tensor.copy_(source) for tensor, source in zip(tensors, sources)]

    def allocate(self, like):
        room = torch.zeros(*like.shape, 1 + self.strided, dtype=like.dtype).to(self.device)
        return room[..., 0]

    def check(self, tensors, expected):
        """Reads on another stream, which nothing but the end of the operation has ordered."""
        with self.reader:
            found = [tensor.cpu() for tensor in tensors]
        torch.testing.assert_close(found, list(expected), rtol=0, atol=0)


def blank(*counts):
    """Returns contents for outputs. They overwrite a result that comes too early."""
    return [torch.full((count,), -1.0) for count in counts]


def finish(work):
    if work is not None:
        work.wait()


def reductions(rank, ranks, t, **mode):
    for count in 0, 6, 300_001:
        (x,) = t.late(values(rank, count))
        finish(dist.all_reduce(x, **mode))
        t.check([x], [total(ranks, count)])
    (x,) = t.late(values(rank))
    finish(dist.reduce(x, ranks - 1, Op.MAX, **mode))
    if rank == ranks - 1:
        t.check([x], [values(ranks - 1)])
    x, y = t.late(values(rank, 6 * ranks), *blank(6))
    finish(dist.reduce_scatter_single(y, x, **mode))
    t.check([y], [total(ranks, 6 * ranks).chunk(ranks)[rank]])
    for counts in [6] * ranks, range(ranks):
        y, *xs = t.late(*blank(counts[rank]), *(values(rank, n) for n in counts))
        finish(dist.reduce_scatter(y, xs, **mode))
        t.check([y], [total(ranks, counts[rank])])


def gathers(rank, ranks, t, **mode):
    (x,) = t.late(values(rank))
    finish(dist.broadcast(x, ranks - 1, **mode))
    if rank != ranks - 1:
        t.check([x], [values(ranks - 1)])
    xs = t.late(values(rank), *blank(6))
    dist.group.WORLD.broadcast(xs).wait()  # from the first tensor of rank 0 to all others
    t.check(xs, [values(0)] * 2)
    x, y = t.late(values(rank), *blank(6 * ranks))
    finish(dist.all_gather_single(y, x, **mode))
    t.check([y], [torch.cat([values(r) for r in range(ranks)])])
    for counts in [6] * ranks, range(ranks):
        blocks = [values(r, counts[r]) for r in range(ranks)]
        x, *ys = t.late(blocks[rank], *blank(*counts))
        finish(dist.all_gather(ys, x, **mode))
        t.check(ys, blocks)
        x, *ys = t.late(blocks[rank], *blank(*counts))
        finish(dist.gather(x, ys if rank == 0 else None, 0, **mode))
        if rank == 0:
            t.check(ys, blocks)
        y, *xs = t.late(*blank(counts[rank]), *blocks)
        finish(dist.scatter(y, xs if rank == 0 else None, 0, **mode))
        t.check([y], [blocks[rank]])


def exchanges(rank, ranks, t, **mode):
    x, y = t.late(values(rank, 2 * ranks), *blank(2 * ranks))
    finish(dist.all_to_all_single(y, x, **mode))
    t.check([y], [torch.cat([values(r, 2 * ranks).chunk(ranks)[rank] for r in range(ranks)])])
    # Rank 0 neither sends nor receives.
    counts = [rank * r for r in range(ranks)]
    sent = [values(rank, n) + r for r, n in enumerate(counts)]
    received = [values(r, n) + rank for r, n in enumerate(counts)]
    x, y = t.late(torch.cat(sent), *blank(sum(counts)))
    finish(dist.all_to_all_single(y, x, counts, counts, **mode))
    t.check([y], [torch.cat(received)])
    both = t.late(*sent, *blank(*counts))
    finish(dist.all_to_all(both[ranks:], both[:ranks], **mode))
    t.check(both[ranks:], received)


def collectives(rank, ranks, device):
    for strided, async_op in (False, False), (False, True), (True, True):
        t = Tensors(device, strided)
        with torch.Stream(device):
            for cases in reductions, gathers, exchanges:
                cases(rank, ranks, t, async_op=async_op)
    reductions(rank, ranks, Tensors(device))  # on the default stream


@pytest.mark.parametrize("name, ranks", [("hocket", 3), ("gloo", 2), ("hocket", 1)])
def test_collectives_follow_the_current_stream(tmp_path, name, ranks):
    run(ranks, tmp_path, collectives, name)


def coalesced(rank, ranks, t):
    everyone = [torch.cat([values(r, n) for r in range(ranks)]) for n in (2, 6)]
    xs = t.late(values(rank, 2), values(rank))
    with dist._coalescing_manager():
        for x in xs:
            dist.all_reduce(x)
    t.check(xs, [total(ranks, 2), total(ranks)])
    a, b, *ys = t.late(values(rank, 2), values(rank), *blank(2 * ranks, 6 * ranks))
    dist.group.WORLD.allgather_into_tensor_coalesced(ys, [a, b]).wait()
    t.check(ys, everyone)
    a, b, *ys = t.late(*everyone, *blank(2, 6))
    dist.group.WORLD.reduce_scatter_tensor_coalesced(ys, [a, b]).wait()
    t.check(ys, [ranks * values(rank, 2), ranks * values(rank)])
    a, b, *ys = t.late(values(rank, 2), values(rank), *blank(2, 6) * ranks)
    dist.group.WORLD.allgather_coalesced(
        [ys[i : i + 2] for i in range(0, len(ys), 2)], [a, b]
    ).wait()
    t.check(ys, [values(r, n) for r in range(ranks) for n in (2, 6)])
    (x,) = t.late(values(rank))
    dist.group.WORLD.allreduce_coalesced([x, x[1:]]).wait()
    t.check([x], [total(ranks)])
    xs = t.late(values(rank), values(rank))
    dist.group.WORLD.allreduce(xs).wait()
    t.check(xs, [2 * total(ranks)] * 2)


def functional_forms(rank, ranks, t):
    group = dist.group.WORLD
    y = functional.all_reduce(*t.late(values(rank)), "sum", group)
    t.check([functional.wait_tensor(y)], [total(ranks)])
    y = functional.all_gather_single(*t.late(values(rank)), 0, group)
    t.check([functional.wait_tensor(y)], [torch.cat([values(r) for r in range(ranks)])])
    y = functional.reduce_scatter_single(*t.late(values(rank)), "sum", 0, group)
    t.check([functional.wait_tensor(y)], [total(ranks).chunk(ranks)[rank]])


def types(rank, ranks, t):
    for dtype in torch.float16, torch.bfloat16, torch.int64, torch.complex64:
        (x,) = t.late(torch.full((5,), rank + 1).to(dtype))
        dist.all_reduce(x)
        t.check([x], [torch.full((5,), 3).to(dtype)])
    (x,) = t.late(torch.tensor([rank == 0, True, False]))
    dist.all_reduce(x, Op.MIN)
    t.check([x], [torch.tensor([False, True, False])])
    (x,) = t.late(values(rank))
    dist.all_reduce(x, Op.AVG)
    t.check([x], [total(ranks) / ranks])
    (x,) = t.late(values(rank))
    dist.all_reduce(torch._neg_view(x))
    t.check([x], [total(ranks)])


def overlapping(rank, ranks, t):
    (whole,) = t.late(torch.cat([values(rank)] * ranks))
    dist.all_gather_single(whole, whole[6 * rank : 6 * rank + 6])  # in place
    t.check([whole], [torch.cat([values(r) for r in range(ranks)])])
    (whole,) = t.late(values(rank, 6 * ranks))
    dist.all_gather_single(whole, whole[1:7])
    t.check([whole], [torch.cat([values(r, 7)[1:] for r in range(ranks)])])
    (x,) = t.late(values(rank))
    dist.all_to_all_single(x, x)
    t.check([x], [torch.cat([values(r).chunk(ranks)[rank] for r in range(ranks)])])


def in_order(rank, ranks, t):
    (x,), outputs = t.late(values(rank)), t.late(*blank(*[6] * ranks))
    works = [dist.all_reduce(x, async_op=True) for _ in range(2)]
    works.append(dist.all_gather(outputs, x, async_op=True))
    for work in reversed(works):
        work.wait()
    t.check(outputs, [ranks * total(ranks)] * ranks)


def sparse(rank, ranks, t):
    rows = [torch.eye(ranks)[r].outer(values(r)) for r in range(ranks)]
    x = rows[rank].to_sparse(1).to(t.device)
    # torch's dispatcher has a sparse all_reduce for "cuda", but not for the test device.
    group = dist.group.WORLD if x.is_cuda else dist.group.WORLD._get_backend(t.device)
    group.allreduce([x]).wait()
    with t.reader:
        assert x.device == t.device and torch.equal(x.cpu().to_dense(), sum(rows))


def objects_and_barrier(rank, ranks, t):
    objects = [f"from {rank}"]
    dist.broadcast_object_list(objects, 1, device=t.device)
    assert objects == ["from 1"]
    dist.all_gather_object(objects := [None] * ranks, {"rank": rank})
    assert objects == [{"rank": r} for r in range(ranks)]
    (x,) = t.late(values(rank))
    dist.all_reduce(x, async_op=True)
    dist.barrier(device_ids=[t.device.index])
    t.check([x], [total(ranks)])


def point_to_point(rank, ranks, t):
    peer = 1 - rank
    for count in 6, 300_001:
        (x,) = t.late(values(rank, count))
        if rank == 0:
            dist.send(x, peer, tag=3)
        else:
            assert dist.recv(x, tag=3) == peer
            t.check([x], [values(peer, count)])
    x, y = t.late(values(rank), *blank(6))
    batch = [dist.P2POp(dist.isend, x, peer), dist.P2POp(dist.irecv, y, peer)]
    for work in dist.batch_isend_irecv(batch):
        work.wait()
    t.check([y], [values(peer)])
    if rank == 0:  # the other side may be in host memory
        dist.send(*t.late(values(0)), peer)
    else:
        dist.recv(host := torch.zeros(6), peer)
        assert torch.equal(host, values(0))


def other_forms(rank, ranks, device):
    with torch.Stream(device):
        t, strided = Tensors(device), Tensors(device, strided=True)
        for cases in coalesced, types, point_to_point, objects_and_barrier, in_order:
            cases(rank, ranks, t)
            cases(rank, ranks, strided)
        for cases in functional_forms, overlapping, sparse:
            cases(rank, ranks, t)


@both_names
def test_other_forms(tmp_path, name):
    run(2, tmp_path, other_forms, name)


def futures(rank, ranks, device):
    t = Tensors(device, strided=True)
    (result,) = t.late(*blank(6))

    def callback(future):
        assert torch.accelerator.current_device_index() == device.index
        delay(50)
        return result.copy_(future.value()[0])

    with torch.Stream(device):
        x, *_ = t.late(values(rank))
        delay(20)  # so that one of hocket's threads runs the callback
        future = dist.all_reduce(x, async_op=True).get_future().then(callback)
    with t.reader:
        t.check([future.wait()], [total(ranks)])

    # Another thread has other current streams.
    with torch.Stream(device):
        x, *ys = t.late(values(rank), *blank(6) * ranks)
        waiter = threading.Thread(target=dist.all_gather(ys, x, async_op=True).wait)
    waiter.start()
    waiter.join()
    t.check(ys, [values(r) for r in range(ranks)])


def test_futures_and_threads_order_their_streams(tmp_path):
    run(2, tmp_path, futures, "hocket")


def groups(rank, ranks, device):
    t = Tensors(device)
    pair = dist.new_group([0, 2])
    if rank in (0, 2):
        dist.all_reduce(x := t.late(values(rank))[0], group=pair)
        t.check([x], [values(0) + values(2)])
    mesh = init_device_mesh(device.type, (2, 2))  # with device_id, it calls dist.split_group
    dist.all_reduce(x := t.late(values(rank))[0], group=mesh.get_group(1))
    t.check([x], [values(rank) + values(rank ^ 1)])
    dist.barrier()


def test_subgroups_of_a_group_with_device_id(tmp_path):
    run(4, tmp_path, groups, "hocket", bind=True)


def beside_gloo(rank, ranks, device):
    assert type(dist.group.WORLD._get_backend(torch.device("cpu"))) is dist.ProcessGroupGloo
    types(rank, ranks, Tensors(device))
    hocket.torch.monitored_barrier()


def test_gpu_backend_of_a_mixed_group(tmp_path):
    run(2, tmp_path, beside_gloo, "cpu:gloo,{device}:hocket")


def errors(rank, ranks, device):
    x, host = torch.ones(4, device=device), torch.ones(4 * ranks)
    with pytest.raises(hocket.Invalid, match=f"are on {device} and cpu: move them to one device"):
        dist.all_gather_single(host, x)
    with pytest.raises(hocket.Invalid, match=f"are on cpu and {device}"):
        dist.group.WORLD.allreduce_coalesced([host, x])
    if torch.accelerator.device_count() > 1:
        with pytest.raises(hocket.Invalid, match="move them to one device"):
            dist.group.WORLD.allreduce([x, x.to(f"{device.type}:{int(not device.index)}")])
    if device.type == gpu_device.MOCK:
        with pytest.raises(hocket.Invalid, match="in the memory of an NVIDIA GPU or on the CPU"):
            dist.all_reduce(torch.ops.test_device.foreign_tensor(x))
    with pytest.raises(hocket.Invalid, match="only dense tensors on the CPU can be in shared"):
        hocket.torch.register_(x)
    with pytest.raises(hocket.Unsupported, match="pass a CUDA tensor to torch.distributed"):
        hocket._arrays.view(x, "all_reduce")
    dist.all_reduce(x)  # the group is intact
    assert x.tolist() == [ranks] * 4
    with pytest.raises(hocket.Mismatch):
        dist.all_reduce(x if rank else x.cpu())


@both_names
def test_errors(tmp_path, name):
    run(2, tmp_path, errors, name)


def aborted(rank, ranks, device):
    t = Tensors(device, strided=True)
    (x,) = t.late(values(rank))
    if rank == 1:
        dist.recv(x, 0)
        dist.group.WORLD.abort()
        return
    future = dist.all_reduce(x, async_op=True).get_future()
    dist.isend(t.allocate(values(rank)), 1)
    with pytest.raises(RuntimeError, match="abort"):
        future.wait()
    t.check([x], [values(rank)])


def test_failed_operation_fails_its_future(tmp_path):
    run(2, tmp_path, aborted, "hocket")


def adjacent_list(rank, ranks, device):
    outputs = [torch.empty(1 << 16, device=device) for _ in range(ranks)]
    assert outputs[0].data_ptr() + outputs[0].nbytes == outputs[1].data_ptr()
    for _ in range(2):
        dist.all_gather(outputs, torch.full((1 << 16,), rank + 1.0).to(device))
    assert [t.cpu().unique().tolist() for t in outputs] == [[1.0], [2.0]]


def test_list_of_adjacent_allocations(tmp_path, monkeypatch):
    monkeypatch.setenv("MOCK_CUDA_PROFILE", "adjacent_allocations")
    run(2, tmp_path, adjacent_list, "hocket")


def test_one_notice(tmp_path, capfd):
    run(2, tmp_path, lambda *_: dist.all_reduce(torch.ones(1)), "gloo")
    assert "experimental" not in capfd.readouterr().err
    run(2, tmp_path, lambda rank, ranks, device: types(rank, ranks, Tensors(device)), "gloo")
    text = capfd.readouterr().err
    assert text.count("experimental") == 1 and "HOCKET_REPLACE=gloo:cpu" in text


def driver_faults(rank, ranks, device):
    class Counters(ctypes.Structure):  # mock_cuda_counters
        _fields_ = [
            ("_", ctypes.c_uint64 * 9),
            ("to_host", ctypes.c_uint64),
            ("__", ctypes.c_uint64 * 3),
        ]

    driver = ctypes.CDLL("libcuda.so.1")
    driver.mock_cuda_read_counters.restype = Counters
    x = torch.empty(1000, device=device)
    driver.mock_cuda_fail_function(b"cuPointerGetAttributes", ctypes.c_uint64(1), 999, False)
    with pytest.raises(hocket.SystemFailure, match="CUDA_ERROR_UNKNOWN"):
        dist.all_reduce(x)

    driver.mock_cuda_hold_copies(True)
    work, address = dist.all_reduce(x, async_op=True), x.data_ptr()
    wait_for(lambda: driver.mock_cuda_read_counters().to_host)
    dist.group.WORLD.abort()
    with pytest.raises(hocket.Aborted):
        work.wait()
    del work, x
    gc.collect()
    assert torch.empty(1000, device=device).data_ptr() != address  # a copy is still queued
    driver.mock_cuda_hold_copies(False)


def failed_kernel(rank, ranks, device):
    x, driver = torch.empty(1000, device=device), ctypes.CDLL("libcuda.so.1")
    if rank:
        driver.mock_cuda_fail_function(b"cuPointerGetAttributes", ctypes.c_uint64(1), 700, True)
    expected = hocket.SystemFailure if rank else hocket.PeerLost
    with pytest.raises(expected, match="rank 1.*CUDA_ERROR_ILLEGAL_ADDRESS"):
        dist.all_reduce(x)
    driver.mock_cuda_fail(ctypes.c_uint64(0), 0, False)


def test_driver_faults(tmp_path):
    if gpu_device.device_type() != gpu_device.MOCK:
        pytest.skip("fault injection needs the mock driver")
    run(1, tmp_path, driver_faults, "hocket")
    (second := tmp_path / "second").mkdir()
    run(2, second, failed_kernel, "hocket")


def refused(rank, ranks, device):
    x, y = torch.ones(2, device=device), torch.ones(2 * ranks, device=device)
    xs = list(y.chunk(ranks))
    for call in (
        lambda: dist.all_reduce(x),
        lambda: dist.broadcast(x, 0),
        lambda: dist.reduce(x, 0),
        lambda: dist.all_gather(xs, x),
        lambda: dist.all_gather_single(y, x),
        lambda: dist.reduce_scatter(x, xs),
        lambda: dist.reduce_scatter_single(x, y),
        lambda: dist.gather(x, xs if rank == 0 else None),
        lambda: dist.scatter(x, xs if rank == 0 else None, 0),
        lambda: dist.all_to_all(xs, xs),
        lambda: dist.all_to_all_single(y, y),
        lambda: dist.send(x, 1 - rank),
        lambda: dist.recv(x),
        lambda: dist.group.WORLD._reduce_parts([Part(x, x, "int8")], x, x, dist.AllreduceOptions()),
    ):
        with pytest.raises(hocket.Invalid, match="for an NVIDIA GPU, use the native backend"):
            call()


def test_python_backend_refuses(tmp_path, monkeypatch):
    monkeypatch.setenv("HOCKET_TORCH_BACKEND", "python")
    run(2, tmp_path, refused, "hocket")
