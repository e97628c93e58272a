# SPDX-License-Identifier: Apache-2.0
"""A coalesced call packs its small tensors into one collective per type, and orders aliases."""

import ctypes
import os

import pytest

torch = pytest.importorskip("torch")

import torch.distributed as dist  # noqa: E402
from contract import CPU, ON_GLOO, both_backends, run_on_backend, start  # noqa: E402
from ranks import say, stop, wait_until  # noqa: E402

import hocket  # noqa: E402

both_names = pytest.mark.parametrize("name", ["hocket", "gloo"])
LARGE = 1 << 13  # elements; too many to be packed on one host
SHAPES = [(3, 2), (6,), (LARGE * 3,), (3, 5), (0,), (9, 1), (3, 4)]
TYPES = [torch.float32, torch.int64, torch.float32, torch.float32] + [torch.int64] * 3


def tensors_of(rank):
    """Returns tensors of two types, of which one is strided and one is empty."""
    made = [
        (torch.arange(torch.Size(shape).numel()) + 10 * rank + i).view(shape).to(dtype)
        for i, (shape, dtype) in enumerate(zip(SHAPES, TYPES))
    ]
    made[3] = made[3].t().contiguous().t()
    return made


def collectives(group):
    class Stats(ctypes.Structure):
        _fields_ = [("size", ctypes.c_size_t), ("operations", ctypes.c_uint64)]

    handle, stats = group._get_backend(CPU)._handle, Stats(ctypes.sizeof(Stats))
    handle.lib.hold.hk_stats(handle.at, stats)
    return stats.operations


