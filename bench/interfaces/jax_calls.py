# SPDX-License-Identifier: Apache-2.0
"""Workloads of JAX."""

from __future__ import annotations

from typing import Any

import jax
import numpy as np
from rank_loop import DTYPES, Work, array

rank, ranks = jax.process_index(), jax.process_count()


def sharded(operation: str, kind: str, leaves: int, size: int) -> Work:
    """One compiled call on `leaves` arrays, of which each rank holds `size` bytes."""
    lax, dtype = jax.lax, jax.numpy.dtype(DTYPES[kind])
    columns = max(size // dtype.itemsize // ranks**2, 1) * ranks
    blocks = [array(r, 8 * ranks * columns).reshape(ranks, columns) for r in range(ranks)]
    shift = [(r, (r + 1) % ranks) for r in range(ranks)]
    function, expected = {
        "psum": (lambda x: lax.psum(x, "x"), sum(blocks)),
        "pmax": (lambda x: lax.pmax(x, "x"), np.max(blocks, 0)),
        "all_gather": (lambda x: lax.all_gather(x, "x", axis=1, tiled=True), np.hstack(blocks)),
        "psum_scatter": (
            lambda x: lax.psum_scatter(x, "x", scatter_dimension=1, tiled=True),
            np.hsplit(sum(blocks), ranks)[rank],
        ),
        "all_to_all": (
            lambda x: lax.all_to_all(x, "x", 0, 0, tiled=True),
            np.stack([block[rank] for block in blocks]),
        ),
        "ppermute": (lambda x: lax.ppermute(x, "x", shift), blocks[rank - 1]),
    }[operation.removeprefix("compile_")]
    mesh, spec = jax.sharding.Mesh(np.array(jax.devices()), "x"), jax.sharding.PartitionSpec("x")
    sharding, own = jax.sharding.NamedSharding(mesh, spec), blocks[rank].astype(dtype)
    xs = [jax.make_array_from_process_local_data(sharding, own) for _ in range(leaves)]
    run = jax.jit(
        jax.shard_map(function, mesh=mesh, in_specs=spec, out_specs=spec, check_vma=False)
    )

    def call() -> Any:
        if operation.startswith("compile_"):
            jax.clear_caches()
        return jax.block_until_ready(run(xs if leaves > 1 else xs[0]))

    def check(result: Any) -> bool:
        outs = (out.addressable_data(0) for out in jax.tree.leaves(result))
        return all(np.array_equal(np.asarray(out, float), expected) for out in outs)

    return Work(call, check)
