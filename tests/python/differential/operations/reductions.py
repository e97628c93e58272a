# SPDX-License-Identifier: Apache-2.0
"""Collectives that reduce."""

from __future__ import annotations

from typing import Any

import torch
import torch.distributed as dist

from differential.call import Call
from differential.registry import operation


@operation("dist method short short_list multi", reduces=True)
def all_reduce(c: Call) -> Any:
    tensors = c.outputs(2) if c.form == "multi" else [c.output(c.shape)]
    if c.form == "multi" and c.step.op == "AVG":
        c.discard(tensors[1])  # Gloo divides only the first tensor and leaves the sum in the others
    if c.form == "dist":
        return dist.all_reduce(tensors[0], c.op, **c.keywords)
    if c.form == "short":
        return c.group.allreduce(tensors[0], c.op)
    if c.form == "short_list":
        return c.group.allreduce(tensors, c.op)
    return c.group.allreduce(tensors, c.options(dist.AllreduceOptions, reduceOp=c.op))


@operation("dist method manager", reduces=True)
def all_reduce_coalesced(c: Call) -> Any:
    tensors = [c.output(shape) for shape in c.coalesced_shapes()]
    if c.form == "dist":
        return dist.all_reduce_coalesced(tensors, c.op, **c.keywords)
    if c.form == "method":
        options = c.options(dist.AllreduceCoalescedOptions, reduceOp=c.op)
        return c.group.allreduce_coalesced(tensors, options)
    with dist._coalescing_manager(c.group, async_ops=c.async_op) as manager:
        for tensor in tensors:
            dist.all_reduce(tensor, c.op, c.group)
    return manager.works


@operation("dist multi", reduces=True)
def all_reduce_sparse(c: Call) -> Any:
    shape = c.rows(1)
    sparse_shape = shape[: c.shared_rng.randint(1, len(shape))]

    def sparse() -> torch.Tensor:
        # At most 2 entries per index, or 1 in each of 2 tensors, keep the sums exact.
        count = c.local_rng.randrange(5) if all(sparse_shape) else 0
        points = sorted({tuple(map(c.local_rng.randrange, sparse_shape)) for _ in range(count)})
        points += points[: c.form == "dist"]
        indices = torch.tensor(points, dtype=torch.int64).view(len(points), len(sparse_shape))
        content = c.content((len(points), *shape[len(sparse_shape) :]))
        return torch.sparse_coo_tensor(indices.t(), content, shape, check_invariants=True)

    tensors = c.observed["sparse"] = [sparse() for _ in range(1 + (c.form == "multi"))]
    if c.form == "dist":
        return dist.all_reduce(tensors[0], c.op, **c.keywords)
    return c.group.allreduce(tensors, c.options(dist.AllreduceOptions, reduceOp=c.op))


@operation("dist method short", reduces=True)
def reduce(c: Call) -> Any:
    tensor = c.output(c.shape)
    if c.rank != c.root:
        c.discard(tensor)  # Gloo leaves partial results in it
    if c.form == "dist":
        return dist.reduce(tensor, c.global_root, c.op, **c.keywords)
    if c.form == "short":
        return c.group.reduce(tensor, c.root, c.op)
    return c.group.reduce([tensor], c.options(dist.ReduceOptions, reduceOp=c.op, rootRank=c.root))


@operation("dist method short uneven", reduces=True)
def reduce_scatter(c: Call) -> Any:
    if c.form == "uneven":
        shares = [c.shared_rng.randrange(3) for _ in range(c.size)]
        if len(c.survivors) < c.size and not any(shares):
            shares[c.root] = 1  # without data, Gloo does not notice a departed rank
        inputs = [c.input(c.rows(count)) for count in shares]
    else:
        inputs = c.inputs(c.size)
    output = inputs[c.rank] if c.aliases() else c.output(inputs[c.rank].shape)
    if c.form == "short":
        return c.group.reduce_scatter(output, inputs, c.op)
    if c.form == "method":
        options = c.options(dist.ReduceScatterOptions, reduceOp=c.op)
        return c.group.reduce_scatter([output], [inputs], options)
    return dist.reduce_scatter(output, inputs, c.op, **c.keywords)


@operation("dist method", reduces=True)
def reduce_scatter_single(c: Call) -> Any:
    source = c.input(c.rows(c.size))
    output = c.own_share(source) if c.aliases() else c.output(c.rows(1))
    if c.form == "dist":
        return dist.reduce_scatter_tensor(output, source, c.op, **c.keywords)
    options = c.options(dist.ReduceScatterOptions, reduceOp=c.op)
    return c.group._reduce_scatter_base(output, source, options)


@operation("method manager", reduces=True)
def reduce_scatter_single_coalesced(c: Call) -> Any:
    shapes = c.coalesced_shapes()
    inputs = [c.input((c.size * shape[0], *shape[1:])) for shape in shapes]
    outputs = list(map(c.own_share, inputs) if c.aliases() else map(c.output, shapes))
    if c.form == "method":
        options = c.options(dist.ReduceScatterOptions, reduceOp=c.op)
        return c.group.reduce_scatter_tensor_coalesced(outputs, inputs, options)
    with dist._coalescing_manager(c.group, async_ops=c.async_op) as manager:
        for index, output in enumerate(outputs):
            dist.reduce_scatter_tensor(output, inputs[index], c.op, c.group)
    return manager.works