def packed(rank, ranks, place, backend, name, hosts):
    os.environ["HOCKET_HOST_KEY"] = str(rank % hosts)
    group, every = start(rank, ranks, place, name, backend), [tensors_of(r) for r in range(ranks)]
    sums = [sum(column) for column in zip(*every)]

    def check(call, outputs, expected):
        before = collectives(group)
        call().wait()
        assert all(map(torch.equal, outputs, expected))
        several = 3 + (hosts == 1)  # two types, the empty tensor, and the large one
        assert collectives(group) - before - several in (0, 1)  # with or without their group

    own = tensors_of(rank)
    check(lambda: group.allreduce_coalesced(own), own, sums)
    shards = [x.view(ranks, len(x) // ranks, *x.shape[1:])[rank] for x in sums]
    outputs = [torch.zeros_like(shard) for shard in shards]
    check(lambda: group.reduce_scatter_tensor_coalesced(outputs, every[rank]), outputs, shards)
    check(
        lambda: group.allgather_into_tensor_coalesced(own, [-x for x in shards]),
        own,
        [-x for x in sums],
    )
    lists = [[torch.zeros_like(x) for x in own] for _ in range(ranks)]
    check(lambda: group.allgather_coalesced(lists, every[rank]), sum(lists, []), sum(every, []))
    stop()


@both_backends
@pytest.mark.parametrize("name, hosts", [("hocket", 1), ("gloo", 2)])
def test_one_collective_per_type(tmp_path, backend, name, hosts):
    run_on_backend(3, tmp_path, packed, backend, name, hosts)


def ordered(rank, ranks, place, backend, name):
    group, flat = start(rank, ranks, place, name, backend), torch.ones(12)
    a, b, other = flat.split(4)
    if rank:  # so that the calls of rank 0 are pending
        wait_until(place + ".issued")
    unrelated = dist.isend(other, 0) if rank else dist.irecv(other, 1)
    works = [dist.all_reduce(torch.ones(1), async_op=True), group.allreduce_coalesced([a, b])]
    if rank == 0:
        say(place + ".issued")
    works += [dist.all_reduce(a, async_op=True), group.allreduce_coalesced([b, a])]
    for work in (*works, unrelated):
        work.wait()
    assert flat.tolist() == [8] * 4 + [4] * 4 + [1] * 4
    stop()


@both_names
@both_backends
def test_calls_on_the_same_memory_keep_their_order(tmp_path, backend, name):
    run_on_backend(2, tmp_path, ordered, backend, name)


def aliased(rank, n):
    """Checks that a call reads all inputs first, and then writes the outputs in their order."""
    group = dist.group.WORLD

    def fresh(r=rank):
        return torch.arange(4.0 * n) + 100 * r

    x, total = fresh(), fresh(0) + fresh(1)
    twin = torch.from_numpy(x.numpy())
    group.allreduce_coalesced([x[: 2 * n], twin[n:], x[:2], x.view(4, n).t(), x[: 2 * n]]).wait()
    assert torch.equal(x, total)

    x, y = fresh(), fresh()  # only rank 0 has aliases
    group.allreduce_coalesced([x, y if rank else x]).wait()
    assert torch.equal(x, total)

    x, mine = fresh(), total.view(2, 2, n)[:, rank]
    outputs = [x[2 * n + 1 : 3 * n + 1], x[:n], x[:1]]  # each is in another one's input
    group.reduce_scatter_tensor_coalesced(outputs, [*x.chunk(2), x[-2:]]).wait()
    assert torch.equal(outputs[0], mine[0]) and torch.equal(outputs[1][1:], mine[1][1:])
    assert x[0] == total[rank - 2]

    for lists in (False, True):
        x = fresh()
        outputs, inputs = [x[: 2 * n], x[n : 3 * n]], [x[3 * n :], x[:n]]
        if lists:
            rows = [[y.chunk(2)[r] for y in outputs] for r in (0, 1)]
            group.allgather_coalesced(rows, inputs).wait()
        else:
            group.allgather_into_tensor_coalesced(outputs, inputs).wait()
        assert torch.equal(x[: 3 * n], torch.cat([fresh(0)[-n:], fresh(1)[-n:], fresh(1)[:n]]))

    x = fresh()
    group.allgather_into_tensor_coalesced([x[: 2 * n]], [x[1 : n + 1]]).wait()
    assert torch.equal(x[: 2 * n], torch.cat([fresh(r)[1 : n + 1] for r in (0, 1)]))


def independent(rank, n, signal):
    """Rank 0 must issue all calls alone, since none writes what another one still uses."""
    group, x, y = dist.group.WORLD, torch.ones(6, n), torch.ones(2 * n)
    a, b = x[::2, ::2], x[::2, 1::2]  # interleaved with each other and with x[1] and x[3]
    if rank:
        wait_until(signal)
    works = [] if rank else [dist.isend(x[1], 1), dist.irecv(x[3], 1)]
    works += [group.allreduce_coalesced([t, torch.ones(1)]) for t in (a, b)]
    works.append(dist.all_gather([torch.ones(n) for _ in range(2)], x[1], async_op=True))
    works.append(group.allgather_into_tensor_coalesced([y, torch.ones(2)], [x[1], x[1, :1]]))
    whole = torch.full([2 * n], float(rank))
    own = whole.chunk(2)[rank]
    works += [] if rank else [dist.isend(own, 1)]
    works.append(group.allgather_into_tensor_coalesced([whole, torch.ones(2)], [own, own[:1] + 0]))
    say(signal)
    if rank:
        works[-1].wait()
        works += [dist.irecv(torch.ones(n), 0) for _ in range(2)] + [dist.isend(x[3], 0)]
    for work in works:
        work.wait()
    assert whole.view(2, n).mean(1).tolist() == [0, 1]
    assert x.mean(1).tolist() == [2, 1, 2, 1, 2, 1]


def dependent(n):
    """Each call doubles all elements. A call that overtakes another loses a factor."""
    group, x = dist.group.WORLD, torch.ones(2, 2, n, 2)
    twin, strided = torch.from_numpy(x.numpy()), x.permute(0, 3, 1, 2)
    works = [
        group.allreduce([strided]),
        group.allreduce_coalesced([twin]),
        group.allreduce_coalesced([strided]),
        group.allreduce([twin]),
        group.allreduce_coalesced([x[..., 0], x[..., 1]]),
        group.allreduce_coalesced(list(twin)),
        group.allreduce([strided]),
    ]
    for work in works:
        work.wait()
    assert x.unique().tolist() == [2 ** len(works)]


def shared_memory(rank, ranks, place, backend, name):
    start(rank, ranks, place, name, backend)
    for n in (4, LARGE):
        aliased(rank, n)
        independent(rank, n, f"{place}.{n}")
        if not ON_GLOO:  # its threads race
            dependent(n)
    stop()


@both_names
@both_backends
def test_tensors_that_share_memory(tmp_path, backend, name):
    run_on_backend(2, tmp_path, shared_memory, backend, name)


def swapped(rank, ranks, place, backend, name):
    group, tensors = start(rank, ranks, place, name, backend), [torch.ones(3), torch.ones(5)]
    with pytest.raises(hocket.Mismatch, match="pass the same sizes on all ranks"):
        group.allreduce_coalesced(tensors[::-1] if rank else tensors).wait()


@both_names
@both_backends
def test_different_sizes_with_the_same_total_are_a_mismatch(tmp_path, backend, name):
    run_on_backend(2, tmp_path, swapped, backend, name)
