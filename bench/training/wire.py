#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Trains two small models in many ways, which differ in what the ranks send and when.

./wire runs it behind slow links. The ways take turns in the same processes, and each begins
with the same parameters and takes the same samples. The clock stands still while a model is
evaluated, and the bytes of that do not count.
"""

from __future__ import annotations

import argparse
import gzip
import json
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.algorithms.ddp_comm_hooks import powerSGD_hook
from torch.nn.functional import cross_entropy, gelu, scaled_dot_product_attention
from torch.nn.parallel import DistributedDataParallel

import hocket.torch
from hocket.bench import _run_ranks

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "examples"))

from torch_digits import HELD_OUT, digits  # noqa: E402

SENT = Path("/sys/class/net/eth0/statistics/tx_bytes")
LOOKS = 15  # evaluations of a model, all just after a meeting of local SGD
MOMENTUM, MOST = 0.9, 1.0  # of SGD; the norm to which gradients are clipped
# DiLoCo's own momentum, 0.9, is for runs whose ranks meet hundreds of times, not 15 or 30 times.
DILOCO = {**hocket.DILOCO, "momentum": 0.5}


# ---- What is learned


class Task(NamedTuple):
    network: Callable[[], nn.Module]
    samples: tuple[Tensor, Tensor]  # inputs and answers
    held_out: tuple[Tensor, Tensor]
    batch: int  # samples of a step, over all ranks
    steps: int
    lr: float


class Block(nn.Module):
    """A layer of a transformer, with the norms before attention and perceptron."""

    def __init__(self, width: int, heads: int) -> None:
        super().__init__()
        self.heads = heads
        self.norms = nn.ModuleList(nn.LayerNorm(width) for _ in range(2))
        self.qkv, self.mix = nn.Linear(width, 3 * width), nn.Linear(width, width)
        self.up, self.down = nn.Linear(width, 4 * width), nn.Linear(4 * width, width)

    def forward(self, x: Tensor) -> Tensor:
        rows, places, width = x.shape
        qkv = self.qkv(self.norms[0](x)).view(rows, places, 3, self.heads, -1)
        seen = scaled_dot_product_attention(*qkv.permute(2, 0, 3, 1, 4), is_causal=True)
        x = x + self.mix(seen.transpose(1, 2).reshape(rows, places, width))
        return x + self.down(gelu(self.up(self.norms[1](x))))


class Transformer(nn.Module):
    """Predicts the next character at every place of a row."""

    def __init__(self, characters: int, places: int, width: int, layers: int) -> None:
        super().__init__()
        self.character = nn.Embedding(characters, width)
        self.place = nn.Parameter(torch.empty(places, width))
        for table in (self.character.weight, self.place):
            nn.init.normal_(table, std=0.1)
        self.blocks = nn.Sequential(*(Block(width, heads=4) for _ in range(layers)))
        self.out = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, characters))

    def forward(self, x: Tensor) -> Tensor:
        return self.out(self.blocks(self.character(x) + self.place)).flatten(0, 1)


def digits_task() -> Task:
    """Handwritten digits, by a perceptron of 0.7 million parameters."""

    def network() -> nn.Module:
        widths = [64, 768, 768, 10]
        layers = [m for a, b in zip(widths, widths[1:]) for m in (nn.Linear(a, b), nn.ReLU())]
        return nn.Sequential(*layers[:-1])

    x, y = digits()
    return Task(
        network,
        (x[:-HELD_OUT], y[:-HELD_OUT]),
        (x[-HELD_OUT:], y[-HELD_OUT:]),
        batch=100,
        steps=120,
        lr=0.2,
    )


def text_task() -> Task:
    """Characters of Shakespeare's plays, by a transformer of 0.8 million parameters."""
    places = 32
    with gzip.open(ROOT / "examples/data/shakespeare.txt.gz", "rt") as f:
        text = f.read()
    number = {c: i for i, c in enumerate(sorted(set(text)))}
    rows = torch.tensor([number[c] for c in text]).unfold(0, places + 1, 1)
    last = len(rows) * 9 // 10
    held_out = rows[last + places :: 8 * places]
    return Task(
        lambda: Transformer(len(number), places, width=256, layers=1),
        (rows[:last, :-1], rows[:last, 1:]),
        (held_out[:, :-1], held_out[:, 1:]),
        batch=16,
        steps=240,
        lr=0.2,
    )


TASKS = {"digits": digits_task, "text": text_task}


# ---- How the ranks work together


class Way(NamedTuple):
    """Either gradients are averaged in each step, in a wire format or by PowerSGD, or parameters
    are every so many steps.
    """

    wire: str = "off"
    power: int = 0  # rank of PowerSGD's matrices
    every: int = 0  # steps of local SGD
    outer: dict[str, Any] = {}
    lr: float = 1  # times that of the task
    steps: float = 1  # the same


WAYS = {
    "f32": Way(),
    "bf16": Way("bf16"),
    "f16": Way("f16"),
    "fp8": Way("fp8"),
    "int8": Way("int8"),
    "int4": Way("int4"),
    "onebit": Way("onebit"),
    "PowerSGD": Way(power=4),
    "local SGD": Way(every=8, lr=1.5, steps=1.2),
    "local SGD, int8": Way("int8", every=8, lr=1.5, steps=1.2),
    "local SGD, int4": Way("int4", every=8, lr=1.5, steps=1.2),
    "DiLoCo": Way(every=8, outer=DILOCO),
}


