# SPDX-License-Identifier: Apache-2.0
"""Gloo's contract: overloads, Works, futures, errors, and callers in torch's C++."""

from __future__ import annotations

import os
import pickle
import sys
import time
from datetime import timedelta

import pytest
from ranks import say, stop, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import torch.distributed._functional_collectives as funcol  # noqa: E402
from contract import CPU, LONG, ON_GLOO, after_rank_0, both_names, run, start, total  # noqa: E402
from torch._subclasses import FakeTensorMode  # noqa: E402
from torch.distributed.tensor import parallel  # noqa: E402
from torch.fx.experimental.proxy_tensor import make_fx  # noqa: E402
from torch.nn.parallel import DistributedDataParallel  # noqa: E402

import hocket  # noqa: E402

MAX = dist.ReduceOp.MAX
ops = torch.ops._c10d_functional


def options(kind, **fields):
    made = getattr(torch._C._distributed_c10d, kind + "Options")()
    for field, value in fields.items():
        setattr(made, field, value)
    return made


def tensors(*values):
    return [torch.tensor([float(value)]) for value in values]


def values(nested):
    return nested.tolist() if isinstance(nested, torch.Tensor) else [values(t) for t in nested]


def overloads(rank, ranks, place):
    """Before each call, rank 0 has a = 1 and b = 10, and rank 1 has a = 2 and b = 20."""
    g = start(rank, ranks, place)
    data = torch.zeros(4)
    (a, b, c, d), ab, cd = data.split(1), data[:2], data[2:]

    def check(call, of_rank_0, of_rank_1):
        """Compares the last elements of (a, b, c, d); None stands for unspecified."""
        data.copy_(torch.tensor([1, 10, 0, 0]) * (rank + 1))
        assert call().wait()
        expected = (of_rank_0, of_rank_1)[rank]
        assert expected is None or data[-len(expected) :].tolist() == expected

    def at_1(items):
        return items if rank == 1 else []

    maximum, second = [2, 10, 0, 0], [2, 20, 0, 0]
    check(lambda: g.allreduce(a), [3, 10, 0, 0], [3, 20, 0, 0])
    check(lambda: g.allreduce(a, MAX), maximum, second)
    check(lambda: g.allreduce([a], op=MAX, timeout=LONG), maximum, second)
    check(lambda: g.allreduce([a], options("Allreduce", reduceOp=MAX)), maximum, second)
    check(lambda: g.allreduce([a, b]), [33, 33, 0, 0], [33, 33, 0, 0])
    check(lambda: g.allreduce([a, b], MAX), [20, 20, 0, 0], [20, 20, 0, 0])
    check(lambda: g.allreduce_coalesced([a, b]), [3, 30, 0, 0], [3, 30, 0, 0])
    check(lambda: g.broadcast(a, root=1), maximum, second)
    check(lambda: g.broadcast([a, b]), [1, 1, 0, 0], [1, 1, 0, 0])
    from_b = options("Broadcast", rootRank=1, rootTensor=1)
    check(lambda: g.broadcast([a, b], from_b), [20, 20, 0, 0], [20, 20, 0, 0])
    check(lambda: g.reduce(a, 0), [3, 10, 0, 0], None)
    check(lambda: g.reduce(a, 0, MAX, LONG), maximum, None)
    check(lambda: g.reduce([a], options("Reduce", rootRank=1)), None, [3, 20, 0, 0])
    for gather in (
        lambda: g.allgather([c, d], a),
        lambda: g.allgather([[c, d]], [a]),
        lambda: g._allgather_base(cd, a),
        lambda: g.allgather_coalesced([[c], [d]], [a]),
        lambda: g.allgather_into_tensor_coalesced([cd], [a]),
    ):
        check(gather, [1, 2], [1, 2])
    check(lambda: g.gather(at_1([c, d]), a, 1), [0, 0], [1, 2])
    check(lambda: g.gather(at_1([[c, d]]), [a], options("Gather", rootRank=1)), [0, 0], [1, 2])
    check(lambda: g.scatter(d, at_1([a, b]), 1), [2], [20])
    check(lambda: g.scatter([d], at_1([[a, b]]), options("Scatter", rootRank=1)), [2], [20])
    check(lambda: g.reduce_scatter(d, [a, b], MAX), [2], [20])
    check(lambda: g.reduce_scatter([d], [[a, b]]), [3], [30])
    check(lambda: g._reduce_scatter_base(d, ab), [3], [30])
    check(lambda: g.reduce_scatter_tensor_coalesced([d], [ab]), [3], [30])
    check(lambda: g.alltoall_base(cd, ab, [], []), [1, 2], [10, 20])
    check(lambda: g.alltoall_base(cd, ab, [1, 1], [1, 1], LONG), [1, 2], [10, 20])
    check(lambda: g.alltoall([c, d], [a, b]), [1, 2], [10, 20])
    check(lambda: g.recv([d], srcRank=0, tag=3) if rank else g.send([b], 1, 3), [0], [10])
    check(lambda: g.recv_anysource([d], 4) if rank else g.send([b], dstRank=1, tag=4), [0], [10])
    check(g.barrier, None, None)
    check(lambda: g.barrier(timeout=LONG), None, None)
    check(lambda: g.barrier(options("Barrier")), None, None)
    outputs = [tensors(0, 0, 0, 0), tensors(0, 0, 0, 0)]
    g.allgather(outputs, [a, b]).wait()
    assert values(outputs) == [[[1], [10], [2], [20]]] * 2
    stop()


