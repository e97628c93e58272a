#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Tensor-parallel text generation with a pretrained language model, using DTensor.

    pip install transformers
    torchrun --nproc-per-node 2 examples/torch_llm_generate.py
    torchrun --nproc-per-node 2 examples/torch_llm_generate.py --backend gloo

Each sharded MLP or attention block costs one all_reduce per token. The model must have Llama's
module names. Exits with 1 unless a single process generates the same tokens.
"""

from __future__ import annotations

import argparse
import sys
import time

import torch
import torch.distributed as dist
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.tensor import Replicate
from torch.distributed.tensor.parallel import ColwiseParallel, RowwiseParallel, parallelize_module
from transformers import AutoModelForCausalLM, AutoTokenizer, PreTrainedModel

import hocket.torch  # noqa: F401  registers the backend


def shard(model: PreTrainedModel, ranks: int) -> None:
    """Shards the MLPs, the attention heads and the output layer, each if its size divides."""
    plan = {}
    if model.config.intermediate_size % ranks == 0:
        plan["model.layers.*.mlp.gate_proj"] = ColwiseParallel()
        plan["model.layers.*.mlp.up_proj"] = ColwiseParallel()
        plan["model.layers.*.mlp.down_proj"] = RowwiseParallel()
    if model.config.num_key_value_heads % ranks == 0:  # SmolLM2-135M has 3
        plan["model.layers.*.self_attn.[qkv]_proj"] = ColwiseParallel()
        plan["model.layers.*.self_attn.o_proj"] = RowwiseParallel()
    if model.config.vocab_size % ranks == 0:
        plan["lm_head"] = ColwiseParallel(output_layouts=Replicate())
    parallelize_module(model, init_device_mesh("cpu", (ranks,)), plan)


def generate(model: PreTrainedModel, prompt: torch.Tensor, count: int) -> tuple[list[int], float]:
    """Returns `count` greedily decoded tokens, and the mean ms per token after a warm-up."""
    options = {"attention_mask": torch.ones_like(prompt), "do_sample": False}
    model.generate(prompt, max_new_tokens=2, **options)
    begin = time.perf_counter()
    tokens = model.generate(prompt, min_new_tokens=count, max_new_tokens=count, **options)
    return tokens[0, -count:].tolist(), 1000 * (time.perf_counter() - begin) / count


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--backend", default="hocket")
    parser.add_argument(
        "--model", default="HuggingFaceTB/SmolLM2-135M-Instruct", help="name or folder"
    )
    parser.add_argument("--prompt", default="Explain why the sky is blue.")
    parser.add_argument("--tokens", type=int, default=64, help="tokens to generate")
    args = parser.parse_args()
    if args.tokens < 1:
        parser.error("--tokens must be at least 1")

    tokenizer = AutoTokenizer.from_pretrained(args.model)
    if tokenizer.chat_template:
        chat = [{"role": "user", "content": args.prompt}]
        prompt = tokenizer.apply_chat_template(chat, add_generation_prompt=True)["input_ids"]
    else:
        prompt = tokenizer.encode(args.prompt)
    prompt = torch.tensor([prompt])
    model = AutoModelForCausalLM.from_pretrained(args.model, dtype=torch.float32)

    dist.init_process_group(args.backend)
    rank, ranks = dist.get_rank(), dist.get_world_size()
    shard(model, ranks)
    tokens, mean_ms = generate(model, prompt, args.tokens)
    dist.destroy_process_group()
    if rank != 0:
        return 0
    print(tokenizer.decode(tokens))
    print(f"{args.backend}, {ranks} ranks: {mean_ms:.2f} ms per token")

    model = AutoModelForCausalLM.from_pretrained(args.model, dtype=torch.float32)
    expected, mean_ms = generate(model, prompt, args.tokens)
    print(f"one process: {mean_ms:.2f} ms per token")
    if tokens != expected:
        sys.exit(f"FAILED: one process generates other tokens:\n{tokenizer.decode(expected)}")
    print(f"all {len(tokens)} tokens equal those of one process")
    return 0


if __name__ == "__main__":
    sys.exit(main())
