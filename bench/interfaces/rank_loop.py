# SPDX-License-Identifier: Apache-2.0
"""A Python rank of the sweep, which runs workloads on request: rank_loop.py numpy|jax SOCKET

A workload is a function that returns a `Work`, in a module INTERFACE_calls or torch_programs. These
are imported once the ranks have started.
"""

from __future__ import annotations

import functools
import os
import socket
import sys
import time
import warnings
from collections.abc import Callable, Iterable
from importlib import import_module
from typing import Any, NamedTuple

Call = Callable[[], Any]
PERIOD = 1009  # of the inputs
DTYPES = {
    **{"f16": "float16", "bf16": "bfloat16", "f32": "float32", "f64": "float64", "u8": "uint8"},
    **{"i8": "int8", "i16": "int16", "i32": "int32", "i64": "int64", "bool": "bool"},
    **{"c64": "complex64", "c128": "complex128", "fp8": "float8_e4m3fn"},
}


class Work(NamedTuple):
    call: Call
    check: Callable[[Any], Any]  # takes what `call` returns
    reset: Call = lambda: None  # restores the inputs, or overwrites the outputs
    accumulates: bool = False  # only the first call after `reset` has a known result


def runs_peer() -> bool:
    """Returns whether this rank uses Gloo or MPI instead of hocket."""
    return "SWEEP_PEER" in os.environ


def array(seed: int, size: int) -> Any:
    """Returns `size` bytes of small integers as f64."""
    import numpy as np

    return np.resize(np.arange(PERIOD) * (seed + 3) // 7 % 11 + 1.0, max(size // 8, 1))


def wait_all(works: Iterable[Any]) -> None:
    for work in list(works):
        work.wait()


@functools.cache
def world() -> Any:
    return import_module("mpi4py.MPI").COMM_WORLD if runs_peer() else import_module("hocket").init()


def start_numpy() -> Call:
    """Like the other start functions, makes a first collective call and returns a barrier."""
    import_module("numpy")
    barrier: Call = world().barrier
    barrier()
    return barrier


def start_torch(address: str, rank: int, ranks: int) -> Call:
    import torch
    import torch.distributed as dist

    if not runs_peer():
        import_module("hocket.torch").replace("gloo")
    dist.init_process_group("gloo", f"tcp://{address}", rank=rank, world_size=ranks)
    dist.all_reduce(torch.ones(3))
    torch.empty(30 << 20, dtype=torch.uint8)  # raises malloc's thresholds, as any training does
    cpus = sorted(os.sched_getaffinity(0))

    def barrier() -> None:
        """Ranks are unbound, as under torchrun. This only starts each on a CPU of its own."""
        os.sched_setaffinity(0, [cpus[rank % len(cpus)]])
        os.sched_setaffinity(0, cpus)
        dist.barrier()

    return barrier


def start_jax() -> Call:
    import jax
    from jax.experimental.multihost_utils import sync_global_devices

    import hocket.jax  # lets Gloo's ranks find the launcher too

    if not runs_peer():
        hocket.jax.enable()
    jax.distributed.initialize()
    sync_global_devices("start")
    if not runs_peer() and not hocket.jax.module_counts()["hocket"]:
        raise RuntimeError("JAX has stayed on Gloo")
    return lambda: sync_global_devices("round")


def load(interface: str, name: str, *arguments: str) -> Work:
    module = import_module(f"{interface}_calls")
    if interface == "torch" and not hasattr(module, name):
        module = import_module("torch_programs")
    work: Work = getattr(module, name)(*(int(a) if a.isdigit() else a for a in arguments))
    return work


def time_calls(work: Work, calls: int, barrier: Call) -> tuple[float, float]:
    work.reset()
    barrier()
    wall, cpu = time.perf_counter(), time.process_time()
    for _ in range(calls):
        result = work.call()
    times = time.perf_counter() - wall, time.process_time() - cpu
    barrier()
    if work.accumulates and calls > 1:
        work.reset()
        result = work.call()
    if not work.check(result):
        raise AssertionError("wrong result")
    return times


def serve(interface: str, path: str, start: Callable[[], Call]) -> None:
    """Answers "start", "load WORKLOAD ARGUMENT..." and "time CALLS" with wall and CPU seconds."""
    warnings.simplefilter("ignore")
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(path)
        for command, *words in map(str.split, connection.makefile()):
            if command == "start":
                barrier = start()
            elif command == "load":
                work = load(interface, *words)
            if command == "time":
                wall, cpu = time_calls(work, int(words[0]), barrier)
            else:
                wall, cpu = 0, time.process_time()
            connection.sendall(f"{wall} {cpu}\n".encode())


if __name__ == "__main__":
    import rank_loop  # the module that the workloads see

    rank_loop.serve(sys.argv[1], sys.argv[2], getattr(rank_loop, f"start_{sys.argv[1]}"))
