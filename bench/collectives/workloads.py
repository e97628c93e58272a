# SPDX-License-Identifier: Apache-2.0
"""The workloads of `latency --workloads`: what PyTorch programs do between hosts.

Each function prepares a rank, and returns what to time and its lower bound in seconds. The bound
adds the one-way delays that the data needs, the busiest link's bytes over its rate, and the sleeps
that stand for computation. It ignores TCP, loss and compression.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch.distributed import pipelining

KIB = 1 << 10
Workload = tuple[Callable[[], object], float]


class Cluster(NamedTuple):
    hosts: int
    per_host: int
    delay_s: float  # one way
    bytes_per_s: float
    rank: int

    @property
    def ranks(self) -> int:
        return self.hosts * self.per_host

    @property
    def remote_ranks(self) -> int:
        return self.ranks - self.per_host

    def bound(self, delays: int, size: float = 0) -> float:
        return delays * self.delay_s + size / self.bytes_per_s

    def all_reduce_bound(self, size: int) -> float:
        return self.bound(1, 2 * size * (self.hosts - 1) / self.hosts)


def data(size: int) -> torch.Tensor:
    return torch.randn(size // 4)


def wait(works: Iterable[Any]) -> None:
    for work in list(works):
        work.wait()


def pipeline(c: Cluster, schedule: Any, in_flight: Callable[[int], int]) -> Workload:
    """`in_flight` gives the forward passes that a stage runs before its first backward pass."""
    size, compute_s, batches, last = 128 * KIB, 0.02, max(8, c.ranks), c.ranks - 1

    class Layer(torch.nn.Module):  # type: ignore[misc]
        def __init__(self) -> None:
            super().__init__()
            self.weight: Any = torch.nn.Parameter(data(size))
            self.weight.register_hook(lambda _: time.sleep(compute_s))

        def forward(self, x: torch.Tensor) -> Any:
            time.sleep(compute_s)
            return x * self.weight

    @functools.cache
    def earliest_end(stage: int, direction: int, batch: int) -> float:
        """Direction 1 is a forward pass, and -1 a backward pass."""
        passes = [(d, b) for d in (1, -1) for b in range(batches)]
        passes.sort(key=lambda p: p[1] + (p[0] < 0) * (in_flight(stage) - 0.5))
        place, source = passes.index((direction, batch)), stage - direction
        begin = earliest_end(stage, *passes[place - 1]) if place else 0
        if 0 <= source <= last:
            is_remote = source // c.per_host != stage // c.per_host
            begin = max(
                begin, earliest_end(source, direction, batch) + is_remote * c.bound(1, size)
            )
        return begin + compute_s

    stage = pipelining.PipelineStage(Layer(), c.rank, c.ranks, torch.device("cpu"))
    step = schedule(stage, batches, loss_fn=torch.nn.functional.mse_loss).step
    x = data(batches * size).view(batches, -1)
    inputs, target = [x] * (c.rank == 0), x if c.rank == last else None
    return lambda: step(*inputs, target=target), earliest_end(0, -1, batches - 1)


def gpipe(c: Cluster) -> Workload:
    return pipeline(c, pipelining.ScheduleGPipe, lambda stage: 1000)


def one_f_one_b(c: Cluster) -> Workload:
    return pipeline(c, pipelining.Schedule1F1B, lambda stage: c.ranks - stage)


def send_chain(c: Cluster) -> Workload:
    """Micro-batches pass through all ranks, by blocking calls."""
    x, batches = data(32 * KIB), 12

    def run() -> None:
        for _ in range(batches):
            if c.rank > 0:
                dist.recv(x, c.rank - 1)
            if c.rank < c.ranks - 1:
                dist.send(x, c.rank + 1)

    return run, c.bound(c.hosts - 1, (batches + c.hosts - 2) * x.nbytes)


def posted_receives(c: Cluster) -> Workload:
    tensors, last = [data(16 * KIB) for _ in range(32)], c.ranks - 1

    def run() -> None:
        if c.rank == last:
            wait(dist.irecv(x, 0) for x in tensors)
        for x in tensors * (c.rank == 0):
            dist.send(x, last)

    return run, c.bound(1, sum(x.nbytes for x in tensors))


def ring_attention(c: Cluster) -> Workload:
    size, steps, compute_s = 128 * KIB, 6, 0.03
    ends = (dist.isend, (c.rank + 1) % c.ranks), (dist.irecv, (c.rank - 1) % c.ranks)
    operations = [dist.P2POp(op, data(size), peer) for _ in "kv" for op, peer in ends]

    def run() -> None:
        for _ in range(steps):
            works = dist.batch_isend_irecv(operations)
            time.sleep(compute_s)
            wait(works)

    return run, steps * max(compute_s, c.bound(1, 2 * size))


def parameter_server(c: Cluster) -> Workload:
    x = data(128 * KIB)

    def serve() -> None:
        for _ in range(c.ranks - 1):
            dist.send(x, dist.recv(x))

    def ask() -> None:
        dist.send(x, 0)
        dist.recv(x, 0)

    return ask if c.rank else serve, c.bound(2, (c.remote_ranks + 1) * x.nbytes)


def coalesced_all_reduce(c: Cluster) -> Workload:
    tensors = [data(KIB) for _ in range(300)]
    return lambda: dist.all_reduce_coalesced(tensors), c.all_reduce_bound(300 * KIB)


def coalesced_all_gather(c: Cluster) -> Workload:
    pairs = [(data(c.ranks * KIB), data(KIB)) for _ in range(200)]

    def run() -> None:
        with dist.distributed_c10d._coalescing_manager():
            for whole, shard in pairs:
                dist.all_gather_into_tensor(whole, shard)

    return run, c.bound(1, c.remote_ranks * 200 * KIB)


def queued_all_reduces(c: Cluster) -> Workload:
    """The 120 tensors of a small network: a weight and three vectors in each layer."""
    tensors = [data(kib * KIB) for weight in (16, 64, 192) * 10 for kib in (weight, 1, 1, 1)]
    bound = c.all_reduce_bound(sum(x.nbytes for x in tensors))
    return lambda: wait(dist.all_reduce(x, async_op=True) for x in tensors), bound


def sparse_all_reduce(c: Cluster) -> Workload:
    rows, values = torch.randperm(100_000)[None, :128], torch.randn(128, 64)
    bound = c.bound(1, c.remote_ranks * (rows.nbytes + values.nbytes))
    return lambda: dist.all_reduce(torch.sparse_coo_tensor(rows, values, (100_000, 64))), bound


def new_group(c: Cluster) -> Workload:
    """Includes the group's first calls. A TCP handshake takes two delays."""

    def run() -> None:
        group = dist.new_group()
        dist.barrier(group)
        dist.broadcast(data(KIB), 0, group)
        dist.all_to_all_single(data(c.ranks * KIB), data(c.ranks * KIB), group=group)

    return run, c.bound(4)


WORKLOADS: dict[str, Callable[[Cluster], Workload]] = {
    "gpipe": gpipe,
    "1f1b": one_f_one_b,
    "send_chain": send_chain,
    "posted_receives": posted_receives,
    "ring_attention": ring_attention,
    "parameter_server": parameter_server,
    "coalesced_all_reduce": coalesced_all_reduce,
    "coalesced_all_gather": coalesced_all_gather,
    "queued_all_reduces": queued_all_reduces,
    "sparse_all_reduce": sparse_all_reduce,
    "new_group": new_group,
}
