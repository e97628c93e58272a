# SPDX-License-Identifier: Apache-2.0
"""Operations on the same memory run in order for any strides and lists, and no call waits."""

import random

import pytest

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import ranks as launcher  # noqa: E402
from contract import CPU, both_backends, both_names, run_on_backend, start  # noqa: E402

MATRICES = 5


def layouts(shape):
    """Returns empty tensors of that shape, in different layouts."""
    rows, columns, depth = shape

    def new(*sizes):
        return torch.empty(sizes, dtype=torch.int64)

    return [
        new(*shape),
        new(depth, columns, rows).permute(2, 1, 0),
        new(rows, columns, 2 * depth)[..., ::2],
        new(rows, columns + 1, depth)[:, 1:],  # its rows are contiguous, but not adjacent
        torch._neg_view(new(*shape)),
    ]


def operations(rank, ranks, a, b, root):
    """Returns functions that start operations on two matrices, and return their Works."""
    go, is_root = {"async_op": True}, rank == root

    def ring():
        return [dist.isend(a[0], (rank + 1) % ranks), dist.irecv(b[1], (rank - 1) % ranks)]

    def block():
        group = dist.group.WORLD
        group._start_coalescing(CPU)
        group.broadcast([a], dist.BroadcastOptions())
        group.allreduce([a[1]], dist.AllreduceOptions())
        group.allreduce([b], dist.AllreduceOptions())
        return group._end_coalescing(CPU)

    def pairs(method, outputs, inputs):
        return lambda: getattr(dist.group.WORLD, method)(outputs, inputs, *options[method])

    options = {
        "allgather_into_tensor_coalesced": (),
        "reduce_scatter_tensor_coalesced": (dist.ReduceScatterOptions(),),
    }
    return [
        lambda: dist.all_reduce(a, **go),
        lambda: dist.all_reduce(a[root], **go),
        lambda: dist.all_reduce(a[:, 0], **go),
        lambda: dist.broadcast(a, root, **go),
        lambda: dist.reduce(a, root, **go),
        lambda: dist.all_gather(list(a), b[0], **go),
        lambda: dist.all_gather(rows := list(a), rows[rank], **go),
        lambda: dist.group.WORLD._allgather_base(a, b[:1]),
        lambda: dist.reduce_scatter(a[0], list(b), **go),
        lambda: dist.group.WORLD._reduce_scatter_base(a[:1], b),
        lambda: dist.gather(a[0], list(b) if is_root else None, root, **go),
        lambda: dist.scatter(a[0], list(b) if is_root else None, root, **go),
        lambda: dist.all_to_all_single(a, b, **go),
        lambda: dist.all_to_all(list(a), list(b)[::-1], **go),
        lambda: dist.group.WORLD.allreduce_coalesced([a, b[0], a[1]]),
        pairs("allgather_into_tensor_coalesced", [a, b], [b[:1], a[1:2]]),
        pairs("reduce_scatter_tensor_coalesced", [a[:1], b[:1]], [b, a]),
        *([ring] if dist.get_backend() == "hocket" else []),  # "gloo" does not order messages
        block,
    ]


def program(rank, ranks, seed, is_reference):
    """The reference has contiguous tensors, and waits for each operation."""
    draw, own = random.Random(seed), random.Random(f"{seed} {rank}")
    shape = ranks, draw.choice([3, 3, 3, 2000]), 2
    values = torch.Generator().manual_seed(seed * ranks + rank)
    pool = [layouts(shape)[0 if is_reference else own.randrange(5)] for _ in range(MATRICES)]
    for matrix in pool:
        matrix.copy_(torch.randint(1000, shape, generator=values))
    works = []
    for _ in range(30):
        a, b = draw.sample(pool, 2)
        started = draw.choice(operations(rank, ranks, a, b, draw.randrange(ranks)))()
        works += started if isinstance(started, list) else [started]
        while is_reference and works:
            works.pop().wait()
    own.shuffle(works)
    return pool, works


def overtaking_message(rank):
    """Rank 1 starts its operations only after a message that rank 0 sends behind its own."""
    if rank < 2:
        (dist.recv if rank else dist.send)(torch.ones(1), 1 - rank, tag=7)


def random_programs(rank, ranks, place, backend, name, seeds):
    start(rank, ranks, place, name, backend)
    for seed in seeds:
        expected, _ = program(rank, ranks, seed, True)
        if rank:
            overtaking_message(rank)
        pool, works = program(rank, ranks, seed, False)
        if not rank:
            overtaking_message(rank)
        for work in works:
            work.wait()
        assert all(map(torch.equal, pool, expected)), f"seed {seed}"


@both_names
@both_backends
def test_any_layout_gives_the_results_of_sequential_calls(tmp_path, backend, name):
    run_on_backend(3, tmp_path, random_programs, backend, name, range(8))


def behind(rank, place, issue):
    """Rank 0 makes its calls before the others make theirs."""
    if rank:
        launcher.wait_until(place)
    works = issue()
    launcher.say(place)
    for work in reversed(works):
        work.wait()


def special_tensors(rank, ranks, place, backend, name):
    group = start(rank, ranks, place, name, backend)

    def sums(*tensors):
        return lambda: [dist.all_reduce(x, async_op=True) for x in tensors]

    z = torch.full((3,), 1 + 1j)
    behind(rank, place + "conj", lambda: [group.allreduce([x]) for x in (z, z.conj(), z)])
    assert (z == 8 + 8j).all()

    sparse = torch.sparse_coo_tensor([[rank]], [1.0], (2,)).coalesce()
    behind(rank, place + "sparse", sums(sparse, sparse, sparse))
    assert sparse.to_dense().tolist() == [4, 4]
    values = sparse._values()
    behind(rank, place + "values", sums(values, sparse, values))
    assert sparse.to_dense().tolist() == [16, 16] and values.tolist() == [16, 16]

    x = torch.zeros(4, 2, dtype=torch.int64).t()
    x += 1
    chain = 1500 if backend == "native" else 50
    behind(rank, place + "chain", sums(*[x] * chain))
    assert (x == 2**chain % 2**64).all()

    if backend == "native":
        x, y = torch.ones(2), torch.ones(2)
        behind(rank, place + "list", lambda: [group.allreduce([x]), group.allreduce([x, y])])
        assert x.tolist() == y.tolist() == [6, 6]

    # The sum is written when the send has read the tensor, and its peer need not wait for that.
    x = torch.ones(2, 2)
    sending = None if rank else dist.isend(x, 1)
    dist.all_reduce(x.t())
    sending.wait() if sending else dist.recv(x, 0)
    assert (x == (1 if rank else 2)).all()


@both_names
@both_backends
def test_special_tensors(tmp_path, backend, name):
    run_on_backend(2, tmp_path, special_tensors, backend, name)


def after_failed_receive(rank, ranks, place, backend):
    start(rank, ranks, place, "hocket", backend)
    x = torch.zeros(2, 2)
    if rank == 2:
        launcher.wait_until(place)
        launcher.die()
    with pytest.raises(RuntimeError):
        if rank == 0:
            dist.irecv(x, 2)
            sending = dist.isend(x.t(), 1)
            launcher.say(place)
            sending.wait()
        dist.recv(x, 0)


@both_backends
def test_the_output_of_a_failed_operation_is_not_sent(tmp_path, backend):
    run_on_backend(3, tmp_path, after_failed_receive, backend, lost=(2,))
