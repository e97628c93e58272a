# SPDX-License-Identifier: Apache-2.0
"""random_programs.py FIRST_SEED COUNT FOLDER: runs seeded programs, and saves the local shards.

Each program transforms floats, which stay bounded, and small integers, which are exact in any type.
Executions on hocket overlap with each other, and in the second half of the seeds come from two
threads. On Gloo, the oracle, they run one by one.
"""

import json
import os
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax
from jax.sharding import Mesh, NamedSharding
from jax.sharding import PartitionSpec as P

import hocket.jax

TYPES = """int8 uint8 int16 uint16 int32 uint32 int64 uint64 float16 bfloat16 float32 float64
    complex64 complex128 float8_e4m3fn uint4""".split()


def random_meshes(rng):
    """Returns one mesh, or two that differ only in their devices, and so in no cache key of JAX."""
    devices, shape = list(jax.devices()), [1] * rng.randint(1, 3)
    kind = rng.choice(["all", "all", "some", "some", "local"])
    if kind == "local" and jax.local_device_count() > 1:
        devices = list(jax.local_devices())
    sizes = [size for size in (2, 3, 4, 6, 8) if size <= len(devices)]
    size = rest = rng.choice(sizes) if kind == "some" else len(devices)
    for factor in 2, 2, 2, 3:
        if rest % factor == 0:
            rest //= factor
            shape[rng.randrange(len(shape))] *= factor
    lists = [rng.sample(devices, size) for _ in range(1 + (rng.random() < 0.3))]
    if rng.random() < 0.5:
        lists[0].sort(key=devices.index)
    return [Mesh(np.array(some).reshape(shape), tuple("xyz"[: len(shape)])) for some in lists]


def manual_step(rng, mesh):
    """Returns a collective for shard_map that keeps the shapes."""
    axes = tuple(rng.sample(mesh.axis_names, rng.randint(1, len(mesh.axis_names))))
    n, dim = int(np.prod([mesh.shape[axis] for axis in axes])), rng.randrange(2)
    pairs = list(zip(rng.sample(range(n), n), rng.sample(range(n), n)))[: rng.randint(1, 2 * n)]
    name, move = rng.choice(
        [
            ("sum", lambda v: lax.psum(v, axes)),
            ("order", lambda v: lax.pmax(lax.stop_gradient(v), axes)),
            ("order", lambda v: lax.pmin(lax.stop_gradient(v), axes)),
            ("move", lambda v: lax.ppermute(v, tuple(sorted(axes)), pairs)),
            ("move", lambda v: lax.all_gather(v, axes, axis=dim).reshape(*v.shape, n)[..., -1]),
            ("move", lambda v: lax.all_to_all(v, axes, dim, 1 - dim, tiled=True).reshape(v.shape)),
            (
                "sum",
                lambda v: lax.concatenate(
                    [lax.psum_scatter(v, axes, scatter_dimension=dim, tiled=True)] * n, dim
                ),
            ),
        ]
    )
    types = [t for t in TYPES if name != "order" or "complex" not in t]
    dtype = rng.choice(types + ["bool"] * (name != "sum"))

    def step(x, k):
        moved = jnp.real(move((k % 2).astype(dtype))).astype(k.dtype)
        return jnp.sin(x + move(x) / n), (3 * k + moved) % 101

    return step


def random_sharding(rng, mesh):
    dims = [[], [], []]
    for axis in rng.sample(mesh.axis_names, len(mesh.axis_names)):
        rng.choice(dims + dims[:2]).append(axis)
    return NamedSharding(mesh, P(*(tuple(axes) or None for axes in dims[:2])))


def automatic_step(rng, mesh):
    """Returns an operation on whole arrays, for which the partitioner chooses the collectives."""
    sharding, dim, shift = random_sharding(rng, mesh), rng.randrange(2), rng.randint(-9, 9)
    operation = rng.choice(
        [
            lambda v: v,
            lambda v: v @ v.T @ v,
            lambda v: v.sum(dim, keepdims=True),
            lambda v: lax.stop_gradient(v).max(dim, keepdims=True),
            lambda v: (v > 95).any(dim, keepdims=True),
            lambda v: (v < 95).all(dim, keepdims=True),
            lambda v: jnp.roll(v, shift, dim),
            lambda v: jnp.flip(v, dim),
            lambda v: v.T.reshape(v.shape),
            lambda v: jnp.cumsum(v, dim),
        ]
    )

    def step(x, k):
        result = jnp.sin(x + operation(x / 8)), ((3 * k + operation(k)) % 101).astype(k.dtype)
        return lax.with_sharding_constraint(result, sharding)

    return step


