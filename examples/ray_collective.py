#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Sums an array over two Ray actors. Run it on a node of a running Ray cluster."""

from __future__ import annotations

import numpy
import ray
from ray.util import collective

import hocket.ray

RANKS = 2


class Worker:
    def __init__(self, rank: int) -> None:
        self.rank = rank

    def run(self) -> list[float]:
        # Naming hocket.ray here makes the actor import it, which registers the backend.
        collective.init_collective_group(RANKS, self.rank, hocket.ray.BACKEND)
        array = numpy.full(4, self.rank + 1.0)
        collective.allreduce(array)
        collective.destroy_collective_group()
        return [float(value) for value in array]


if __name__ == "__main__":
    ray.init(address="auto")
    actor = ray.remote(Worker).options(num_cpus=1, scheduling_strategy="SPREAD")
    workers = [actor.remote(rank) for rank in range(RANKS)]
    sums = ray.get([worker.run.remote() for worker in workers])
    print(f"sums: {sums}")
    assert sums == [[3.0] * 4] * RANKS