def work_together(model: nn.Module, way: Way, groups: dict[str, Any]) -> tuple[nn.Module, Any]:
    """The model to train, and what to call after each step of the optimizer."""
    if way.every:
        group = groups[way.wire]
        outer = hocket.torch.LocalSGD(model.parameters(), way.every, group=group, **way.outer)
        return model, outer.step
    # PowerSGD communicates in callbacks, which needs a single bucket.
    shared = DistributedDataParallel(model, bucket_cap_mb=100 if way.power else 1)
    if way.power:
        state = powerSGD_hook.PowerSGDState(None, way.power, start_powerSGD_iter=10)
        shared.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
    elif way.wire != "off":
        shared.register_comm_hook(hocket.torch.WireState(way.wire), hocket.torch.wire_hook)
    return shared, lambda: None


# ---- Training


def batches(task: Task, steps: int, seed: int) -> Iterator[tuple[Tensor, Tensor]]:
    """This rank's share of each step's batch."""
    rank, ranks = dist.get_rank(), dist.get_world_size()
    x, y = task.samples
    order = torch.Generator().manual_seed(seed)
    for _ in range(steps):
        mine = torch.randint(len(x), (task.batch,), generator=order)[rank::ranks]
        yield x[mine], y[mine].flatten()


def evaluate(model: nn.Module, task: Task) -> list[float]:
    """Loss and accuracy on held-out data. Each rank takes a share of them."""
    rank, ranks = dist.get_rank(), dist.get_world_size()
    x, y = (t[rank::ranks] for t in task.held_out)
    y = y.flatten()
    with torch.no_grad():
        guess = model(x)
        loss = cross_entropy(guess, y, reduction="sum")
        right = (guess.argmax(1) == y).sum()
    found = torch.tensor([loss, right, len(y)], dtype=torch.float64)
    dist.all_reduce(found)
    return (found[:2] / found[2]).tolist()


def sent() -> int:
    """Bytes that this host has sent, as its network interface counts them."""
    return int(SENT.read_text()) if SENT.exists() else 0


def train(task: Task, way: Way, steps: int, groups: dict[str, Any], run: int) -> dict[str, Any]:
    """curve: [step, seconds, loss, accuracy] of each look. sent: bytes of the busiest host."""
    torch.manual_seed(2 * run)
    model = task.network()
    shared, after = work_together(model, way, groups)
    optimizer = torch.optim.SGD(model.parameters(), lr=0, momentum=MOMENTUM)
    look = max(1, task.steps // LOOKS)
    curve, total = [[0, 0.0, *evaluate(model, task)]], torch.zeros(2, dtype=torch.float64)
    begin, before = time.perf_counter(), sent()
    for step, (x, y) in enumerate(batches(task, steps, 2 * run + 1), 1):
        # A short warm-up, then down to zero: so the last losses are no matter of luck.
        for group in optimizer.param_groups:
            group["lr"] = task.lr * way.lr * min(1, step / 20, (steps + 1 - step) / (0.7 * steps))
        optimizer.zero_grad()
        cross_entropy(shared(x), y).backward()
        nn.utils.clip_grad_norm_(model.parameters(), MOST)
        optimizer.step()
        after()
        if step % look == 0 or step == steps:
            spent = torch.tensor([time.perf_counter() - begin, sent() - before]).double()
            dist.all_reduce(spent, dist.ReduceOp.MAX)
            total += spent
            curve.append([step, total[0].item(), *evaluate(model, task)])
            dist.barrier()
            begin, before = time.perf_counter(), sent()
    return {
        "parameters": sum(p.numel() for p in model.parameters()),
        "batch": task.batch,
        "sent": total[1].item(),
        "curve": curve,
    }


def rank_main(a: argparse.Namespace) -> None:
    torch.set_num_threads(1)
    dist.init_process_group("hocket", init_method=f"file://{a.meet}", rank=a.rank, world_size=a.n)
    groups = {"off": None}
    for wire in "int8", "int4":
        groups[wire] = dist.new_group(pg_options=hocket.torch.Options(wire=wire))
    for group in groups.values():
        dist.all_reduce(torch.zeros(1 << 18), group=group)  # connects the ranks
    found: dict[str, Any] = {}
    for name in a.tasks:
        task, found[name] = TASKS[name](), {}
        for way in a.ways:
            steps = a.steps or round(task.steps * WAYS[way].steps)
            runs = [train(task, WAYS[way], steps, groups, run) for run in range(a.seeds)]
            found[name][way] = one = runs[0]
            one["mean"] = torch.tensor([run["curve"][-1][2:] for run in runs]).mean(0).tolist()
            if a.rank == 0:
                Path(a.out).write_text(json.dumps(found))
                (step, seconds, _, _), loss = one["curve"][-1], one["mean"][0]
                print(
                    f"wire: {name}, {way}: {step} steps, {seconds:.1f} s, loss {loss:.4f}",
                    file=sys.stderr,
                    flush=True,
                )
    dist.barrier()
    dist.destroy_process_group()


def main() -> int:
    p = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    p.add_argument("--out", required=True, help="the file for what was measured, in JSON")
    p.add_argument("--via", default="", help="put before each rank's command; {} is its number")
    p.add_argument("-n", type=int, default=4, help="ranks (4)")
    p.add_argument("--tasks", nargs="+", choices=TASKS, default=list(TASKS))
    p.add_argument("--ways", nargs="+", choices=WAYS, default=list(WAYS))
    p.add_argument("--steps", type=int, help="instead of each task's own number")
    p.add_argument("--seeds", type=int, default=1, help="for the mean final loss and accuracy (1)")
    p.add_argument("--rank", type=int, help=argparse.SUPPRESS)
    p.add_argument("--meet", help=argparse.SUPPRESS)
    a = p.parse_args()
    if a.rank is not None:
        rank_main(a)
        return 0
    return 0 if _run_ranks([__file__], a.n, a.via) else 3


if __name__ == "__main__":
    sys.exit(main())
