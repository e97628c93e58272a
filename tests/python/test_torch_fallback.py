# SPDX-License-Identifier: Apache-2.0
"""The Python backend, which runs where the native one cannot be built: a call either gives Gloo's
result or raises. Also the exceptions and the monitored barrier, which both backends share.
"""

from __future__ import annotations

import copy
import os
import pickle
import time
from datetime import timedelta

import pytest
from ranks import (
    file_barrier,
    on_monitored_arrival,
    reserved_port,
    run,
    say,
    start,
    stop,
    wait_until,
)

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import torch.distributed._functional_collectives as funcol  # noqa: E402
from torch._subclasses import FakeTensorMode  # noqa: E402
from torch.fx.experimental.proxy_tensor import make_fx  # noqa: E402

import hocket  # noqa: E402
import hocket.torch  # noqa: E402
from hocket.torch._errors import BY_STATUS  # noqa: E402


@pytest.fixture(autouse=True)
def python_backend(monkeypatch):
    monkeypatch.setenv("HOCKET_TORCH_BACKEND", "python")


def unsupported(detail):
    """Expects the error that names this rank, `detail` and the remedy."""
    pattern = f"rank {dist.get_rank()}: .*{detail}.*native backend.*HOCKET_TORCH_BACKEND"
    return pytest.raises(hocket.Unsupported, match=pattern)


def finish():
    """Checks that the rejected calls left the group usable."""
    x = torch.ones(2)
    dist.all_reduce(x)
    assert x.tolist() == [dist.get_world_size()] * 2
    stop()


class Wrapper(torch.Tensor):
    """A subclass without memory, like DTensor."""

    @staticmethod
    def __new__(cls, offset):
        return torch.Tensor._make_wrapper_subclass(cls, (2,), strides=(1,), storage_offset=offset)

    @classmethod
    def __torch_dispatch__(cls, func, types, args=(), kwargs=None):
        raise NotImplementedError(func)


def calls_with(t):
    """Returns (argument name, call) for each place of a 2-rank operation that takes `t`."""
    g, x, wide, peer = dist.group.WORLD, torch.ones(2), torch.ones(4), 1 - dist.get_rank()
    return [
        ("tensors", lambda: g.allreduce([t])),
        ("tensors", lambda: g.allreduce_coalesced([x, t])),
        ("tensors", lambda: g.broadcast([t])),
        ("tensors", lambda: g.reduce([t])),
        ("input_tensors", lambda: g.allgather([[x, x.clone()]], [t])),
        ("output_tensors", lambda: g.allgather([[x.clone(), t]], [x])),
        ("input", lambda: g._allgather_base(wide, t)),
        ("inputs", lambda: g.allgather_into_tensor_coalesced([wide], [t])),
        ("output_lists", lambda: g.allgather_coalesced([[t], [x.clone()]], [x])),
        ("input_tensors", lambda: g.gather([], [t])),
        ("output_tensors", lambda: g.scatter([t], [])),
        ("input_tensors", lambda: g.reduce_scatter([x], [[t, t]])),
        ("output", lambda: g._reduce_scatter_base(t, wide)),
        ("outputs", lambda: g.reduce_scatter_tensor_coalesced([t], [wide])),
        ("input", lambda: g.alltoall_base(x, t, [], [])),
        ("output_tensors", lambda: g.alltoall([t, t], [x, x])),
        ("tensors", lambda: g.send([t], peer, 0)),
        ("tensors", lambda: g.recv([t], peer, 0)),
        ("tensors", lambda: g.recv_anysource([t], 0)),
    ]


def tensors_without_memory(rank, ranks, place):
    start(rank, ranks, place)
    with FakeTensorMode():
        fake = torch.ones(3)[1:]
    for t in Wrapper(0), Wrapper(1), fake:
        for name, call in calls_with(t):
            with unsupported(f"{type(t).__name__} in '{name}'"):
                call()
    with unsupported("no memory"):
        torch.func.functionalize(lambda x: dist.all_reduce(x[1:]))(torch.ones(3))
    freed = torch.ones(3)[1:]
    freed.untyped_storage().resize_(0)
    for name, call in calls_with(freed):
        with pytest.raises(hocket.Invalid, match=f"rank {rank}: .*'{name}' has no memory"):
            call()
    finish()


def subclasses_with_memory(rank, ranks, place):
    class Tagged(torch.Tensor):
        pass

    start(rank, ranks, place)
    for t in torch.ones(3).as_subclass(Tagged)[1:], torch.nn.Parameter(torch.ones(2)):
        dist.all_reduce(t)
        assert t.tolist() == [2, 2]
    dist.all_reduce(torch.ones(0).as_subclass(Tagged))
    for first in 0, 1:  # what a tensor-parallel layer returns, and a slice of it
        y = funcol.all_reduce(torch.arange(3.0), "sum", dist.group.WORLD)[first:]
        assert isinstance(y, funcol.AsyncCollectiveTensor)
        parts = [torch.zeros(3 - first) for _ in range(ranks)]
        dist.all_gather(parts, y)
        assert [p.tolist() for p in parts] == [[0, 2, 4][first:]] * ranks
        dist.all_reduce(y)
        assert y.tolist() == [0, 4, 8][first:]
    finish()


