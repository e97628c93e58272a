# SPDX-License-Identifier: Apache-2.0
"""Collectives that only move data, and barriers."""

from __future__ import annotations

from typing import Any

import torch.distributed as dist
from torch.distributed.distributed_c10d import AllgatherOptions

from differential.call import Call, Shape
from differential.registry import operation


def split_sizes(c: Call) -> tuple[list[int], list[int]]:
    """Returns how many rows this rank receives from, and sends to, each rank."""
    limit = c.rows(1)[0]
    matrix = [[c.shared_rng.randint(0, limit) for _ in range(c.size)] for _ in range(c.size)]
    return [row[c.rank] for row in matrix], matrix[c.rank]


def with_rows(c: Call, rows: int) -> Shape:
    return (rows, *c.shape[1:])


@operation("dist method short multi")
def broadcast(c: Call) -> Any:
    tensors = c.outputs(2) if c.form == "multi" else [c.output(c.shape)]
    if c.form == "dist":
        return dist.broadcast(tensors[0], c.global_root, **c.keywords)
    if c.form == "short":
        return c.group.broadcast(tensors[0], c.root)
    position = c.shared_rng.randrange(len(tensors))
    options = c.options(dist.BroadcastOptions, rootRank=c.root, rootTensor=position)
    return c.group.broadcast(tensors, options)


@operation("dist method short multi")
def all_gather(c: Call) -> Any:
    if c.form == "multi":
        lists = [c.outputs(2 * c.size) for _ in range(2)]
        return c.group.allgather(lists, c.inputs(2), c.options(AllgatherOptions))
    outputs = c.outputs(c.size)
    source = outputs[c.rank] if c.aliases() else c.input(c.shape)
    if c.form == "dist":
        return dist.all_gather(outputs, source, **c.keywords)
    if c.form == "short":
        return c.group.allgather(outputs, source)
    return c.group.allgather([outputs], [source], c.options(AllgatherOptions))


@operation("dist method")
def all_gather_single(c: Call) -> Any:
    output = c.output(c.rows(c.size))
    source = c.own_share(output) if c.aliases() else c.input(c.rows(1))
    if c.form == "dist":
        return dist.all_gather_into_tensor(output, source, **c.keywords)
    return c.group._allgather_base(output, source, c.options(AllgatherOptions))


@operation("dist method")
def all_gather_coalesced(c: Call) -> Any:
    shapes = c.coalesced_shapes()
    outputs = [[c.output(shape) for shape in shapes] for _ in range(c.size)]
    inputs = outputs[c.rank] if c.aliases() else [c.input(shape) for shape in shapes]
    if c.form == "dist":
        return dist.all_gather_coalesced(outputs, inputs, **c.keywords)
    return c.group.allgather_coalesced(outputs, inputs, c.options(AllgatherOptions))


@operation("method manager")
def all_gather_single_coalesced(c: Call) -> Any:
    shapes = c.coalesced_shapes()
    outputs = [c.output((c.size * shape[0], *shape[1:])) for shape in shapes]
    inputs = list(map(c.own_share, outputs) if c.aliases() else map(c.input, shapes))
    if c.form == "method":
        return c.group.allgather_into_tensor_coalesced(outputs, inputs, c.options(AllgatherOptions))
    with dist._coalescing_manager(c.group, async_ops=c.async_op) as manager:
        for index, output in enumerate(outputs):
            dist.all_gather_into_tensor(output, inputs[index], c.group)
    return manager.works


@operation("dist method short")
def gather(c: Call) -> Any:
    outputs = c.outputs(c.size) if c.rank == c.root else []
    source = outputs[c.rank] if outputs and c.aliases() else c.input(c.shape)
    if c.form == "dist":
        return dist.gather(source, outputs or None, c.global_root, **c.keywords)
    if c.form == "short":
        return c.group.gather(outputs, source, c.root)
    options = c.options(dist.GatherOptions, rootRank=c.root)
    return c.group.gather([outputs] if outputs else [], [source], options)


@operation("dist method short")
def scatter(c: Call) -> Any:
    # The output comes first, so that it takes an earlier result. The dispatcher does not unwrap an
    # AsyncCollectiveTensor that occurs only in the input list, and Gloo then crashes.
    output = c.output(c.shape)
    inputs = c.inputs(c.size) if c.rank == c.root else []
    if inputs and c.aliases():
        inputs[c.rank] = output
    if c.form == "dist":
        return dist.scatter(output, inputs or None, c.global_root, **c.keywords)
    if c.form == "short":
        return c.group.scatter(output, inputs, c.root)
    options = c.options(dist.ScatterOptions, rootRank=c.root)
    return c.group.scatter([output], [inputs] if inputs else [], options)


@operation("dist method short")
def all_to_all(c: Call) -> Any:
    inputs, outputs = c.inputs(c.size), c.outputs(c.size)
    if c.form == "dist":
        return dist.all_to_all(outputs, inputs, **c.keywords)
    if c.form == "short":
        return c.group.alltoall(outputs, inputs)
    return c.group.alltoall(outputs, inputs, c.options(dist.AllToAllOptions))


@operation("dist uneven method short")
def all_to_all_single(c: Call) -> Any:
    if c.form == "dist":
        source = c.input(c.rows(c.size))
        return dist.all_to_all_single(c.output(c.rows(c.size)), source, **c.keywords)
    received, sent = split_sizes(c)
    source = c.input(with_rows(c, sum(sent)))
    arguments = c.output(with_rows(c, sum(received))), source, received, sent
    if c.form == "uneven":
        return dist.all_to_all_single(*arguments, **c.keywords)
    if c.form == "short":
        return c.group.alltoall_base(*arguments)
    return c.group.alltoall_base(*arguments, c.options(dist.AllToAllOptions))


@operation("idle equal", replacement_only=True)
def all_to_all_single_mixed(c: Call) -> Any:
    """Mixes calls with split sizes and calls without.

    "idle": the root has no data, and another dtype. "equal": some ranks have equal splits.
    """
    special = {c.root}
    if c.form == "equal":
        special.update(c.shared_rng.sample(range(c.size), c.shared_rng.randrange(c.size) // 2))
    limit = c.rows(1)[0]
    share = limit if c.form == "equal" else 0

    def rows(source: int, destination: int) -> int:
        return share if special & {source, destination} else c.shared_rng.randint(0, limit)

    matrix = [[rows(row, column) for column in range(c.size)] for row in range(c.size)]
    received, sent = [row[c.rank] for row in matrix], matrix[c.rank]
    shapes = with_rows(c, sum(received)), with_rows(c, sum(sent))
    splits: list[list[int] | None] = [received, sent]
    if c.rank in special:
        splits = c.local_rng.choice([[None, None], [None, None], [received, None], [None, sent]])
        if c.form == "idle":
            c.dtype = c.other_dtype()
            shapes = c.local_rng.choice([shapes, ((0,), (0,))])
            splits = c.local_rng.choice([splits, [received, sent]])
            if c.size > 1:
                c.features.add(("kind", "rank without data"))
        if c.size > 1 and splits == [None, None]:
            c.features.add(("kind", "split sizes on some ranks"))
    source = c.input(shapes[1])
    return dist.all_to_all_single(c.output(shapes[0]), source, *splits, **c.keywords)


@operation("dist short")
def barrier(c: Call) -> Any:
    return dist.barrier(**c.keywords) if c.form == "dist" else c.group.barrier()
