# SPDX-License-Identifier: Apache-2.0
"""One rank that makes each call in hocket and in mpi4py, and compares the results.

The argument is hocket's transport. Types and shapes are drawn alike on all ranks. Values and memory
layouts differ between them.
"""

import random
import sys

import numpy as np
from mpi4py import MPI

import hocket

SEED, ROUNDS = 1, 30
NUMBERS = ["i1", "u2", "i4", "i8", "f4", "f8", "c16"]
OTHERS = ["?", "f2", "g", ">i4", "M8[s]", "S3", "U2", [("id", "i2"), ("x", "f8", 2)]]
OPS = {"sum": MPI.SUM, "prod": MPI.PROD, "min": MPI.MIN, "max": MPI.MAX, "bxor": MPI.BXOR}
shared, own = random.Random(SEED), np.random.default_rng([SEED, MPI.COMM_WORLD.rank])


def laid_out(x):
    """Returns a copy in a random layout."""
    choice, order = own.integers(5), own.permutation(x.ndim)
    if choice == 0:
        return x.copy("F")
    if choice == 1:  # unaligned
        y = np.empty(x.nbytes + 1, "u1")[1:].view(x.dtype).reshape(x.shape)
    elif choice == 2:
        y = np.empty([2 * x.shape[i] for i in order], x.dtype).transpose(np.argsort(order))
        y = y[tuple(slice(None, None, own.choice([-2, 2])) for _ in order)]
    else:
        y = np.empty(x.shape, x.dtype)
    y[...] = x
    return y


def draw(shape, dtype):
    """Sums and products of these values are exact."""
    return own.integers(0, 4, shape).astype(dtype)


def raw(x):
    return x.reshape(-1).view("u1")


def same(ours, theirs):
    assert type(ours) is type(theirs), (ours, theirs)
    if isinstance(theirs, np.ndarray):
        assert (ours.shape, ours.dtype) == (theirs.shape, theirs.dtype), (ours, theirs)
        assert (ours == theirs).all(), (ours, theirs)
    elif isinstance(theirs, (list, tuple)):
        assert len(ours) == len(theirs)
        for pair in zip(ours, theirs):
            same(*pair)
    elif isinstance(theirs, dict):
        same(list(ours.items()), list(theirs.items()))
    else:
        assert ours == theirs, (ours, theirs)


def check(call, x, expected, *arguments, is_vector=False):
    """Makes the call with a new result, with `out`, and without blocking."""
    same(call(laid_out(x), *arguments), expected)
    out = None if expected is None else laid_out(np.zeros_like(expected))
    assert call(laid_out(x), *arguments, out=out) is out
    same(out, expected)
    if not is_vector:
        same(call(laid_out(x), *arguments, async_op=True).wait(), expected)
    if expected is not None and expected.shape == x.shape:
        y = laid_out(x)
        assert call(y, *arguments, out=y) is y
    else:
        y = call(laid_out(x), *arguments)
    same(y, expected)


def reductions(comm, mpi, row, root):
    dtype = np.dtype(shared.choice(NUMBERS))
    op = shared.choice({"c": ["sum"], "f": [*OPS][:4]}.get(dtype.kind, [*OPS]))
    x = draw((2 * mpi.size, *row), dtype)
    y, part = np.empty_like(x), np.empty_like(x[:2])
    mpi.Allreduce(x, y, OPS[op])
    check(comm.all_reduce, x, y, op)
    mpi.Reduce(x, y, OPS[op], root)
    check(comm.reduce, x, y if mpi.rank == root else None, root, op)
    mpi.Scan(x, y, OPS[op])
    check(comm.scan, x, y, op)
    mpi.Exscan(x, y, OPS[op])
    check(comm.exscan, x, y if mpi.rank else None, op)
    mpi.Reduce_scatter_block(x, part, OPS[op])
    check(comm.reduce_scatter, x, part, op)


def equal_lengths(comm, mpi, row, root, dtype):
    x = draw((2 * mpi.size, *row), dtype)
    y, part, stacked = x.copy(), np.empty_like(x[:2]), np.empty((mpi.size, *x.shape), dtype)
    mpi.Bcast(raw(y), root)
    same(comm.broadcast(laid_out(x), root), y)
    mpi.Allgather(raw(x), raw(stacked))
    check(comm.all_gather, x, stacked)
    mpi.Gather(raw(x), raw(stacked), root)
    check(comm.gather, x, stacked if mpi.rank == root else None, root)
    mpi.Scatter(raw(x), raw(part), root)
    same(comm.scatter(laid_out(x), root, out=laid_out(np.zeros_like(part))), part)
    mpi.Alltoall(raw(x), raw(y))
    check(comm.all_to_all, x, y)


def unequal_lengths(comm, mpi, row, root, dtype):
    parts = [draw((own.integers(4), *row), dtype) for _ in range(mpi.size)]
    x, sizes = parts[0], [part.nbytes for part in parts]
    joined = np.empty((mpi.allreduce(len(x)), *row), dtype)
    mpi.Allgatherv(raw(x), [raw(joined), mpi.allgather(x.nbytes)])
    check(comm.all_gather_v, x, joined, is_vector=True)
    mpi.Gatherv(raw(x), [raw(joined), mpi.allgather(x.nbytes)], root)
    check(comm.gather_v, x, joined if mpi.rank == root else None, root, is_vector=True)

    whole, lengths = np.concatenate(parts, dtype=dtype), [len(part) for part in parts]
    y = np.empty((mpi.scatter(lengths, root), *row), dtype)
    mpi.Scatterv([raw(whole), sizes], raw(y), root)
    same(comm.scatter_v([*map(laid_out, parts)] if mpi.rank == root else None, root), y)
    same(comm.scatter_v(parts, root, out=laid_out(np.zeros_like(y))), y)
    pieces = np.array_split(whole, mpi.size)
    y = np.empty((mpi.scatter([*map(len, pieces)], root), *row), dtype)
    mpi.Scatterv([raw(whole), [piece.nbytes for piece in pieces]], raw(y), root)
    same(comm.scatter_v(laid_out(whole), root), y)

    ends = np.cumsum(mpi.alltoall(lengths))
    y = np.empty((ends[-1], *row), dtype)
    mpi.Alltoallv([raw(whole), sizes], [raw(y), mpi.alltoall(sizes)])
    same(comm.all_to_all_v([*map(laid_out, parts)]), np.split(y, ends[:-1]))