def test_overloads(tmp_path):
    run(2, tmp_path, overloads)


def invalid_lists(rank, ranks, place):
    g = start(rank, ranks, place)
    a, b = tensors(1, 2)
    for call in (
        lambda: g.broadcast([a, torch.ones(2)]),
        lambda: g.broadcast([a], options("Broadcast", rootTensor=1)),
        lambda: g.broadcast(a, 2),
        lambda: g.reduce([a, b]),
        lambda: g.allgather([[a, b]], [a, b]),
        lambda: g.allgather([[a]], [b]),
        lambda: g.gather([], [a, b]),
        lambda: g.scatter([a, b], []),
        lambda: g.reduce_scatter([a, b], [[a, b], [a, b]]),
        lambda: g.send([a, b], 1 - rank, 0),
        lambda: g.recv([a, b], 1 - rank, 0),
    ):
        with pytest.raises((RuntimeError, ValueError)):
            call()
    assert total(1) == 2
    stop()


def test_invalid_lists_raise_and_leave_the_group_usable(tmp_path):
    run(2, tmp_path, invalid_lists)


def unlike_tensors(rank, ranks, place):
    g = start(rank, ranks, place)
    for other in torch.ones(2), torch.ones(1, 1), torch.ones(1, dtype=torch.float64):
        with pytest.raises(RuntimeError if ON_GLOO else hocket.Invalid):
            g.allreduce([torch.ones(1), other])
    g.allreduce([x := torch.ones(1)]).wait()
    assert x.item() == ranks
    stop()


def test_all_reduce_of_unlike_tensors_is_refused(tmp_path):
    run(2, tmp_path, unlike_tensors)


def properties(rank, ranks, place, name):
    g = start(rank, ranks, place, name)
    backend = g._get_backend(CPU)
    assert dist.get_backend() == g.name() == name
    assert (backend.rank(), backend.size(), backend.options._timeout) == (rank, ranks, LONG)
    assert backend.supports_splitting and not g._has_hooks()
    assert dist.new_group(group_desc="tp").group_desc == "tp"
    g.get_group_store().set(f"key{rank}", "value")
    assert g.get_group_store().get(f"key{1 - rank}") == b"value"
    x = torch.ones(1)
    backend.allreduce([x]).wait()
    assert x.item() == 2
    stop()


@both_names
def test_properties_of_group_and_backend(tmp_path, name):
    run(2, tmp_path, properties, name)


def sequence_numbers(rank, ranks, place, name):
    g, x = start(rank, ranks, place, name), torch.ones(1)
    other = dist.new_group()
    first, first_of_other = (group._get_sequence_number_for_group() for group in (g, other))
    assert total(first) == 2 * first
    calls = [
        lambda: dist.broadcast(x, 0, async_op=True),
        lambda: dist.all_gather(tensors(0, 0), x, async_op=True),
        lambda: dist.irecv(x, 0) if rank else dist.isend(x, 1),
        lambda: dist.barrier(async_op=True),
    ]
    for expected, call in enumerate(calls, first + 2):
        work = call()
        assert g._get_sequence_number_for_group() == expected
        if hasattr(work, "_get_sequence_number"):  # torch 2.14
            assert work._get_sequence_number() == expected
        work.wait()
    assert other._get_sequence_number_for_group() == first_of_other
    stop()


@both_names
def test_sequence_numbers(tmp_path, name):
    run(2, tmp_path, sequence_numbers, name)


