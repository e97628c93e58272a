#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Fine-tunes a pretrained language model on Shakespeare, using FSDP2.

    pip install transformers
    torchrun --nproc-per-node 2 examples/torch_llm_finetune.py
    torchrun --nproc-per-node 2 examples/torch_llm_finetune.py --backend gloo

Each rank holds a shard of the parameters, gradients and AdamW state. The model must have Llama's
module names. Exits with 1 unless every loss is within 1e-4 of a single process's.
"""

from __future__ import annotations

import argparse
import gzip
import statistics
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from transformers import AutoModelForCausalLM, AutoTokenizer, PreTrainedModel

import hocket.torch  # noqa: F401  registers the backend

TEXT = Path(__file__).parent / "data" / "shakespeare.txt.gz"
TOLERANCE = 1e-4


def train(model: PreTrainedModel, batches: torch.Tensor) -> tuple[torch.Tensor, float]:
    """Returns the loss of each step, and the mean ms per step without the first."""
    model.train()
    optimizer = torch.optim.AdamW(model.parameters(), lr=5e-5)
    losses, seconds = [], []
    for batch in batches:
        begin = time.perf_counter()
        loss = model(batch, labels=batch, use_cache=False).loss
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()
        seconds.append(time.perf_counter() - begin)
        losses.append(loss.item())
    return torch.tensor(losses), 1000 * statistics.mean(seconds[1:])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--backend", default="hocket")
    parser.add_argument(
        "--model", default="HuggingFaceTB/SmolLM2-135M-Instruct", help="name or folder"
    )
    parser.add_argument("--steps", type=int, default=6)
    parser.add_argument("--batch", type=int, default=1, help="sequences per rank and step")
    parser.add_argument("--length", type=int, default=128, help="tokens per sequence")
    args = parser.parse_args()
    if args.steps < 2 or args.length < 2 or args.batch < 1:
        parser.error("--steps and --length must be at least 2, and --batch at least 1")

    text = gzip.decompress(TEXT.read_bytes()).decode()
    tokens = torch.tensor(AutoTokenizer.from_pretrained(args.model).encode(text, verbose=False))
    sequences = tokens.unfold(0, args.length, args.length)
    model = AutoModelForCausalLM.from_pretrained(args.model, dtype=torch.float32)

    dist.init_process_group(args.backend)
    rank, ranks = dist.get_rank(), dist.get_world_size()
    torch.manual_seed(0)  # all ranks draw the same batches, and each takes its share
    batches = sequences[torch.randint(len(sequences), (args.steps, ranks * args.batch))]
    mesh = init_device_mesh("cpu", (ranks,))
    for layer in model.model.layers:
        fully_shard(layer, mesh=mesh)
    fully_shard(model, mesh=mesh)
    losses, mean_ms = train(model, batches[:, rank::ranks])
    dist.all_reduce(losses)
    losses /= ranks
    dist.barrier()  # a backend thread that still holds a tensor at exit would abort the process
    dist.destroy_process_group()
    if rank != 0:
        return 0
    print("losses:", *(f"{loss:.4f}" for loss in losses.tolist()))
    print(f"{args.backend}, {ranks} ranks: {mean_ms:.0f} ms per step")

    model = AutoModelForCausalLM.from_pretrained(args.model, dtype=torch.float32)
    expected, mean_ms = train(model, batches)
    print(f"one process: {mean_ms:.0f} ms per step")
    if not torch.allclose(losses, expected, rtol=0, atol=TOLERANCE):
        sys.exit(f"FAILED: one process has other losses: {expected.tolist()}")
    print(f"the losses are within {(losses - expected).abs().max():.1e} of those of one process")
    return 0


if __name__ == "__main__":
    sys.exit(main())