def tracing(rank, ranks, place):
    def summed(x):
        dist.all_reduce(x)
        return x

    def functional(x):
        return funcol.all_reduce(x, "sum", dist.group.WORLD) + 0

    start(rank, ranks, place)
    for options in {}, {"pre_dispatch": True}, {"tracing_mode": "fake"}:
        with unsupported("make_fx"):
            make_fx(summed, **options)(torch.ones(2))
        if "pre_dispatch" in options and torch.__version__ < (2, 5):
            continue  # torch cannot trace the functional one
        assert make_fx(functional, **options)(torch.ones(2))(torch.ones(2)).tolist() == [2, 2]
    with pytest.raises(hocket.Unsupported, match="torch.jit.trace"):
        torch.jit.trace(summed, torch.ones(2))
    finish()


def overloads(rank, ranks, place):
    start(rank, ranks, place)
    g, limit = dist.group.WORLD, timedelta(seconds=30)
    a, b, c = torch.ones(2), torch.ones(2), torch.ones(2)
    for detail, call in [
        ("2 entries in 'tensors'", lambda: g.allreduce([a, b])),
        ("2 entries in 'tensors'", lambda: g.allreduce([a, torch.ones(1)])),
        ("2 entries in 'tensors'", lambda: g.broadcast([a, b])),
        ("2 entries in 'tensors'", lambda: g.reduce([a, b])),
        ("2 entries in 'tensors'", lambda: g.send([a, b], 1 - rank, 0)),
        ("2 entries in 'tensors'", lambda: g.recv([a, b], 1 - rank, 0)),
        ("2 entries in 'output_tensors'", lambda: g.allgather([[a, b], [a, b]], [c, c])),
        ("2 entries in 'input_tensors'", lambda: g.gather([], [a, b])),
        ("2 entries in 'output_tensors'", lambda: g.scatter([a, b], [])),
        ("2 entries in 'output_tensors'", lambda: g.reduce_scatter([a, b], [[c, c], [c, c]])),
        ("'op'", lambda: g.allreduce(a, dist.ReduceOp.MAX)),
        ("'op'", lambda: g.allreduce([a], op=dist.ReduceOp.MAX)),
        ("'op'", lambda: g.reduce_scatter(a, [b, c], dist.ReduceOp(dist.ReduceOp.MAX))),
        ("'root'", lambda: g.broadcast(a, root=1)),
        ("'root'", lambda: g.reduce(a, 0)),
        ("'root'", lambda: g.gather([a, b], c, 0)),
        ("'root'", lambda: g.scatter(a, [b, c], 0)),
        ("3 arguments", lambda: g.broadcast(a, 0, limit)),
        ("'output_tensors'", lambda: g.allgather([a, b], c)),
        ("a tensor in 'output_tensors'", lambda: g.allgather([a], c)),
        ("a tensor in 'output_tensors'", lambda: g.reduce_scatter(a, [b, c])),
        ("splitting", lambda: g.split_group([0, 1])),
        ("merging", lambda: g.merge_remote_group(dist.HashStore(), 2, limit)),
    ]:
        with unsupported(detail):
            call()
    with pytest.raises(hocket.Invalid, match="1 outputs for 2 inputs"):
        g.allgather_into_tensor_coalesced([torch.ones(4)], [a, b])
    g.allreduce(a).wait()
    b += rank
    g.broadcast(b, 1).wait()
    assert a.tolist() == b.tolist() == [2, 2]
    g.barrier(timeout=limit).wait()
    finish()