def random_block(rng, mesh, manual, depth):
    kind = rng.choice(["sequence", "parallel", "parallel", "loop", "branch", "remat"])
    if depth == 0 or (depth < 2 and rng.random() < 0.4):
        return (manual_step if manual else automatic_step)(rng, mesh)
    f, g = (random_block(rng, mesh, manual, depth - 1) for _ in range(2))
    trips = rng.randint(2, 3)

    def branch(x, k):
        total = lax.psum(k[0, 0], mesh.axis_names) if manual else k.sum()
        return lax.cond(total % 2 == 0, f, g, x, k)

    return {
        "sequence": lambda x, k: g(*f(x, k)),
        "parallel": lambda x, k: jax.tree.map(jnp.add, f(x, k), g(-x, k + 1)),
        "loop": lambda x, k: lax.fori_loop(0, trips, lambda _, state: f(*state), (x, k)),
        "branch": branch,
        "remat": jax.checkpoint(f),
    }[kind]


def prepare(seed, mesh):
    """Returns two calls of one program, with different inputs."""
    if not mesh.local_devices:
        return [tuple, tuple]
    rng = random.Random(f"program {seed}")
    manual = rng.random() < 0.6
    manual |= {2, 3} <= set(mesh.axis_sizes)  # on such meshes, XLA's partitioner can abort
    block = random_block(rng, mesh, manual, rng.choice([1, 2, 2, 2]))
    shape, sharding = (24, rng.choice([24, 48, 960 if manual else 72])), random_sharding(rng, mesh)
    if manual:
        spec = P(mesh.axis_names)
        shape, sharding = (shape[0] * mesh.size, shape[1]), NamedSharding(mesh, spec)
        block = jax.shard_map(block, mesh=mesh, in_specs=spec, out_specs=spec, check_vma=False)

    def gradient(x, k):
        y, pull_back, k = jax.vjp(lambda x: block(x, k), x, has_aux=True)
        return pull_back(y)[0], k

    data = np.random.default_rng(seed)
    inputs = [
        jax.make_array_from_callback(shape, sharding, values.__getitem__)
        for _ in range(2)
        for values in (data.uniform(-1, 1, shape), data.integers(0, 101, shape, np.int32))
    ]
    program = jax.jit(gradient if rng.random() < 0.3 else block)
    return [partial(program, *inputs[:2]), partial(program, *inputs[2:])]


def run(calls, rng, thread):
    """Makes each call three times, in the same order in all processes."""
    results = []
    # While it connects a group, the Gloo of JAX 0.10.2 can swap independent collectives.
    for call in calls * (os.environ["HOCKET_JAX"] == "off"):
        jax.block_until_ready(call())
    for call in rng.sample(3 * calls, 3 * len(calls)):
        if os.environ["HOCKET_JAX"] == "off":
            results += jax.block_until_ready(call())
        else:
            results += thread.submit(call).result() if thread and rng.random() < 0.5 else call()
    shards = [np.asarray(shard.data) for array in results for shard in array.addressable_shards]
    # Weighted sums of rows keep the files small, and still change if values move.
    return np.concatenate([[], *(s @ np.linspace(1, 2, s.shape[1]) for s in shards)])


def main():
    jax.config.update("jax_enable_x64", True)
    jax.distributed.initialize()
    first, count = map(int, sys.argv[1:3])
    shards, earlier = {}, []
    with ThreadPoolExecutor(1) as thread:
        for seed in range(first, first + count):
            rng, has_threads = random.Random(seed), seed >= first + count // 2
            calls = [call for mesh in random_meshes(rng) for call in prepare(seed, mesh)]
            shards[str(seed)] = run(calls + earlier, rng, has_threads and thread)
            earlier = calls[:1]
    np.savez(f"{sys.argv[3]}/{jax.process_index()}", **shards)
    if jax.process_index() == 0:
        print(json.dumps(hocket.jax.module_counts()))


main()
