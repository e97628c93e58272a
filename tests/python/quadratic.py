# SPDX-License-Identifier: Apache-2.0
"""Quadratic losses, another on each rank: where local SGD on them leads has a formula."""

from pathlib import Path

import numpy as np

import hocket

RATE, EVERY, SHAPE = 0.1, 7, (5, 8)
PLACES = np.arange(40.0).reshape(SHAPE)
OUTER = {
    "averages": {},
    "momentum": {"lr": 0.7, "momentum": 0.9},
    "diloco": hocket.DILOCO,
}


def steep(rank):
    """Rank r's loss is steep / 2 * (x - best)^2."""
    return 0.5 + (PLACES * 7 + rank * 3) % 8 / 4


def best(rank):
    return (PLACES * 5 + rank * 11) % 13 - 6


def after(meetings, x, ranks, lr=1.0, momentum=0.0, nesterov=False):
    """H steps leave (1 - RATE * steep)^H of the distance to the best point, so a meeting is a
    matrix: of the distance to the common goal, and the outer optimizer's velocity.
    """
    gone = [1 - (1 - RATE * steep(r)) ** EVERY for r in range(ranks)]
    a = sum(gone) / ranks
    goal = sum(g * best(r) for r, g in enumerate(gone)) / ranks / a
    ahead = lr * momentum if nesterov else 0
    once = np.empty((*SHAPE, 2, 2))
    once[..., 1, 0], once[..., 1, 1] = a, momentum
    direct = lr * a if nesterov else 0
    push = ahead if nesterov else lr
    once[..., 0, 0], once[..., 0, 1] = 1 - direct - push * a, -push * momentum
    return goal + np.linalg.matrix_power(once, meetings)[..., 0, 0] * (x - goal)


def check_vectors(rank, x, create):
    """Checks create([x], **settings) against the vectors of the C test. x holds one f64."""
    vectors = np.loadtxt(Path(__file__).parents[2] / "tests/training/local_sgd_vectors.txt")
    assert len(vectors)
    for every, warmup, lr, momentum, nesterov, *steps, expected in vectors.tolist():
        x[0] = 20
        schedule = {"every": int(every), "warmup": int(warmup)}
        outer = create([x], lr=lr, momentum=momentum, nesterov=bool(nesterov), **schedule)
        for _ in range(int(steps[rank])):
            x -= (rank + 1) / 16 * (x - rank)
            outer.step()
        outer.finish()
        assert abs(x.item() - expected) < 1e-12, (x, expected)
