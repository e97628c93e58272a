# SPDX-License-Identifier: Apache-2.0
"""Workloads of single PyTorch calls. Sizes are in bytes.

Where Gloo lacks a feature, it runs the usual workaround.
"""

from __future__ import annotations

import itertools
import math
from functools import partial
from typing import Any

import torch
import torch.distributed as dist
from rank_loop import Work, runs_peer, wait_all
from torch_data import blanks, filling, many, rank, ranks, same, total, updating, values

is_peer = runs_peer()


def all_reduce(kind: str, op: str, size: int) -> Work:
    x, expected = values(rank, size, kind), total(size, kind, op)
    is_integer = kind[0] in "iu"

    def divide(tensor: Any) -> Any:
        return tensor.div_(ranks, rounding_mode="trunc") if is_integer else tensor.mul_(1 / ranks)

    if op in ("avg", "premul"):
        divide(expected)
    if is_peer and (op == "premul" or (op == "avg" and is_integer)):
        return updating(lambda: (dist.all_reduce(x), divide(x)), [x], [expected])
    if op == "premul":
        reduction = dist._make_nccl_premul_sum(1 / ranks)
    else:
        reduction = getattr(dist.ReduceOp, op.upper())
    return updating(lambda: dist.all_reduce(x, reduction), [x], [expected])


