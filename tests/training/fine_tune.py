# SPDX-License-Identifier: Apache-2.0
"""A DDP script without hocket. Trains a model, and prints its held-out loss.

Without an optimizer it only downloads and evaluates.
"""

from __future__ import annotations

import argparse
import gzip
import hashlib
from pathlib import Path
from typing import Any, NamedTuple

import numpy
import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.algorithms.ddp_comm_hooks import debugging_hooks, powerSGD_hook

DATA = Path(__file__).resolve().parents[2] / "examples/data"


class Task(NamedTuple):
    model: Any
    inputs: Tensor
    labels: Tensor
    held_out: int  # the first samples
    batch: int  # per rank
    steps: int
    rates: tuple[float, float]  # of AdamW and of SGD


def plays() -> bytes:
    return gzip.decompress((DATA / "shakespeare.txt.gz").read_bytes())


def language_model(name: str, samples: int) -> tuple[Any, Tensor]:
    from transformers import AutoModelForCausalLM, AutoTokenizer

    tokens = AutoTokenizer.from_pretrained(name)(plays().decode(), verbose=False).input_ids
    model = AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32)
    return model, torch.tensor(tokens[: samples * 64]).view(-1, 64)


def text() -> Task:
    """Its input and output embeddings are tied."""
    model, rows = language_model("distilbert/distilgpt2", 512)
    return Task(model, rows, rows, held_out=32, batch=2, steps=24, rates=(1e-4, 1e-3))


def pythia() -> Task:
    """Its embeddings are not tied, and are 92 % of it."""
    model, rows = language_model("EleutherAI/pythia-14m", 4096)
    return Task(model, rows, rows, held_out=64, batch=2, steps=300, rates=(1e-4, 1e-4))


def images() -> Task:
    from transformers import AutoModelForImageClassification

    model = AutoModelForImageClassification.from_pretrained("facebook/dinov2-small", num_labels=10)
    model.dinov2.embeddings.mask_token.requires_grad_(False)  # unused
    digits = torch.tensor(numpy.loadtxt(DATA / "digits.csv.gz", delimiter=",")).float()
    x = nn.functional.interpolate(digits[:, :64].view(-1, 1, 8, 8) / 8 - 1, 42, mode="bilinear")
    x, labels = x.expand(-1, 3, -1, -1), digits[:, 64].long()
    return Task(model, x, labels, held_out=320, batch=8, steps=30, rates=(2e-5, 5e-5))


class Transformer(nn.Module):
    """Predicts bytes, with 6.5 million parameters."""

    def __init__(self) -> None:
        super().__init__()
        self.tokens, self.places = nn.Embedding(128, 512), nn.Parameter(torch.randn(32, 512))
        self.layers = nn.ModuleList(
            nn.TransformerEncoderLayer(512, 8, 2048, 0.0, batch_first=True, norm_first=True)
            for _ in range(2)
        )
        self.head = nn.Sequential(nn.LayerNorm(512), nn.Linear(512, 128))

    def forward(self, inputs: Tensor, labels: Tensor) -> dict[str, Tensor]:
        x = self.tokens(inputs) + self.places
        for layer in self.layers:
            x = layer(x, nn.Transformer.generate_square_subsequent_mask(32), is_causal=True)
        return {"loss": nn.functional.cross_entropy(self.head(x).mT, labels)}


def scratch() -> Task:
    rows = torch.tensor(list(plays())).unfold(0, 33, 32)
    inputs, labels = rows[:, :-1], rows[:, 1:]
    return Task(Transformer(), inputs, labels, held_out=512, batch=8, steps=300, rates=(1e-3, 0.1))


TASKS = {task.__name__: task for task in (text, pythia, images, scratch)}


def wrap(module: Any, hook: str, **options: Any) -> Any:
    """``hook`` is "", "none" for no communication, or a rank for PyTorch's PowerSGD."""
    if hook.isdigit():  # the callbacks of several buckets would issue collectives in any order
        options["bucket_cap_mb"] = 1000
    model = nn.parallel.DistributedDataParallel(module, **options)
    if hook == "none":
        model.register_comm_hook(None, debugging_hooks.noop_hook)
    elif hook:
        state = powerSGD_hook.PowerSGDState(
            None, int(hook), start_powerSGD_iter=2, orthogonalization_epsilon=1e-8
        )
        model.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
    return model


def train(task: Task, args: argparse.Namespace) -> None:
    torch.manual_seed(100 * args.seed + dist.get_rank())
    model, steps = task.model.train(), args.steps or task.steps
    optimizer = {
        "AdamW": torch.optim.AdamW(model.parameters(), task.rates[0], fused=True),
        "SGD": torch.optim.SGD(model.parameters(), task.rates[1], momentum=0.9),
    }[args.optimizer]
    schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, steps)
    batches = torch.randint(task.held_out, len(task.inputs), (steps, task.batch))
    for step, rows in enumerate(batches):
        if step % args.resume_every == 0:  # a new reducer, as after a checkpoint
            del model
            model = wrap(task.model, args.hook, gradient_as_bucket_view=True)
        optimizer.zero_grad()
        model(task.inputs[rows], labels=task.labels[rows])["loss"].backward()
        optimizer.step()
        schedule.step()
    digest = hashlib.sha256()
    for parameter in model.parameters():
        digest.update(parameter.detach().numpy().tobytes())
    print("weights", digest.hexdigest())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("task", choices=TASKS)
    parser.add_argument("optimizer", nargs="?", choices=["AdamW", "SGD"])
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--steps", type=int)
    parser.add_argument("--hook", default="")
    parser.add_argument("--resume-every", type=int, default=1 << 30, metavar="STEPS")
    args = parser.parse_args()
    torch.manual_seed(0)
    task, rank = TASKS[args.task](), 0
    if args.optimizer:
        dist.init_process_group("gloo")
        rank = dist.get_rank()
        train(task, args)
        dist.destroy_process_group()
    if rank == 0:
        with torch.no_grad():
            rows = slice(task.held_out)
            loss = task.model.eval()(task.inputs[rows], labels=task.labels[rows])["loss"]
        print("held-out", float(loss))


if __name__ == "__main__":
    main()
