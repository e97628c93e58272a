# SPDX-License-Identifier: Apache-2.0
"""Data-parallel training in JAX, which checks its losses against those of a single device.

HOCKET_JAX=1 hocket run -n 2 -- python examples/jax_train.py
"""

from __future__ import annotations

import sys
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from jax.sharding import Mesh, NamedSharding, PartitionSpec

import hocket.jax  # only to check that hocket was used

STEPS, LEARNING_RATE = 60, 0.3


def loss_of(weights: list[Any], x: Any, y: Any) -> Any:
    return jnp.mean((jnp.tanh(x @ weights[0]) @ weights[1] - y) ** 2)


def step(weights: list[Any], x: Any, y: Any) -> tuple[list[Any], Any]:
    """XLA adds the all-reduce of the gradients if the batch is sharded."""
    loss, gradients = jax.value_and_grad(loss_of)(weights, x, y)
    return [w - LEARNING_RATE * g for w, g in zip(weights, gradients)], loss


def train(devices: list[Any]) -> list[float]:
    mesh = Mesh(np.array(devices), "batch")
    rng = np.random.default_rng(0)

    def place(data: Any, *axes: str) -> Any:
        sharding = NamedSharding(mesh, PartitionSpec(*axes))
        return jax.make_array_from_callback(data.shape, sharding, data.__getitem__)

    weights = [place(rng.normal(0, 0.1, shape)) for shape in ((32, 64), (64, 8))]
    compiled, losses = jax.jit(step), []
    for _ in range(STEPS):
        x = rng.normal(0, 1, (32 * jax.device_count(), 32))
        weights, loss = compiled(weights, place(x, "batch"), place(np.sin(x[:, :8]), "batch"))
        losses.append(float(loss))
    return losses


def main() -> None:
    jax.distributed.initialize()
    losses, expected = train(jax.devices()), train(jax.local_devices()[:1])
    if not np.allclose(losses, expected, rtol=1e-4):
        sys.exit(f"the last loss is {losses[-1]}, but {expected[-1]} on one device")
    if jax.device_count() > 1 and not hocket.jax.module_counts()["hocket"]:
        sys.exit("no module was compiled for hocket: set HOCKET_JAX=1")
    if jax.process_index() == 0:
        print(f"loss {losses[0]:.3f} -> {losses[-1]:.3f}, which matches one device")


if __name__ == "__main__":
    main()
