# SPDX-License-Identifier: Apache-2.0
"""What the clients here that train have in common: digits, a network, the losses of one process."""

from __future__ import annotations

import os

import torch
from torch import nn
from torch.utils.data import TensorDataset
from torch_digits import digits

RANKS = 2
BATCH = 50  # digits of a step and rank
STEPS = 17
LOSSY = {"int8": 1e-2, "fp8": 1e-2, "lowrank:8": 5e-2}
NEAR = LOSSY.get(os.environ.get("HOCKET_GRADIENT_WIRE", ""), 1e-4)


def dataset() -> TensorDataset:
    """Pixels (64) and label of each digit, in the order in which the ranks together take them."""
    pixels, labels = digits()
    return TensorDataset(pixels[: RANKS * BATCH * STEPS], labels[: RANKS * BATCH * STEPS])


def network() -> nn.Module:
    """The same on every rank."""
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(64, 256), nn.ReLU(), nn.Linear(256, 10))


def optimizer(model: nn.Module) -> torch.optim.Optimizer:
    return torch.optim.Adam(model.parameters(), 0.003)


def check(losses: list[float], model: nn.Module) -> None:
    """Fails unless one process that trains ``model`` has the same losses, each of a whole step."""
    alone, adam = [], optimizer(model)
    for pixels, labels in zip(*(t.split(RANKS * BATCH) for t in dataset().tensors)):
        loss = nn.functional.cross_entropy(model(pixels), labels)
        adam.zero_grad()
        loss.backward()
        adam.step()
        alone.append(loss.item())
    torch.testing.assert_close(losses, alone, rtol=0, atol=NEAR)
    print(f"loss {losses[0]:.4f} to {losses[-1]:.4f}, as one process has it")
