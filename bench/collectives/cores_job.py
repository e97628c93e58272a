# SPDX-License-Identifier: Apache-2.0
"""One rank of bench/collectives/cores, which asks for Gloo.

usage: cores_job.py MIB CALL...
Rank 0 prints a line after the warm-up. Then it reads lines of "COUNT CALL" from standard input, and
prints the mean ms of each batch.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable

import torch
import torch.distributed as dist


def make_calls(mib: int) -> dict[str, Callable[[], object]]:
    x, y = torch.randn(2, mib << 18)
    half, splits = y[: len(y) // 2], [len(y) // 2 - 64, len(y) // 2 + 64]
    splits = splits[::-1] if dist.get_rank() else splits

    def four_buckets() -> None:
        for work in [dist.all_reduce(bucket, async_op=True) for bucket in x.chunk(4)]:
            work.wait()

    return {
        "all_reduce": lambda: dist.all_reduce(x),
        "four_buckets": four_buckets,
        "all_gather": lambda: dist.all_gather_into_tensor(x, half),
        "reduce_scatter": lambda: dist.reduce_scatter_tensor(half, x),
        "broadcast": lambda: dist.broadcast(x, 0),
        "reduce": lambda: dist.reduce(x, 0),
        "all_to_all": lambda: dist.all_to_all_single(y, x),
        "all_to_all_v": lambda: dist.all_to_all_single(y, x, splits, splits),
    }


def main() -> None:
    dist.init_process_group("gloo")
    calls, ms = make_calls(int(sys.argv[1])), 0.0
    for name in 4 * sys.argv[2:]:
        calls[name]()
    while True:
        line = [""]
        if dist.get_rank() == 0:
            print(ms, flush=True)
            line = [sys.stdin.readline()]
        dist.broadcast_object_list(line)
        dist.barrier()
        if not line[0]:
            os._exit(0)  # a throttled interpreter would take long to finalize
        count, name = line[0].split()
        begin = time.perf_counter()
        for _ in range(int(count)):
            calls[name]()
        dist.barrier()
        ms = 1000 * (time.perf_counter() - begin) / int(count)


if __name__ == "__main__":
    main()