def strided_tensors(rank, ranks, place):
    start(rank, ranks, place)
    g, maximum = dist.group.WORLD, dist.ReduceOp.MAX
    options = torch._C._distributed_c10d.ReduceScatterOptions()
    options.reduceOp = maximum
    base = torch.zeros(8)
    x, y = base[:4:2], base[4::2]

    def check(call, of_rank_0, of_rank_1):
        """Starts with x = [1, 2] on rank 0 and [3, 4] on rank 1. Compares y, else x."""
        base.copy_(torch.tensor([1 + 2 * rank, -1, 2 + 2 * rank, -1, 0, -1, 0, -1]))
        call()
        assert (y if y.any() else x).tolist() == (of_rank_0, of_rank_1)[rank]
        assert base[1::2].tolist() == [-1] * 4

    check(lambda: dist.all_reduce(x, maximum), [3, 4], [3, 4])
    check(lambda: g.allreduce_coalesced([x]).wait(), [4, 6], [4, 6])
    check(lambda: dist.broadcast(x, 1), [3, 4], [3, 4])
    check(lambda: dist.reduce(x, 1, dist.ReduceOp.MIN), [1, 2], [1, 2])
    check(lambda: dist.all_gather([y, torch.zeros(2)], x), [1, 2], [1, 2])
    check(lambda: g._allgather_base(y, x[1:]).wait(), [2, 4], [2, 4])
    check(lambda: dist.gather(x, [y, torch.zeros(2)] if rank else None, 1), [1, 2], [1, 2])
    check(lambda: dist.scatter(y, [x, -x] if rank else None, 1), [3, 4], [-3, -4])
    check(lambda: dist.reduce_scatter(y, [x, -x], maximum), [3, 4], [-1, -2])
    check(lambda: g._reduce_scatter_base(y[:1], x, options).wait(), [3, 0], [4, 0])
    check(lambda: g.reduce_scatter_tensor_coalesced([y[:1]], [x], options).wait(), [3, 0], [4, 0])
    check(lambda: dist.all_to_all_single(y, x), [1, 3], [2, 4])
    check(lambda: dist.all_to_all([y[:1], y[1:]], [x[:1], x[1:]]), [1, 3], [2, 4])
    check(lambda: dist.recv(y, 0) if rank else dist.send(x, 1), [1, 2], [1, 2])
    finish()


def barrier_timeout(rank, ranks, place):
    start(rank, ranks, place, seconds=600)
    if rank == 0:
        with pytest.raises(hocket.Timeout):
            dist.group.WORLD.barrier(timedelta(seconds=0.2)).wait()
        say(place)
    wait_until(place)
    dist.destroy_process_group()


def wait_tensor_in_flight(rank, ranks, place):
    start(rank, ranks, place)
    with funcol.allow_inflight_collective_as_graph_input_ctx():
        x = torch.ones(4)[::2]  # only a wait copies the result back
        dist.all_reduce(x, async_op=True)
        assert torch.ops._c10d_functional.wait_tensor(x).tolist() == [2, 2]
    finish()


def join_with_effective_world_size(rank, ranks, place):
    start(rank, ranks, place)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 1))
    with model.join(divide_by_initial_world_size=False):
        for _ in range(2 + rank):
            model.zero_grad()
            model(torch.ones(1, 2)).sum().backward()
            assert model.module.bias.grad.item() == 1
    finish()


def barrier_completes_collectives(rank, ranks, place):
    start(rank, ranks, place)
    message = torch.zeros(1)
    receive = dist.irecv(message, 1) if rank == 0 else None  # which a barrier must not wait for
    for asynchronous in False, True:
        parts, large = [torch.zeros(2), torch.zeros(2)], torch.ones(1 << 22)
        dist.all_reduce(large, async_op=True)
        dist.all_gather(parts, torch.ones(2), async_op=True)
        work = dist.barrier(async_op=asynchronous)
        if asynchronous:
            work.wait()
        assert large[-1] == 2 and torch.stack(parts).sum() == 4
    if receive:
        receive.wait()
    else:
        dist.send(message, 0)
    finish()


@pytest.mark.parametrize(
    "body",
    [
        tensors_without_memory,
        subclasses_with_memory,
        tracing,
        overloads,
        strided_tensors,
        barrier_timeout,
        *[wait_tensor_in_flight] * hasattr(funcol, "allow_inflight_collective_as_graph_input_ctx"),
        join_with_effective_world_size,
        barrier_completes_collectives,
    ],
)
def test_two_ranks(tmp_path, body):
    run(2, tmp_path, body)


def test_exceptions_survive_pickle_and_copy():
    errors = [kind("text") for kind in BY_STATUS.values()]
    for error in errors:
        error.step = 7
        for again in pickle.loads(pickle.dumps(error)), copy.deepcopy(error):
            assert (type(again), str(again), again.step) == (type(error), str(error), 7)


def store_host_exits(rank, ranks, place, port, absent):
    dist.init_process_group("hocket", f"tcp://127.0.0.1:{port}", rank=rank, world_size=ranks)
    present = set(range(ranks)) - {absent}
    if rank in present - {0}:
        on_monitored_arrival(lambda: file_barrier(rank, present, place))
    if rank == absent:
        wait_until(place)
    elif rank == 0:
        file_barrier(rank, present, place)
        time.sleep(0.5)  # by now the others poll the store only rarely
        if absent:
            with pytest.raises(RuntimeError, match=f"Rank {absent} failed"):
                hocket.torch.monitored_barrier(timeout=0.2)
        else:
            hocket.torch.monitored_barrier()
        say(place)
        os._exit(0)
    elif absent:
        with pytest.raises(RuntimeError, match=f"Rank {absent} failed"):
            hocket.torch.monitored_barrier()
    else:
        hocket.torch.monitored_barrier()


@pytest.mark.parametrize("absent", [None, 1])
def test_monitored_barrier_when_the_store_host_exits(tmp_path, absent):
    run(3, tmp_path, store_host_exits, reserved_port(), absent, lost=(0,))
    wait_until(str(tmp_path / "meet"))
