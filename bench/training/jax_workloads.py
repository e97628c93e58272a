# SPDX-License-Identifier: Apache-2.0
"""One process of jax_steps. Process 0 prints each workload's mean time in us, and a checksum."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax
from jax.sharding import Mesh, NamedSharding
from jax.sharding import PartitionSpec as P

# A compiled function, its arguments, and how many operations or iterations a call has.
Workload = tuple[Callable[..., Any], list[Any], int]
CALLS = 10

jax.distributed.initialize()
mesh, n = Mesh(np.array(jax.devices()), "x"), jax.device_count()
rng = np.random.default_rng(0)


def place(shape: tuple[int, ...], spec: Any, scale: float = 1) -> Any:
    data = rng.normal(0, scale, shape).astype(np.float32)
    return jax.make_array_from_callback(shape, NamedSharding(mesh, spec), data.__getitem__)


def collective(call: Callable[[Any], Any], size: int) -> Workload:
    trips = 50 if size <= 65536 else 5

    def loop(x: Any) -> Any:
        return lax.fori_loop(0, trips, lambda _, v: call(v) / 2, x)

    run = jax.shard_map(loop, mesh=mesh, in_specs=P("x"), out_specs=P("x"), check_vma=False)
    return jax.jit(run), [place((n * size // 4,), P("x"))], trips


def training(layer: Callable[[Any, Any], Any], weights: list[Any], batch: Any) -> Workload:
    def loss(weights: list[Any], x: Any) -> Any:
        h = x
        for w in weights:
            h = lax.with_sharding_constraint(layer(w, h), batch.sharding)
        return jnp.mean((h - x) ** 2)

    def step(weights: list[Any], x: Any) -> Any:
        return jax.tree.map(lambda w, g: w - 0.01 * g, weights, jax.grad(loss)(weights, x))

    shardings = jax.tree.map(lambda w: w.sharding, weights)
    return jax.jit(step, out_shardings=shardings), [weights, batch], 1


def mlp(spec: Any) -> Workload:
    weights = [place((512, 512), spec, 0.04) for _ in range(4)]
    return training(lambda w, h: jnp.tanh(h @ w), weights, place((128, 512), P("x")))


def transformer() -> Workload:
    def layer(w: list[Any], h: Any) -> Any:
        q, k, v = jnp.moveaxis((h @ w[0]).reshape(*h.shape[:2], 3, 4, 64), 2, 0)
        h += jax.nn.dot_product_attention(q, k, v, is_causal=True).reshape(h.shape) @ w[1]
        return h + jax.nn.gelu(h @ w[2]) @ w[3]

    shapes = (256, 768), (256, 256), (256, 1024), (1024, 256)
    weights = [[place(shape, P(), 0.03) for shape in shapes] for _ in range(2)]
    return training(layer, weights, place((8, 128, 256), P("x")))


def decoding() -> Workload:
    def blocks(weights: list[Any], h: Any) -> Any:
        for up, down in weights:
            h += jax.nn.gelu(h @ up) @ down
        return h

    layout = ((512, 2048), P(None, "x")), ((2048, 512), P("x"))
    weights = [[place(shape, spec, 0.02) for shape, spec in layout] for _ in range(12)]
    token = place((1, 512), P())
    return jax.jit(blocks, out_shardings=token.sharding), [weights, token], 1


def conjugate_gradients(side: int) -> Workload:
    def laplace(u: Any) -> Any:
        return 4.01 * u - sum(jnp.roll(u, shift, axis) for shift in (1, -1) for axis in (0, 1))

    def solve(b: Any) -> Any:
        return jax.scipy.sparse.linalg.cg(laplace, b, tol=0.0, maxiter=30)[0]

    grid = place((side, side), P("x"))
    return jax.jit(solve, out_shardings=grid.sharding), [grid], 30


def main() -> None:
    ring, mib = [(i, (i + 1) % n) for i in range(n)], 1 << 20
    workloads = {
        "psum, 8 B": collective(lambda x: lax.psum(x, "x"), 8),
        "psum, 64 KiB": collective(lambda x: lax.psum(x, "x"), 1 << 16),
        "psum, 16 MiB": collective(lambda x: lax.psum(x, "x"), 16 * mib),
        "all_gather, 1 MiB": collective(lambda x: lax.all_gather(x, "x")[-1], mib),
        "psum_scatter, 1 MiB": collective(
            lambda x: jnp.tile(lax.psum_scatter(x, "x", tiled=True), n), mib
        ),
        "all_to_all, 1 MiB": collective(lambda x: lax.all_to_all(x, "x", 0, 0, tiled=True), mib),
        "ppermute, 4 KiB": collective(lambda x: lax.ppermute(x, "x", ring), 4096),
        "MLP step, data parallel": mlp(P()),
        "MLP step, sharded weights": mlp(P("x")),
        "Transformer step": transformer(),
        "Decoding, tensor parallel": decoding(),
        "CG iteration, 256 x 256": conjugate_gradients(256),
        "CG iteration, 1024 x 1024": conjugate_gradients(1024),
    }
    results = {}
    for name, (run, arguments, per_call) in workloads.items():
        for calls in 2, CALLS:  # the first batch compiles and warms up
            begin = time.perf_counter()
            for _ in range(calls):
                result = jax.tree.leaves(jax.block_until_ready(run(*arguments)))[0]
        mean_us = 1e6 * (time.perf_counter() - begin) / CALLS / per_call
        results[name] = mean_us, float(np.abs(np.asarray(result.addressable_data(0))).sum())
    if jax.process_index() == 0:
        print(json.dumps(results))


main()
