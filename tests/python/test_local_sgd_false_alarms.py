# SPDX-License-Identifier: Apache-2.0
"""Seeded programs that load no weights. Local SGD must not end any of them."""

from __future__ import annotations

import copy
import functools
import itertools
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from ranks import run

import hocket


def noisy_sgd(seed: int, rank: int, create: Callable[..., Any], steps: int = 24) -> None:
    """Trains a linear model. All ranks draw the same settings, and their own data."""
    shared, own = np.random.default_rng(seed), np.random.default_rng([seed, rank])
    pick = shared.choice
    size, batch, every = pick([1, 20, 300]), pick([1, 8, 64]), int(pick([1, 1, 2, 2, 4, 8]))
    loss, tail = pick(["squared", "logistic", "hinge"]), pick([1, 2, 30])
    goal = shared.normal(size=size) * pick([1, 10, 50]) / size**0.5
    weights = [np.zeros(size), goal.copy(), shared.normal(size=size)][pick(3)]
    rate = pick([1e-2, 1e-4]) * pick([1, 1, 1, 1e-2, 1e-4, 0]) ** rank
    goal = goal * pick([1, 1, -1, 100]) ** rank
    decay, accumulate, warmup = pick([0, 1e-4]), pick([1, 1, 3]), pick([0, 0, 10])
    spike, spike_at = pick([1, 30, 1e3, 1e6]), pick(steps)
    if spike_at == 0:
        spike = min(spike, 30)  # the manual states this limit
    outer, gradient = create(weights, every, pick(4) == 0), np.zeros(size)
    for step in range(steps + rank * pick(3)):
        x = own.normal(size=(batch, size))
        label = np.sign(x @ goal)
        margin = label * (x @ weights)
        if loss == "squared":
            error = x @ (weights - goal) + own.standard_t(tail, batch)
        else:
            error = -label * (margin < 1 if loss == "hinge" else 1 / (1 + np.exp(margin)))
        gradient += (own_gradient := error @ x / batch)
        if (step, rank) == (spike_at, 0):  # one that ruins the weights counts as a load
            harmless = np.maximum(0.03 * abs(weights) / rate, 10 * abs(own_gradient))
            gradient += np.clip((spike - 1) * own_gradient, -harmless, harmless)
        if (step + 1) % accumulate == 0:
            weights -= (
                rate * (min(step / warmup, 1) if warmup else 1) * (gradient + decay * weights)
            )
            gradient[...] = 0
        outer.step()
    weights -= rate * gradient
    outer.finish()


def numpy_programs(rank: int, _ranks: int, _place: str) -> None:
    warnings.simplefilter("ignore")
    with hocket.init() as comm:

        def create(weights: np.ndarray, every: int, diloco: bool) -> hocket.LocalSGD:
            return hocket.LocalSGD(comm, [weights], every, **hocket.DILOCO if diloco else {})

        for seed in (*range(100), 3010, 3644):  # in the last two, a step overshoots zero
            noisy_sgd(seed, rank, create)


def test_numpy(tmp_path: Path) -> None:
    run(2, tmp_path, numpy_programs)


HABITS = "clip", "project", "prune", "ema", "lerp", "sam", "noise", "late", "lookahead", "reinit"


def torch_program(habit: str, seed: int, rank: int, steps: int = 12) -> None:
    """Each habit changes the weights outside of the optimizer. Ranks skip steps, as under AMP."""
    import torch

    from hocket.torch import LocalSGD

    pick, own = np.random.default_rng(seed).choice, np.random.default_rng([seed, rank])
    torch.manual_seed(2 * seed + rank)
    width = int(pick([1, 4, 24]))
    model = torch.nn.Sequential(
        torch.nn.Linear(8, width), torch.nn.Tanh(), torch.nn.Linear(width, 1)
    )
    weights = [p.detach() for p in model.parameters()]
    rate = pick([0.05, 1e-3]) * pick([1, 1, 1e-3, 0]) ** int(rank == pick(2))
    optimizer = [torch.optim.SGD, torch.optim.AdamW][pick(2)](model.parameters(), rate)
    update = optimizer.step
    if habit == "compiled":
        update = torch.compile(update, backend="eager")
    outer = LocalSGD(model.parameters(), int(pick([1, 2, 5])), **[{}, hocket.DILOCO][pick(2)])
    slow, skips = copy.deepcopy(weights), pick([0, 0.3])
    add = functools.partial(torch._foreach_add_, weights)

    def backward() -> None:
        optimizer.zero_grad()
        scale = 1e4 if own.random() < 0.03 else 1
        (scale * (model(torch.randn(2, 8)) - own.standard_t(2)).abs().mean()).backward()

    for step in range(steps + rank * pick(2)):
        if noise := [0.01 * torch.randn_like(w) for w in weights if habit == "noise"]:
            add(noise)
        backward()
        if habit == "sam":
            add(noise := [0.05 * p.grad.sign() for p in model.parameters()])
            backward()
        if noise:
            add(noise, alpha=-1)
        if habit == "late":  # a hand-written update that follows outer.step()
            outer.step()
            add([p.grad for p in model.parameters()], alpha=-rate * (own.random() >= skips))
            continue
        if own.random() >= skips:
            update()
        outer.step()
        for w, average in zip(weights, slow):
            if habit == "clip":
                w.clamp_(-0.1, 0.1)
            elif habit == "project":
                w /= w.norm()
            elif habit == "prune" and step % 4 == 3:
                w *= torch.rand_like(w) > 0.3
            elif habit == "lookahead" and step % 5 == 4:
                w.copy_(average.lerp_(w, 0.5))
            elif habit == "reinit" and w.numel() > 100 and own.random() < 0.2:
                w[own.integers(len(w))].normal_()
            elif habit == "lerp" and rank == 0:  # a schedule-free optimizer's eval() and train()
                w.lerp_(average, 1 - 1 / 0.9).lerp_(average, 1 - 0.9)
        if habit == "ema" and rank == 0:
            trained = copy.deepcopy(weights)
            torch._foreach_lerp_(slow, weights, 0.1)
            torch._foreach_copy_(weights, slow)
            model(torch.ones(8)).sum().backward() if step % 3 else model(torch.ones(8))
            torch._foreach_copy_(weights, trained)
    outer.finish()


def torch_programs(rank: int, ranks: int, place: str) -> None:
    import training_scenario

    warnings.simplefilter("ignore")
    training_scenario.init(rank, ranks, place)
    for habit, seed in itertools.product(HABITS, (0, 1, 55, 58, 69)):
        torch_program(habit, seed, rank)
    training_scenario.finalize()


def test_torch(tmp_path: Path) -> None:
    pytest.importorskip("torch")
    run(2, tmp_path, torch_programs)
