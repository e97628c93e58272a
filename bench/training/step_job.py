# SPDX-License-Identifier: Apache-2.0
"""A training script for bench/training/steps.

usage: step_job.py MODEL VARIANT
Rank 0 prints the losses of the warm-up. Then it reads numbers of steps from standard input, and
prints the mean ms of each batch.

A variant is DDP on hocket with PyTorch's defaults, changed by words joined with "+": gloo, fsdp,
rmsprop, fused, and the names of `hocket doctor`'s checks, with "=MB" for a remedy's bucket size.
`trainer` leaves DistilBERT's loop and optimizer to Transformers' Trainer.
`limit` communicates nothing, and updates only this rank's share of the parameters.
`hook=RANK` registers PyTorch's PowerSGD, and `hook=none` a hook that communicates nothing.
`collects` runs Python's garbage collector in every fourth step, on each rank in turn.
`loads` waits 50 ms for each batch in a DataLoader.
"""

from __future__ import annotations

import functools
import gc
import itertools
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

import torch
import torch.distributed as dist
from step_models import MODELS, wrap
from torch import nn
from torch.distributed.optim import ZeroRedundancyOptimizer
from torch.utils.data import DataLoader

import hocket.torch

WARM_UP_STEPS = 4


class SlowSamples:
    def __len__(self) -> int:
        return 10**6

    def __getitem__(self, index: int) -> int:
        time.sleep(0.05)
        return index


def share_of(model: Any) -> list[nn.Parameter]:
    """Returns 1/N of each parameter, with a fixed gradient. The real gradients are dropped."""
    parts = []
    for p in model.parameters():
        parts.append(nn.Parameter(p.detach().view(-1).chunk(dist.get_world_size())[0]))
        parts[-1].grad = torch.full_like(parts[-1], 1e-3)
        p.register_post_accumulate_grad_hook(lambda p: setattr(p, "grad", None))
    return parts


def distribute(model: Any, blocks: Any, settings: dict[str, str]) -> Any:
    if "fsdp" in settings and "sharding" not in settings:
        from torch.distributed.fsdp import fully_shard

        mesh = dist.DeviceMesh.from_group(dist.group.WORLD, "cpu")
        for block in [*blocks, model]:
            fully_shard(block, mesh=mesh, reshard_after_forward="resharding" not in settings)
        return model
    bucket_mb = settings.get("ddp-copies", settings.get("sharding"))
    model = wrap(
        model,
        settings.get("hook", ""),
        gradient_as_bucket_view=bucket_mb is not None,
        bucket_cap_mb=int(bucket_mb) if bucket_mb else None,
    )
    if bucket_mb and "gloo" not in settings:
        hocket.torch.register_ddp_buckets(model)
    return model


def build(name: str, settings: dict[str, str]) -> Callable[[int], float]:
    """Returns a function that runs step number N, and returns its loss."""
    torch.manual_seed(0)
    model, blocks, loss = MODELS[name]()
    kind: Any = torch.optim.RMSprop if "rmsprop" in settings else torch.optim.AdamW
    options: dict[str, Any] = {"lr": 5e-5} | ({"fused": True} if "fused" in settings else {})
    if "limit" in settings:
        optimizer = kind(share_of(model), **options)
    else:
        model = distribute(model, blocks, settings)
        optimizer = kind(model.parameters(), **options)
        if "zero-optimizer" in settings:
            optimizer = ZeroRedundancyOptimizer(optimizer.param_groups, kind)
    workers = 2 * ("input" in settings)
    samples = DataLoader(SlowSamples(), num_workers=workers) if "loads" in settings else ()
    batches = iter(samples)
    if "gc" in settings:
        gc.collect()
        gc.freeze()

    def step(number: int) -> float:
        next(batches, None)
        value = loss(model, torch.Generator().manual_seed(number * 1000 + dist.get_rank()))
        value.backward()
        optimizer.step()
        model.zero_grad()
        if "collects" in settings and number % 4 == dist.get_rank():
            gc.collect()
        return float(value.detach())

    return step


def timed_steps(losses: list[float]) -> Iterator[None]:
    """Yields before each step. The caller appends the step's loss."""
    yield from itertools.repeat(None, WARM_UP_STEPS)
    results, is_first = losses, dist.get_rank() == 0
    while True:
        if is_first:
            print(*results, file=sys.__stdout__, flush=True)
        steps = torch.tensor(int(sys.stdin.readline() or 0) if is_first else 0)
        dist.all_reduce(steps)
        if not steps:
            return
        begin = time.perf_counter()
        yield from itertools.repeat(None, int(steps))
        dist.barrier()
        results = [1000 * (time.perf_counter() - begin) / int(steps)]


def run_trainer(name: str, settings: dict[str, str], losses: list[float]) -> None:
    from transformers import Trainer, TrainerCallback, TrainingArguments

    steps = timed_steps(losses)

    class Timer(TrainerCallback):  # type: ignore[misc]
        def on_step_end(self, _arguments: Any, _state: Any, control: Any, **_: Any) -> None:
            control.should_training_stop = next(steps, True) is not None

    if "ddp-copies" in settings:  # the Trainer has no argument for it
        ddp = nn.parallel.DistributedDataParallel
        ddp.__init__ = functools.partialmethod(ddp.__init__, gradient_as_bucket_view=True)
    torch.manual_seed(0)
    model = MODELS[name]().model
    model.register_forward_hook(lambda _model, _input, output: losses.append(output.loss.item()))
    rows = [{"input_ids": x, "labels": x[0] % 2} for x in torch.randint(1000, (4000, 64))]
    next(steps)
    with tempfile.TemporaryDirectory() as folder:
        arguments = TrainingArguments(
            folder,
            use_cpu=True,
            per_device_train_batch_size=2,
            save_strategy="no",
            disable_tqdm=True,
        )
        Trainer(model, arguments, train_dataset=rows, callbacks=[Timer()]).train()


def main() -> None:
    name, variant = sys.argv[1:]
    settings = dict(word.partition("=")[::2] for word in variant.split("+"))
    sys.stdout = sys.stderr  # the driver expects only numbers
    dist.init_process_group("gloo" if "gloo" in settings else "hocket")
    losses: list[float] = []
    if "trainer" in settings:
        run_trainer(name, settings, losses)
    else:
        step = build(name, settings)
        for number, _ in enumerate(timed_steps(losses)):
            losses.append(step(number))
    if "gloo" in settings:
        os._exit(0)  # Gloo's destructor can hold the GIL while it joins a thread that needs it
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
