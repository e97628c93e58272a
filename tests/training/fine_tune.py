# SPDX-License-Identifier: Apache-2.0
"""A DDP script without hocket. Fine-tunes a pretrained model, and prints the held-out loss.

Usage: fine_tune.py text|images [AdamW|SGD SEED]. Without a seed it only downloads and evaluates.
"""

from __future__ import annotations

import gzip
import hashlib
import sys
from pathlib import Path
from typing import Any, NamedTuple

import numpy
import torch
import torch.distributed as dist
import transformers
from torch import Tensor, nn

DATA = Path(__file__).resolve().parents[2] / "examples/data"


class Task(NamedTuple):
    model: Any
    inputs: Tensor
    labels: Tensor
    held_out: int  # the first samples
    batch: int  # per rank
    steps: int
    rates: tuple[float, float]  # of AdamW and of SGD


def text() -> Task:
    name = "distilbert/distilgpt2"
    plays = gzip.decompress((DATA / "shakespeare.txt.gz").read_bytes()).decode()[:200_000]
    tokens = transformers.AutoTokenizer.from_pretrained(name)(plays, verbose=False).input_ids
    rows = torch.tensor(tokens[: 512 * 64]).view(-1, 64)
    model = transformers.AutoModelForCausalLM.from_pretrained(name)
    return Task(model, rows, rows, held_out=32, batch=2, steps=24, rates=(1e-4, 1e-3))


def images() -> Task:
    model = transformers.AutoModelForImageClassification.from_pretrained(
        "facebook/dinov2-small", num_labels=10
    )
    model.dinov2.embeddings.mask_token.requires_grad_(False)  # unused
    digits = torch.tensor(numpy.loadtxt(DATA / "digits.csv.gz", delimiter=",")).float()
    x = nn.functional.interpolate(digits[:, :64].view(-1, 1, 8, 8) / 8 - 1, 42, mode="bilinear")
    x, labels = x.expand(-1, 3, -1, -1), digits[:, 64].long()
    return Task(model, x, labels, held_out=320, batch=8, steps=30, rates=(2e-5, 5e-5))


def train(task: Task, optimizer_name: str, seed: int) -> None:
    torch.manual_seed(100 * seed + dist.get_rank())
    model = nn.parallel.DistributedDataParallel(task.model.train(), gradient_as_bucket_view=True)
    optimizer = {
        "AdamW": torch.optim.AdamW(model.parameters(), task.rates[0], fused=True),
        "SGD": torch.optim.SGD(model.parameters(), task.rates[1], momentum=0.9),
    }[optimizer_name]
    schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, task.steps)
    for rows in torch.randint(task.held_out, len(task.inputs), (task.steps, task.batch)):
        optimizer.zero_grad()
        model(task.inputs[rows], labels=task.labels[rows]).loss.backward()
        optimizer.step()
        schedule.step()
    digest = hashlib.sha256()
    for parameter in model.parameters():
        digest.update(parameter.detach().numpy().tobytes())
    print("weights", digest.hexdigest())


def main(name: str, optimizer: str = "", seed: str = "") -> None:
    torch.manual_seed(0)
    task, rank = {"text": text, "images": images}[name](), 0
    if seed:
        dist.init_process_group("gloo")
        rank = dist.get_rank()
        train(task, optimizer, int(seed))
        dist.destroy_process_group()
    if rank == 0:
        with torch.no_grad():
            rows = slice(task.held_out)
            loss = task.model.eval()(task.inputs[rows], labels=task.labels[rows]).loss
        print("held-out", float(loss))


if __name__ == "__main__":
    main(*sys.argv[1:])
