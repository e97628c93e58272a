# SPDX-License-Identifier: Apache-2.0
"""Workloads of the libraries on top of PyTorch's calls, such as DTensor and DDP."""

from __future__ import annotations

import contextlib
import functools
import itertools
import math
import os
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from rank_loop import Call, Work
from torch_data import blanks, filling, many, rank, ranks, same, total, updating, values


def functional(operation: str, size: int) -> Work:
    ops, group = dist._functional_collectives, dist.group.WORLD
    x, blocks = values(rank, size), torch.cat([values(r, size) for r in range(ranks)])
    whole, summed = x.repeat(ranks), total(size)
    call: Call
    call, expected = {
        "all_reduce": (lambda: ops.all_reduce(x, "sum", group), summed),
        "all_gather": (lambda: ops.all_gather_single(x, 0, group), blocks),
        "reduce_scatter": (lambda: ops.reduce_scatter_single(whole, "sum", 0, group), summed),
        "all_to_all": (lambda: ops.all_to_all_single(whole, None, None, group), blocks),
    }[operation]
    return Work(lambda: call().wait(), lambda result: same(result, expected))


@functools.cache
def device_mesh() -> Any:
    return dist.device_mesh.init_device_mesh("cpu", (ranks,))


def dtensor(source: str, target: str, size: int) -> Work:
    api, mesh, side = dist.tensor, device_mesh(), math.isqrt(size // 4) | 1
    places = {"rows": api.Shard(0), "columns": api.Shard(1), "replica": api.Replicate()}
    whole = values(0, 4 * side * side).view(side, side)

    def own_part(tensor: Any, place: str) -> Any:
        return api.distribute_tensor(tensor, mesh, [places[place]], src_data_rank=None)

    if source == "root":
        call = functools.partial(api.distribute_tensor, whole, mesh, [places[target]])
    else:
        partial = api.DTensor.from_local(whole / ranks, mesh, [api.Partial()])
        x = partial if source == "partial" else own_part(whole, source)
        call = functools.partial(x.redistribute, mesh, [places[target]])
    expected = own_part(whole, target).to_local()
    return Work(lambda: call().to_local(), lambda result: same(result, expected))


def batch_norm(layers: int) -> Work:
    """SyncBatchNorm's calls for a step: it gathers statistics, and later sums gradients."""
    sizes = [4 * (2 * (64 << i % 6) + 1) for i in range(layers)]
    xs, rows = (
        [values(rank, n) for n in sizes],
        [[values(r, n) for r in range(ranks)] for n in sizes],
    )
    outs = [blanks(row) for row in rows]

    def call() -> None:
        for out, x in zip(outs, xs):
            dist.all_gather(out, x)
        for x in reversed(xs):
            dist.all_reduce(x)

    work = updating(call, xs, [total(n) for n in sizes])
    return work._replace(check=lambda _: work.check(None) and same(outs, rows))


def light_model(count: int, size: int, used: int = 1) -> Any:
    """Computes next to nothing. The gradient of every `used`-th parameter is the input."""

    class Model(torch.nn.Module):  # type: ignore[misc]
        def __init__(self) -> None:
            super().__init__()
            self.weights = torch.nn.ParameterList(many(values(0, size), count))
            self.used = list(self.weights)[::used]

        def forward(self, x: float) -> Any:
            return torch.stack([weight.sum() for weight in self.used]).sum() * x

    return Model()


def has_mean_gradients(model: Any) -> bool:
    return all(bool((p.grad == (ranks + 1) / 2).all()) for p in model.module.used)


def ddp(variant: str, count: int, size: int) -> Work:
    options: dict[str, object] = {"find_unused_parameters": variant == "unused"}
    if variant == "small_buckets":
        options["bucket_cap_mb"] = 0.001
    module = light_model(count, size, 2 if variant == "unused" else 1)
    for i in range(count if variant == "buffers" else 0):
        module.register_buffer(f"buffer{i}", values(rank, size))
    wrap = functools.partial(torch.nn.parallel.DistributedDataParallel, module, **options)
    if variant == "construct":
        return Work(wrap, lambda _: same(module.used[-1].data, values(0, size)))
    model = wrap()
    if variant == "fp16_hook":
        model.register_comm_hook(
            None, dist.algorithms.ddp_comm_hooks.default_hooks.fp16_compress_hook
        )

    def step() -> None:
        model.zero_grad()
        model(rank + 1.0).backward()

    step()  # the next one rebuilds the buckets
    return Work(step, lambda _: has_mean_gradients(model))


def checkpoint(direction: str, count: int, size: int) -> Work:
    api, folder = dist.checkpoint, Path(os.environ["TMPDIR"], "checkpoint")
    shard = values(rank, size)
    state = {
        f"layer{i}": dist.tensor.DTensor.from_local(x, device_mesh(), [dist.tensor.Shard(0)])
        for i, x in enumerate(many(shard, count))
    }
    save, load = (functools.partial(f, state, checkpoint_id=folder) for f in (api.save, api.load))
    if direction == "save":
        return Work(save, lambda metadata: len(metadata.state_dict_metadata) == count)
    save()
    return filling(load, [x.to_local() for x in state.values()], [shard] * count)


def recovery(variant: str, count: int, size: int) -> Work:
    """A step of DDP with AdamW, under FaultTolerant or in a plain loop."""
    import hocket.torch

    model = torch.nn.parallel.DistributedDataParallel(light_model(count, size))
    optimizer = torch.optim.AdamW(model.parameters(), fused=True)
    training = hocket.torch.FaultTolerant(model, optimizer) if variant == "step" else None
    steps = training.steps(1 << 30) if training else itertools.count()

    def step() -> None:
        next(steps)
        with training or contextlib.nullcontext():
            optimizer.zero_grad()
            model(rank + 1.0).backward()
            optimizer.step()

    step()
    step()
    return Work(step, lambda _: has_mean_gradients(model))