def barrier_order(rank, ranks, place):
    start(rank, ranks, place)
    message = torch.zeros(1)
    receive = dist.irecv(message, 1) if rank == 0 else None  # which a barrier must not wait for
    for turn in range(6):
        parts, large = tensors(0, 0), torch.ones(1 << 21)
        time.sleep(0.01 * rank)
        works = [
            dist.all_reduce(large, async_op=True),
            dist.all_gather(parts, torch.ones(1), async_op=True),
        ]
        if turn % 3 == 0:
            dist.barrier()
        else:
            barrier = dist.barrier(async_op=True)
            (barrier if turn % 3 == 1 else barrier.get_future()).wait()
        assert large[-1] == 2 and values(parts) == [[1], [1]]
        assert all(work.is_completed() for work in works)
    receive.wait() if receive else dist.send(message, 0)
    stop()


def test_barrier_completes_earlier_collectives(tmp_path):
    run(2, tmp_path, barrier_order)


def future_values(rank, ranks, place, name):
    g = start(rank, ranks, place, name)

    def mine():
        return tensors(rank + 1)

    both = [[1], [2]]
    by_rank = [[[1]], [[2]]] if name == "gloo" else None  # by its own name, hocket's are as in 0.2
    for call, expected in [
        (lambda: g.allreduce(mine()), [[3]]),
        (lambda: g.allreduce_coalesced(mine() + mine()), [[3], [3]]),
        (lambda: g.broadcast(mine()), [[1]]),
        (lambda: g.allgather([tensors(0, 0)], mine()), both),
        (lambda: g.allgather([tensors(0, 0, 0, 0) for _ in both], mine() * 2), None),
        (lambda: g.allgather_coalesced([tensors(0), tensors(0)], mine()), by_rank or both),
        (lambda: g._allgather_base(torch.zeros(2), mine()[0]), both if by_rank else [[1, 2]]),
        (lambda: g.allgather_into_tensor_coalesced([torch.zeros(2)], mine()), by_rank or [[1, 2]]),
        (lambda: g.gather([] if rank else [tensors(0, 0)], mine()), [] if rank else both),
        (lambda: g.scatter(tensors(0), [] if rank else [tensors(1, 2)]), [both[rank]]),
        (lambda: g.alltoall_base(torch.zeros(2), torch.ones(2) + rank, [], []), [[1, 2]]),
        (lambda: g.barrier(), []),
    ]:
        expected = [[[1], [1], [2], [2]]] * 2 if expected is None else expected
        assert values(call().get_future().wait()) == expected
    x = torch.ones(4)[::2] if not ON_GLOO else torch.ones(2)  # Gloo ignores strides here
    work = g.allreduce(x)
    assert work.get_future().then(lambda done: done.value()[0] + 1).wait().tolist() == [3, 3]
    assert work.wait() and work.result()[0].data_ptr() == x.data_ptr()
    stop()


@both_names
def test_values_of_futures(tmp_path, name):
    run(2, tmp_path, future_values, name)


def done_after_wait(rank, ranks, place):
    start(rank, ranks, place)
    for turn in range(200):
        work = dist.all_reduce(torch.ones(1), async_op=True)
        early = work.get_future() if turn % 2 else None
        assert work.wait() and work.is_completed()
        future = early or work.get_future()
        assert future.done() and future.value()[0].item() == 2
    stop()


def test_future_is_done_after_wait(tmp_path):
    run(2, tmp_path, done_after_wait)


def gil_held(rank, ranks, place):
    start(rank, ranks, place)
    if rank == 1:
        wait_until(place)
        time.sleep(0.1)  # until rank 0 has the GIL back
    parts = tensors(0, 0)
    future = dist.all_gather(parts, torch.ones(1), async_op=True).get_future()
    if rank == 0:
        sys.setswitchinterval(1000)  # nothing in the loop releases the GIL
        say(place)
        end = time.monotonic() + 20
        while not future.done():
            assert time.monotonic() < end, "the future needs the GIL to complete"
        sys.setswitchinterval(0.005)
    future.wait()
    assert values(parts) == [[1], [1]]
    stop()


def test_future_completes_while_another_thread_holds_the_gil(tmp_path):
    run(2, tmp_path, gil_held)


def raises(kind):
    """Expects one of hocket's exceptions, where Gloo has only RuntimeError."""
    return pytest.raises(RuntimeError if ON_GLOO else kind)


