# SPDX-License-Identifier: Apache-2.0
"""One rank that makes each call in hocket and in mpi4py, and compares the results.

The arguments are hocket's transport and an optional seed. Types and shapes are drawn alike on all
ranks. Values and memory layouts differ between them.
"""

import os
import random
import signal
import sys
import threading

import numpy as np
from mpi4py import MPI

import hocket

SEED, ROUNDS = int(sys.argv[2]) if sys.argv[2:] else 1, 30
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


def extreme_integers(comm, mpi, root):
    edges = [0, 1, -1, 3, 2**31, -(2**32), 2**53 + 1, 2**63 - 1, -(2**63)]
    x, op = edges[own.integers(len(edges))], shared.choice([*OPS])
    same(comm.all_reduce(x, op), mpi.allreduce(x, OPS[op]))
    same(comm.reduce(x, root, op, async_op=True).wait(), mpi.reduce(x, OPS[op], root))
    same(comm.scan(x, op), mpi.scan(x, OPS[op]))
    same(comm.exscan(x, op), mpi.exscan(x, OPS[op]))
    same(comm.all_reduce(x, "avg"), mpi.allreduce(x) / mpi.size)


def reused_objects(comm, mpi, root):
    """The argument changes after each call, and no result may."""
    x = {"list": [], "array": np.zeros(shared.choice([3, 2000, 50_000]))}
    right, left = (mpi.rank + 1) % mpi.size, (mpi.rank - 1) % mpi.size
    sends = comm.send_object(x, right, async_op=True), mpi.isend(x, right)
    ours = [comm.broadcast_object(x, root), comm.all_gather_object(x), comm.gather_object(x, root)]
    theirs = [mpi.bcast(x, root), mpi.allgather(x), mpi.gather(x, root)]
    ours.append(comm.scatter_object([x] * mpi.size, root))
    theirs.append(mpi.scatter([x] * mpi.size, root))
    x["list"].append(1)
    x["array"] += 1
    mpi.Barrier()
    same([*ours, comm.recv_object(left)], [*theirs, mpi.recv(source=left)])
    for send in sends:
        send.wait()


def lists_of_rows(comm, mpi, row, root):
    """NumPy gives an empty list the shape (0,), and f64."""
    dtype = shared.choice(["i2", "f8", "c8", "?", "M8[s]", "U2"])
    lists = [list(draw((own.integers(3) * (r != root), *row), dtype)) for r in range(mpi.size)]
    lists[-1] += list(draw((int(mpi.rank == 0), *row), dtype))
    arrays = [np.array(rows, dtype if rows else None) for rows in lists]

    def joined(each):
        return np.array([x for rows in each for x in rows], dtype).reshape(-1, *row)

    if 0 not in row:
        expected = joined(mpi.allgather(lists[-1]))
        same(comm.all_gather_v(arrays[-1]), expected)
        same(comm.gather_v(arrays[-1], root), expected if mpi.rank == root else None)
        same(comm.all_to_all_v(arrays), [joined([rows]) for rows in mpi.alltoall(lists)])


def calls_on_overlapping_views(comm, mpi, root):
    """Pending calls on views of one table must act like mpi4py's blocking ones on copies."""
    fields = [("a", "i8"), ("b", "i8"), ("c", "i8")]
    ours = draw((12, 12), "i8" if shared.randrange(2) else fields)
    theirs, shape = ours.copy(), shared.choice([(4, 4), (2, 12), (6, 1)])
    right, left = (mpi.rank + 1) % mpi.size, (mpi.rank - 1) % mpi.size

    def views(field):
        steps = [shared.choice([1, 1, -1, 12 // n]) for n in shape]
        starts = [shared.randrange(13 - n * abs(step)) for n, step in zip(shape, steps)]
        index = tuple(slice(i, i + n * abs(s), abs(s)) for i, n, s in zip(starts, shape, steps))
        signs = tuple(slice(None, None, np.sign(step)) for step in steps)
        transposes = shared.randrange(2)
        tables = [x[field] if x.dtype.names else x for x in (ours, theirs)]
        return [(x.T if transposes else x)[index][signs] for x in tables]

    calls = [shared.randrange(4) for _ in range(12)]
    pairs = [views(shared.choice(["a", "b"] + [["a", "c"]] * bool(call))) for call in calls]
    expected = []
    for call, (_, y) in zip(calls, pairs):
        if call == 3:
            expected.append(np.stack(mpi.allgather(y.copy())).tolist())
        elif call:
            y[...] = mpi.bcast(y, root) if call == 1 else mpi.sendrecv(y, right, source=left)
        else:
            y[...] = mpi.allreduce(y.copy())
    if mpi.rank == root:  # it is late, so that the calls of the others are all pending
        mpi.Barrier()
    works = [
        [
            lambda x: comm.all_reduce(x, out=x, async_op=True),
            lambda x: comm.broadcast(x, root, async_op=True),
            lambda x: comm.sendrecv(x, right, left, out=x, async_op=True),
            lambda x: comm.all_gather(x, async_op=True),
        ][call](x)
        for call, (x, _) in zip(calls, pairs)
    ]
    if mpi.rank != root:
        mpi.Barrier()
    results = hocket.wait_all(works[::-1])[::-1]
    assert [x.tolist() for call, x in zip(calls, results) if call == 3] == expected
    same(ours, theirs)

    whole, start = draw((3 * mpi.size, 2), "i8"), shared.randrange(3 * mpi.size - 2)
    whole, part = laid_out(whole), mpi.scatter(np.split(whole, mpi.size), root)
    same(comm.scatter_v(whole, root, out=whole[start : start + 3]), part)


def interrupted_receive(comm, mpi, root):
    """mpi4py's cancelled receive takes no message."""
    size, source = shared.choice([1, 5000, 100_000]), (root + 1) % mpi.size
    ours, theirs = np.zeros(size), np.zeros(size)
    if mpi.rank == root:
        try:
            threading.Timer(0.05, os.kill, (os.getpid(), signal.SIGINT)).start()
            comm.recv(laid_out(ours), source)
        except KeyboardInterrupt:
            (request := mpi.Irecv(theirs, source)).Cancel()
            request.Wait()
    mpi.Barrier()
    if mpi.rank == source:
        comm.send(x := draw(size, "f8"), root)
        mpi.Send(x, root)
    elif mpi.rank == root:
        comm.recv(ours, source)
        mpi.Recv(theirs, source)
    same(ours, theirs)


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
            extreme_integers(comm, mpi, root)
            reused_objects(comm, mpi, root)
            lists_of_rows(comm, mpi, row, root)
            calls_on_overlapping_views(comm, mpi, root)
            if i % 15 == 0 and mpi.size > 1:
                interrupted_receive(comm, mpi, root)
        completion_order(comm, mpi)


def main():
    world = MPI.COMM_WORLD
    compare(world)
    compare(world.Split(world.rank % 2, -world.rank))
    world.Barrier()
    if world.rank == 0:
        print("mpi4py agrees")


main()
