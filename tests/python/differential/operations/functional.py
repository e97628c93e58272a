# SPDX-License-Identifier: Apache-2.0
"""Functional collectives. They return AsyncCollectiveTensors, which wait when first used."""

from __future__ import annotations

from typing import Any

import torch.distributed._functional_collectives as funcol

from differential.call import Call
from differential.operations.movement import split_sizes, with_rows
from differential.registry import operation


def _keep(c: Call, *results: Any) -> list[Any]:
    c.results += results
    c.observed["returned"] = results
    return list(results)


@operation("all_reduce all_reduce_coalesced reduce_scatter reduce_scatter_coalesced", reduces=True)
def functional_reduction(c: Call) -> Any:
    op = c.step.op.lower()
    if c.form == "all_reduce":
        return _keep(c, funcol.all_reduce(c.input(c.shape), op, c.group))
    if c.form == "reduce_scatter":
        shape = list(c.rows(1))
        dim = c.shared_rng.randrange(len(shape))
        shape[dim] *= c.size
        return _keep(c, funcol.reduce_scatter_tensor(c.input(shape), op, dim, c.group))
    shapes = c.coalesced_shapes()
    if c.form == "all_reduce_coalesced":
        return _keep(c, *funcol.all_reduce_coalesced(list(map(c.input, shapes)), op, c.group))
    inputs = [c.input((c.size * shape[0], *shape[1:])) for shape in shapes]
    return _keep(c, *funcol.reduce_scatter_tensor_coalesced(inputs, op, [0] * len(inputs), c.group))


@operation("broadcast all_gather all_gather_coalesced all_to_all")
def functional_movement(c: Call) -> Any:
    if c.form == "broadcast":
        return _keep(c, funcol.broadcast(c.input(c.shape), c.root, c.group))
    if c.form == "all_gather":
        dim = c.shared_rng.randrange(len(c.rows(1))) if all(c.shape) else 0
        return _keep(c, funcol.all_gather_tensor(c.input(c.rows(1)), dim, c.group))
    if c.form == "all_gather_coalesced":
        inputs = list(map(c.input, c.coalesced_shapes()))
        return _keep(c, *funcol.all_gather_into_tensor_coalesced(inputs, c.group))
    received, sent = split_sizes(c)
    source = c.input(with_rows(c, sum(sent)))
    return _keep(c, funcol.all_to_all_single(source, received, sent, c.group))