def functional_errors(rank, ranks, place):
    def converted(kind):  # from 2.15, by torch's dispatcher
        return kind if torch.__version__ < (2, 15) else dist.DistBackendError

    world = start(rank, ranks, place)
    rejected, slow = dist.new_group(), dist.new_group()
    with raises(converted(hocket.Unsupported)):
        funcol.wait_tensor(funcol.all_reduce(torch.ones(1), "band", rejected))
    total(0)
    if rank == 1:
        wait_until(place)
        os._exit(0)
    slow.set_timeout(timedelta(seconds=0.2))
    with raises(converted(hocket.Timeout)) as timeout:
        funcol.all_reduce(torch.ones(1), "sum", slow).tolist()
    say(place)
    with raises(converted(hocket.PeerLost)) as lost:
        funcol.wait_tensor(funcol.all_reduce(torch.ones(1), "sum", world))
    for error in timeout.value, lost.value:
        assert ON_GLOO or isinstance(error, dist.DistBackendError)
        again = pickle.loads(pickle.dumps(error))
        assert (type(again), str(again)) == (type(error), str(error))
    after_rank_0(rank, place)


def test_exception_types_through_functional_collectives(tmp_path):
    run(2, tmp_path, functional_errors, lost=(1,))


def tensor_parallel_output(rank, ranks, place):
    start(rank, ranks, place)
    torch.manual_seed(0)
    layers, x = torch.nn.Sequential(torch.nn.Linear(8, 8), torch.nn.Linear(8, 8)), torch.ones(3, 8)
    expected = layers(x).detach()
    plan = {"0": parallel.ColwiseParallel(), "1": parallel.RowwiseParallel()}
    parallel.parallelize_module(layers, dist.init_device_mesh("cpu", (2,)), plan)
    with torch.no_grad():
        for first in 0, 1:
            y = layers(x)[first:]
            parts = [torch.zeros(y.shape) for _ in range(ranks)]
            dist.all_gather(parts, y)
            torch.testing.assert_close(parts, [expected[first:]] * 2)
            y = layers(x)[first:]
            dist.all_reduce(y)
            torch.testing.assert_close(y + 0, 2 * expected[first:])
    stop()


def tracing(rank, ranks, place):
    def summed(x):
        dist.all_reduce(x)
        return x

    start(rank, ranks, place)
    for mode in {}, {"pre_dispatch": True}, {"tracing_mode": "fake"}:
        assert "allreduce" in make_fx(summed, **mode)(torch.ones(1)).code
    if rank == 0:  # alone, since fake tensors do not communicate
        with FakeTensorMode():
            assert summed(torch.ones(3)[1:]).shape == (2,)
    assert total(1) == 2
    stop()


def wait_tensor(rank, ranks, place):
    g = start(rank, ranks, place)
    with funcol.allow_inflight_collective_as_graph_input_ctx():
        x = torch.ones(1)
        time.sleep(0.1 * rank)
        dist.all_reduce(x, async_op=True)
        assert ops.wait_tensor(x).item() == 2
        dist.all_reduce(x, async_op=True).wait()
        (dist.irecv(x, 0) if rank else dist.isend(x, 1)).wait()
        assert torch._C._distributed_c10d._get_work_registry_size() == 0
    out = torch.zeros(2)
    ops.wait_tensor(ops.all_gather_into_tensor_out(x + rank, 2, g.group_name, out=out))
    assert out.tolist() == [4, 5]
    stop()


def builtin_hooks(rank, ranks, place):
    start(rank, ranks, place)
    for hook in dist.BuiltinCommHookType.ALLREDUCE, dist.BuiltinCommHookType.FP16_COMPRESS:
        model = DistributedDataParallel(torch.nn.Linear(1, 1))
        model._register_builtin_comm_hook(hook)
        model(torch.full((1,), 2.0 * rank)).backward()
        assert model.module.weight.grad.item() == 1
    del model  # Gloo can deadlock if DDP drops the last reference to the group
    stop()


def join_with_effective_world_size(rank, ranks, place):
    start(rank, ranks, place, "gloo")
    model = DistributedDataParallel(torch.nn.Linear(2, 1))
    with model.join(divide_by_initial_world_size=False):
        for _ in range(2 + rank):
            model.zero_grad()
            model(torch.ones(1, 2)).sum().backward()
            assert model.module.bias.grad.item() == 1
    del model  # Gloo can deadlock if DDP drops the last reference to the group
    stop()


@pytest.mark.parametrize(
    "body",
    [tensor_parallel_output, tracing, wait_tensor, builtin_hooks, join_with_effective_world_size],
)
def test_dispatcher_and_cpp_callers(tmp_path, body):
    run(2, tmp_path, body)
