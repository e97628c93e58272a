#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Tensor-parallel text generation with a pretrained language model.

    pip install transformers
    torchrun --nproc-per-node 2 examples/torch_llm_generate.py
    torchrun --nproc-per-node 2 examples/torch_llm_generate.py --backend gloo

Each MLP and attention block costs one all_reduce per token. The weights are split directly: for a
model this small, DTensor's dispatch would take longer than the split saves. The model must have
Llama's module names. Exits with 1 unless a single process generates the same tokens.
"""

from __future__ import annotations

import argparse
import sys
import time

import torch
import torch.distributed as dist
from torch import nn
from transformers import AutoModelForCausalLM, AutoTokenizer, PreTrainedModel

import hocket.torch  # noqa: F401  registers the backend


def split(linear: nn.Linear, dim: int, blocks: int) -> None:
    """Keeps this rank's share of `blocks` equal blocks of the outputs (dim 0) or inputs (dim 1)."""
    rank, ranks = dist.get_rank(), dist.get_world_size()
    size = linear.weight.size(dim) // blocks
    own = slice(blocks * rank // ranks * size, blocks * (rank + 1) // ranks * size)
    linear.weight = nn.Parameter((linear.weight[:, own] if dim else linear.weight[own]).clone())
    if linear.bias is not None:  # a sum over ranks must count it once
        linear.bias = nn.Parameter(linear.bias / ranks if dim else linear.bias[own].clone())


def all_reduce(_module: nn.Module, _inputs: object, partial: torch.Tensor) -> None:
    dist.all_reduce(partial)


def all_gather(_module: nn.Module, _inputs: object, logits: torch.Tensor) -> torch.Tensor:
    parts = [torch.empty_like(logits) for _ in range(dist.get_world_size())]
    dist.all_gather(parts, logits)
    return torch.cat(parts, dim=-1)


def shard(model: PreTrainedModel, ranks: int) -> None:
    """Splits the MLPs and the attention heads as in Megatron-LM, and the output layer."""
    config = model.config
    for layer in model.model.layers:
        mlp, attention = layer.mlp, layer.self_attn
        blocks = [([mlp.gate_proj, mlp.up_proj], mlp.down_proj, config.intermediate_size)]
        if config.num_key_value_heads >= ranks:
            first = [attention.q_proj, attention.k_proj, attention.v_proj]
            blocks.append((first, attention.o_proj, config.num_key_value_heads))
        for first, last, count in blocks:
            for linear in first:
                split(linear, 0, count)
            split(last, 1, count)
            last.register_forward_hook(all_reduce)
    if config.vocab_size % ranks == 0:
        split(model.lm_head, 0, ranks)
        model.lm_head.register_forward_hook(all_gather)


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
