# SPDX-License-Identifier: Apache-2.0
"""The self-test's program: checks on four local devices what the plugin assumes about JAX."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import jax
import numpy as np
from jax import lax
from jax.sharding import Mesh, NamedSharding, PartitionSpec

from .._library import library
from . import _calls, _plugin

_ROWS = np.arange(16, dtype=np.float32).reshape(4, 4) ** 2
_RING = [(i, (i + 1) % 4) for i in range(4)]
_AXES = ("x", "y")
# What each device does with its row, and the result.
_CASES: dict[str, tuple[Callable[[Any], Any], Any]] = {
    "psum": (lambda v: lax.psum(v, "x"), _ROWS + _ROWS[[2, 3, 0, 1]]),
    "pmax": (lambda v: lax.pmax(v, "y"), _ROWS[[1, 1, 3, 3]]),
    "all_gather": (lambda v: lax.all_gather(v, _AXES), [_ROWS] * 4),
    "psum_scatter": (lambda v: lax.psum_scatter(v, _AXES, tiled=True), _ROWS.sum(0)),
    "all_to_all": (lambda v: lax.all_to_all(v, _AXES, 0, 0), _ROWS.T),
    "ppermute in a loop": (
        lambda v: lax.fori_loop(0, 3, lambda _, w: lax.ppermute(w, _AXES, _RING), v),
        np.roll(_ROWS, 3, 0),
    ),
}


def _require(condition: object, failure: str) -> None:
    if not condition:
        sys.exit(failure)


def _program(row: Any) -> Any:
    empty = np.zeros(1, np.int32)
    probe = jax.ffi.ffi_call(_calls.TARGET, jax.ShapeDtypeStruct((1,), np.uint32))
    run_id = probe(row, call=empty + _calls.RUN_ID, groups=empty, pairs=empty)
    return run_id, [f(row) for f, _ in _CASES.values()]


def _prepare(order: list[int]) -> Callable[[], int]:
    """Returns a function that runs and checks the program, and returns the run id."""
    mesh, spec = Mesh(np.array(jax.devices())[order].reshape(2, 2), _AXES), PartitionSpec(_AXES)
    rows = jax.device_put(_ROWS.ravel(), NamedSharding(mesh, spec))
    f = jax.jit(jax.shard_map(_program, mesh=mesh, in_specs=spec, out_specs=spec, check_vma=False))

    def run() -> int:
        ids, results = jax.device_get(f(rows))
        for (name, (_, right)), result in zip(_CASES.items(), results):
            _require(np.array_equal(result.ravel(), np.ravel(right)), f"{name} gave a wrong result")
        _require(len(set(ids)) == 1, "the devices of an execution have different run ids")
        return int(ids[0])

    return run


def main() -> None:
    with tempfile.TemporaryDirectory() as cache, ThreadPoolExecutor(1) as thread:
        jax.config.update("jax_compilation_cache_dir", cache)
        jax.config.update("jax_persistent_cache_min_compile_time_secs", 0)
        _prepare([0, 1, 2, 3])()
        run = _prepare([2, 0, 3, 1])
        _require(run() != run(), "two executions have the same run id")
        if _plugin.module_counts["gloo"]:
            sys.exit(1)  # the warning has said why
        _require(_plugin.module_counts["hocket"] == 2, "the compiler pass did not run")
        thread.submit(run).result()
        _require(
            library().hold.xla_has_threads(), "an execution from another thread went unnoticed"
        )
    print("passed")
