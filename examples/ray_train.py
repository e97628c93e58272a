#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Fits a linear model with Ray Train on two workers. Run it on a node of a running Ray cluster."""

from __future__ import annotations

import ray
import torch
import torch.distributed as dist
from ray.train import ScalingConfig
from ray.train.torch import TorchTrainer, prepare_model

import hocket.ray


def train() -> None:
    model = prepare_model(torch.nn.Linear(8, 1))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for _ in range(100):
        inputs = torch.randn(32, 8)
        loss = (model(inputs) - inputs.sum(1, keepdim=True)).square().mean()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    print(f"rank {dist.get_rank()} on {dist.get_backend()}: loss {loss.item():.1e}")
    assert loss.item() < 1e-3


if __name__ == "__main__":
    ray.init(address="auto")
    TorchTrainer(
        train,
        torch_config=hocket.ray.TorchConfig(),
        scaling_config=ScalingConfig(num_workers=2, placement_strategy="SPREAD"),
    ).fit()