def messages(comm, mpi, row, dtype):
    right, left = (mpi.rank + 1) % mpi.size, (mpi.rank - 1) % mpi.size
    x = draw((3, *row), dtype)
    y = np.empty_like(x)
    mpi.Sendrecv(raw(x), right, 5, raw(y), left, 5)
    check(comm.sendrecv, x, y, right, left, 5)
    out = laid_out(np.zeros_like(x))
    works = [comm.recv(out, left, async_op=True), comm.send(laid_out(x), right, async_op=True)]
    same(hocket.wait_all(works), [y, None])

    # An open chain, in which the lengths and tags differ.
    dest, source = right or None, left if mpi.rank else None
    y, out = np.zeros_like(x[: left + 1]), np.zeros_like(x[: left + 1])
    peers = [MPI.PROC_NULL if peer is None else peer for peer in (dest, source)]
    mpi.Sendrecv(raw(x[: mpi.rank + 1]), peers[0], mpi.rank, raw(y), peers[1], left)
    got = comm.sendrecv(x[: mpi.rank + 1], dest, source, mpi.rank, out=out, recv_tag=left)
    assert got is (out if mpi.rank else None)
    same(out, y)


def scalars(comm, mpi, root):
    kind = shared.choice([bool, int, float, complex, np.float32, np.int64])
    op = shared.choice(["sum"] if kind is complex else [*OPS][:4])
    x = kind(own.integers(0, 3))
    if mpi.size > 1 or kind is not bool:  # mpi4py leaves a single bool as it is
        same(comm.all_reduce(x, op), mpi.allreduce(x, OPS[op]))
        same(comm.reduce(x, root, op), mpi.reduce(x, OPS[op], root))
    if kind is not bool:
        same(comm.scan(x, op, async_op=True).wait(), mpi.scan(x, OPS[op]))
        same(comm.exscan(x, op), mpi.exscan(x, OPS[op]))
    same(comm.broadcast(x, root), mpi.bcast(x, root))
    right, left = (mpi.rank + 1) % mpi.size, (mpi.rank - 1) % mpi.size
    same(comm.sendrecv(x, right, left), mpi.sendrecv(x, right, source=left))
    every = mpi.allgather(x)
    same(comm.all_gather(x), np.array(every) if isinstance(x, np.generic) else every)
    if not isinstance(x, np.generic):
        same(comm.gather(x, root), mpi.gather(x, root))


def an_object():
    """The sizes lie around each threshold of objects.c."""
    size = int(own.choice([0, 240, 8192, 32768, 200_000]) + own.integers(24))
    array = laid_out(draw((size // 4, 4), "u1"))
    return [None, own.bytes(size), {"a": array, "b": [array.T, "é"]}, array][own.integers(4)]


def objects(comm, mpi, root):
    x, each = an_object(), [an_object() for _ in range(mpi.size)]
    same(comm.broadcast_object(x, root), mpi.bcast(x, root))
    same(comm.all_gather_object(x), mpi.allgather(x))
    same(comm.gather_object(x, root), mpi.gather(x, root))
    same(comm.scatter_object(each, root), mpi.scatter(each, root))
    right, status = (mpi.rank + 1) % mpi.size, MPI.Status()
    expected = mpi.sendrecv(x, right, 3, recvtag=3, status=status)
    work = comm.send_object(x, right, 3, async_op=True)
    same(comm.recv_object(tag=3, return_source=True), (expected, status.source))
    work.wait()


def completion_order(comm, mpi):
    """Each rank sends itself one message at a time, so the order is determined."""
    order = shared.sample(range(70), 70)
    works = [comm.recv(np.zeros(1), tag=tag, async_op=True) for tag in range(70)]
    requests = [mpi.Irecv(np.zeros(1), mpi.rank, tag) for tag in range(70)]
    for tag in order:
        comm.send(np.ones(1), mpi.rank, tag)
        mpi.Send(np.ones(1), mpi.rank, tag)
        assert hocket.wait_any(works) == MPI.Request.Waitany(requests)
    assert (hocket.wait_any(works), MPI.Request.Waitany(requests)) == (None, MPI.UNDEFINED)


def compare(mpi):
    with hocket.init_mpi(mpi, timeout=60, transport=sys.argv[1]) as comm:
        for i in range(ROUNDS):
            row = shared.choice([(), (0,), (1, 3), (37,), (2, 3, 4), (33, 70)])
            root, dtype = shared.randrange(6) % mpi.size, np.dtype((NUMBERS + OTHERS)[i % 15])
            reductions(comm, mpi, row, root)
            equal_lengths(comm, mpi, row, root, dtype)
            unequal_lengths(comm, mpi, row, root, dtype)
            messages(comm, mpi, row, dtype)
            scalars(comm, mpi, root)
            objects(comm, mpi, root)
        completion_order(comm, mpi)


def main():
    world = MPI.COMM_WORLD
    compare(world)
    compare(world.Split(world.rank % 2, -world.rank))
    world.Barrier()
    if world.rank == 0:
        print("mpi4py agrees")


main()