def laid_out(flat: Any, layout: str) -> Any:
    """Returns most of the values in a matrix or a weight of that layout."""
    if layout == "channels_last":  # a convolution's weight
        side = math.isqrt(len(flat) // 9)
        weight = flat[: side * side * 9].view(side, side, 3, 3)
        return weight.contiguous(memory_format=torch.channels_last)
    side = math.isqrt(len(flat))
    matrix = flat[: side * side].view(side, side)
    if layout == "contiguous":
        return matrix
    if layout == "transposed":
        return matrix.t()
    if layout == "expanded":
        return matrix[0].expand(side, side)
    wide = matrix.new_zeros(side, 2 * side)
    return (wide[:, :side] if layout == "columns" else wide[:, ::2]).copy_(matrix)


def layout(operation: str, form: str, size: int) -> Work:
    """Gloo takes dense tensors as they are. Those with gaps need a contiguous copy."""
    x, first = (laid_out(values(r, size), form) for r in (rank, 0))
    if operation == "all_gather":
        expected = torch.cat([laid_out(values(r, size), form) for r in range(ranks)]).contiguous()
        out = torch.empty_like(expected)
        return filling(
            lambda: dist.all_gather_single(out, x.contiguous() if is_peer else x), [out], [expected]
        )
    collective = dist.all_reduce if operation == "all_reduce" else partial(dist.broadcast, src=0)

    def call() -> None:
        if not is_peer or form in ("transposed", "channels_last"):
            collective(x)
            return
        collective(dense := x.contiguous())
        if rank or operation == "all_reduce":
            x.copy_(dense)

    return updating(call, [x], [first if operation == "broadcast" else laid_out(total(size), form)])


def flat(operation: str, kind: str, size: int) -> Work:
    """`size` is that of one rank's block. Gloo moves fp8 as bytes."""
    x, blocks = values(rank, size, kind), [values(r, size, kind) for r in range(ranks)]
    as_bytes = is_peer and kind == "fp8"
    plain: Any = (lambda t: t.view(torch.uint8)) if as_bytes else (lambda t: t)
    if operation == "broadcast":
        return updating(lambda: dist.broadcast(plain(x), 0), [x], blocks[:1])
    if operation == "reduce":
        work = updating(lambda: dist.reduce(x, 0), [x], [total(size, kind)])
        return work._replace(check=lambda _: True) if rank else work
    if operation in ("gather", "scatter"):  # PyTorch's only flat form of these is all_to_all
        whole, own = torch.cat(blocks)[: 0 if rank else None], [len(x)] + [0] * (ranks - 1)
        ends = [(whole, [len(whole) // ranks] * ranks), (x, own)]
        (expected, received), (source, sent) = ends if operation == "gather" else ends[::-1]
        out = torch.empty_like(expected)
        return filling(
            lambda: dist.all_to_all_single(out, source, received, sent), [out], [expected]
        )
    if operation == "all_gather":
        function, source, expected = dist.all_gather_single, x, torch.cat(blocks)
    elif operation == "all_to_all":
        function, source, expected = dist.all_to_all_single, x.repeat(ranks), torch.cat(blocks)
    else:
        function, source, expected = dist.reduce_scatter_single, x.repeat(ranks), total(size, kind)
    out = torch.empty_like(expected)
    return filling(lambda: function(plain(out), plain(source)), [out], [expected])


def lists(operation: str, size: int) -> Work:
    """The forms that take one tensor for each rank."""
    x, blocks = values(rank, size), [values(r, size) for r in range(ranks)]
    outs, out, copies = blanks(blocks), torch.empty_like(x), [x.clone() for _ in range(ranks)]
    if operation == "all_gather":
        return filling(lambda: dist.all_gather(outs, x), outs, blocks)
    if operation == "gather":
        outs, blocks = ([], []) if rank else (outs, blocks)
        return filling(lambda: dist.gather(x, outs or None, 0), outs, blocks)
    if operation == "scatter":
        return filling(lambda: dist.scatter(out, None if rank else blocks, 0), [out], [x])
    if operation == "all_to_all":
        return filling(lambda: dist.all_to_all(outs, copies), outs, blocks)
    return filling(lambda: dist.reduce_scatter(out, copies), [out], [total(size)])


def uneven(operation: str, size: int) -> Work:
    """Rank r has r + 1 parts. Gloo's all_gather needs padding."""
    blocks = [values(r, size * (r + 1) // ranks) for r in range(ranks)]
    x, lengths = blocks[rank], [len(block) for block in blocks]
    if operation == "all_to_all":
        source, expected = x.repeat(ranks), torch.cat(blocks)
        out, splits = torch.empty_like(expected), [len(x)] * ranks
        return filling(
            lambda: dist.all_to_all_single(out, source, lengths, splits), [out], [expected]
        )
    if not is_peer:
        outs = blanks(blocks)
        return filling(lambda: dist.all_gather(outs, x), outs, blocks)
    padded, padding = blanks(blocks[-1:] * ranks), (0, lengths[-1] - len(x))
    return filling(
        lambda: dist.all_gather(padded, torch.nn.functional.pad(x, padding)),
        [out[:length] for out, length in zip(padded, lengths)],
        blocks,
    )


def sparse(mode: str, rows: int) -> Work:
    def embedding_gradient(r: int) -> Any:
        indices = torch.randint(4 * rows, (1, rows), generator=torch.Generator().manual_seed(r))
        return torch.sparse_coo_tensor(
            indices, values(r, rows * 132).view(rows, 33), (4 * rows, 33)
        )

    x = embedding_gradient(rank)
    expected = sum(embedding_gradient(r).to_dense() for r in range(ranks))

    def call() -> Any:
        if work := dist.all_reduce(y := x.clone(), async_op=mode == "async"):
            work.wait()
        return y

    return Work(call, lambda y: same(y.to_dense(), expected))


def objects(operation: str, size: int) -> Work:
    everyone = [{"rank": r, "data": bytes([r + 1]) * size} for r in range(ranks)]
    own = everyone[rank]

    def call() -> Any:
        out = [None] * ranks if "gather" in operation else [None if rank else own]
        if operation == "all_gather":
            dist.all_gather_object(out, own)
        elif operation == "gather":
            dist.gather_object(own, None if rank else out, 0)
        elif operation == "scatter":
            dist.scatter_object_list(out, None if rank else everyone, 0)
        elif operation == "broadcast":
            dist.broadcast_object_list(out, 0)
        else:
            dist.recv_object_list(out, 0) if rank else dist.send_object_list(out, 1)
        return out

    gathered = [None] * ranks if rank else everyone
    expected = {"all_gather": everyone, "gather": gathered, "scatter": [own]}
    return Work(call, lambda out: out == expected.get(operation, everyone[:1]))


def coalesced(operation: str, count: int, size: int) -> Work:
    xs, sums = many(values(rank, size), count), [total(size)] * count
    group = dist.group.WORLD
    if operation == "all_reduce":
        return updating(lambda: dist.all_reduce_coalesced(xs), xs, sums)
    if operation == "four_pending":  # as in a manual loop over the buckets of a model
        parts = [xs[i::4] for i in range(4)]
        return updating(
            lambda: wait_all([dist.all_reduce_coalesced(part, async_op=True) for part in parts]),
            xs,
            sums,
        )
    if operation == "all_gather":
        expected = [torch.cat([values(r, size) for r in range(ranks)])] * count
        outs = blanks(expected)
        return filling(
            lambda: group.allgather_into_tensor_coalesced(outs, xs).wait(), outs, expected
        )
    if operation == "reduce_scatter":
        outs, wholes = blanks(xs), [x.repeat(ranks) for x in xs]
        options = dist.ReduceScatterOptions()
        return filling(
            lambda: group.reduce_scatter_tensor_coalesced(outs, wholes, options).wait(), outs, sums
        )
    outs, after, before = blanks(xs), (rank + 1) % ranks, (rank - 1) % ranks
    batch = [dist.P2POp(dist.isend, x, after) for x in xs]
    batch += [dist.P2POp(dist.irecv, out, before) for out in outs]
    expected = [values(before, size)] * count
    return filling(lambda: wait_all(dist.batch_isend_irecv(batch)), outs, expected)


def pending(operation: str, count: int) -> Work:
    """Starts `count` small operations, and then waits for them."""
    xs, sums, other = many(values(rank, 28), count), [total(28)] * count, (rank + 1) % ranks
    first, blocks = values(0, 28), [values(r, 28) for r in range(ranks)]

    def start_reductions() -> list[Any]:
        return [dist.all_reduce(x, async_op=True) for x in xs]

    if operation == "all_reduce":
        return updating(lambda: wait_all(start_reductions()), xs, sums)
    if operation == "futures":
        return updating(lambda: wait_all(w.get_future() for w in start_reductions()), xs, sums)
    if operation == "broadcast":  # as ZeroRedundancyOptimizer does for each parameter
        return updating(
            lambda: wait_all(dist.broadcast(x, 0, async_op=True) for x in xs), xs, [first] * count
        )
    if operation == "barrier":
        return Work(lambda: wait_all(dist.barrier(async_op=True) for _ in xs), lambda _: True)
    if operation == "gather_lists":
        rows = [blanks(blocks) for _ in xs]
        return filling(
            lambda: wait_all(dist.all_gather(r, x, async_op=True) for r, x in zip(rows, xs)),
            list(itertools.chain(*rows)),
            blocks * count,
        )
    xs = [values(rank, 28) + i for i in range(count)]
    outs, expected = blanks(xs), [blocks[other] + i for i in range(count)]
    source = None if operation == "any_source" else other
    order = range(count)[:: -1 if operation == "reversed_tags" else 1]
    tags = [0] * count if operation == "one_tag" else range(count)

    def exchange() -> None:
        receives = [dist.irecv(outs[i], source, tag=tags[i]) for i in order]
        wait_all([*(dist.isend(x, other, tag=tag) for x, tag in zip(xs, tags)), *receives])

    return filling(exchange, outs, expected)


def beside_receives(operation: str, count: int) -> Work:
    """One blocking call, while `count` receives stay posted."""
    receives = [dist.irecv(torch.empty(7), 1 - rank, tag=i) for i in range(count)]
    work = all_reduce("f32", "sum", 28) if operation == "all_reduce" else barrier("plain")
    return work._replace(check=lambda result: len(receives) == count and work.check(result))


def beside_groups(count: int) -> Work:
    """A small all_reduce, while `count` groups that have each made a call are idle."""
    for _ in range(count):
        dist.barrier(dist.new_group())
    return all_reduce("f32", "sum", 28)


def ping_pong(source: str, size: int) -> Work:
    x, other = values(rank, size), 1 - rank
    out, origin = torch.empty_like(x), None if source == "any_source" else other
    steps = [partial(dist.send, x, other), partial(dist.recv, out, origin)][:: -1 if rank else 1]
    return filling(lambda: [step() for step in steps], [out], [values(other, size)])


def barrier(kind: str) -> Work:
    return Work(dist.barrier if kind == "plain" else dist.monitored_barrier, lambda _: True)


def new_group(size: int) -> Work:
    x = values(rank, size)

    def call() -> None:
        dist.all_reduce(x, group=(group := dist.new_group()))
        dist.destroy_process_group(group)

    return updating(call, [x], [total(size)])


def changing(operation: str, size: int) -> Work:
    """Each call has a new length, between half of `size` and all of it."""
    x, summed, blocks = values(rank, size), total(size), [values(r, size) for r in range(ranks)]
    whole, out = x.clone(), x.new_empty(len(x) * ranks)
    lengths = (len(x) - i * 7919 % (len(x) // 2) for i in itertools.count())

    def call() -> int:
        n = next(lengths)
        if operation == "all_gather":
            dist.all_gather_single(out[: n * ranks], x[:n])
        elif work := dist.all_reduce(x[:n], async_op=operation == "async_all_reduce"):
            work.wait()
        return n

    if operation == "all_gather":
        return Work(call, lambda n: same(out[: n * ranks], torch.cat([b[:n] for b in blocks])))
    return Work(call, lambda n: same(x[:n], summed[:n]), lambda: x.copy_(whole), True)


def noise(kind: str, size: int) -> Work:
    """An all_gather of random bits, which do not compress, or of normal values."""

    def block(r: int) -> Any:
        generator = torch.Generator().manual_seed(r)
        if kind == "normal":
            return torch.randn(size // 4, generator=generator)
        return torch.empty(size // 4, dtype=torch.int32).random_(
            -(2**31), None, generator=generator
        )

    x, expected = block(rank), torch.cat([block(r) for r in range(ranks)])
    out = torch.empty_like(expected)
    return filling(lambda: dist.all_gather_single(out, x), [out], [expected])
