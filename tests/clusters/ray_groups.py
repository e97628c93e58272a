# SPDX-License-Identifier: Apache-2.0
"""Driver of the ray.util.collective cases: three actors, two of them on the first node."""

from __future__ import annotations

import os
import re
import signal
import socket
from datetime import timedelta

import numpy
import pytest
import ray
import torch
from job import wait_until
from ray.experimental import internal_kv
from ray.util import collective
from ray.util.collective import types
from ray.util.collective.types import ReduceOp

import hocket.ray

HOSTS = ["host0", "host0", "host1"]
RANKS = len(HOSTS)
LIMIT_S = 300
REDUCTIONS = {
    ReduceOp.SUM: numpy.sum,
    ReduceOp.PRODUCT: numpy.prod,
    ReduceOp.MIN: numpy.min,
    ReduceOp.MAX: numpy.max,
}
# Each makes an operand from integers. Their sums and products are exact in every type.
OPERANDS = {
    "float64 array": lambda x: x.astype("f8"),
    "int32 array": lambda x: x.astype("i4"),
    "strided array": lambda x: numpy.stack([x, x], -1).astype("f4")[..., 0],
    "float32 tensor": lambda x: torch.tensor(x, dtype=torch.float32),
    "bfloat16 tensor": lambda x: torch.tensor(x, dtype=torch.bfloat16),
    "strided tensor": lambda x: torch.tensor(numpy.stack([x, x], -1))[..., 0],
    "parameter": lambda x: torch.nn.Parameter(torch.tensor(x, dtype=torch.float32)),
}


@ray.remote(num_cpus=0)
class Actor:
    def __init__(self, rank):
        self.rank = rank
        assert collective.is_backend_available(hocket.ray.BACKEND)
        assert socket.gethostname() == HOSTS[rank]

    def call(self, function, *arguments):
        return function(self.rank, *arguments)


def new_actor(rank):
    return Actor.options(resources={HOSTS[rank]: 1}).remote(rank)


def on(actors, function, *arguments):
    calls = [actor.call.remote(function, *arguments) for actor in actors]
    return ray.get(calls, timeout=LIMIT_S)


def join(rank, name="default", **options):
    hocket.ray.set_group_options(name, **({"init_timeout": LIMIT_S} | options))
    collective.init_collective_group(RANKS, rank, "hocket", name)


def sum_and_leave(rank, name="default"):
    array = numpy.full(2, rank + 1.0)
    collective.allreduce(array, name)
    assert array.tolist() == [6, 6]
    collective.destroy_collective_group(name)


def published_ids():
    keys = internal_kv._internal_kv_list("", namespace="hocket")
    return [key for key in keys if ray.get_runtime_context().namespace in key.decode()]


def check_operations(rank, make, shape):
    # values[r, p] is part p of rank r.
    values = numpy.random.default_rng(0).integers(1, 6, (RANKS, RANKS, *shape))
    own = values[:, 0]

    def operand(x):
        return make(numpy.array(x))

    def check(result, expected):
        assert result.tolist() == expected.tolist()

    for op, reduction in REDUCTIONS.items():
        collective.allreduce(x := operand(own[rank]), op=op)
        check(x, reduction(own, 0))
        collective.reduce(x := operand(own[rank]), 2, op=op)
        check(x, reduction(own, 0) if rank == 2 else own[rank])
        parts = [operand(part) for part in values[rank]]
        collective.reducescatter(x := operand(own[rank] * 0), parts, op=op)
        check(x, reduction(values, 0)[rank])
        check(parts[1], values[rank, 1])
    collective.broadcast(x := operand(own[rank]), 1)
    check(x, own[1])
    collective.allgather(parts := [operand(x * 0) for x in own], operand(own[rank]))
    for part, expected in zip(parts, own):
        check(part, expected)
    x = operand(own[rank])
    if rank > 0:
        collective.recv(x, rank - 1)
    if rank < RANKS - 1:
        collective.send(x, rank + 1)
    check(x, own[0])
    collective.barrier()


def operations(actors):
    def run(rank):
        join(rank)
        for make in OPERANDS.values():
            for shape in (3, 5), (), (0,):
                check_operations(rank, make, shape)
        check_operations(rank, OPERANDS["int32 array"], (100_000,))
        mixed = [torch.zeros(1, dtype=torch.int64), numpy.zeros(1, "i8"), numpy.zeros(1, "i8")]
        collective.allgather(mixed, torch.tensor([rank]))
        assert [part.item() for part in mixed] == [0, 1, 2]
        sum_and_leave(rank)

    on(actors, run)


def bad_operands(actors):
    def run(rank, stored):
        join(rank)
        with pytest.raises(hocket.Invalid, match=f"rank {rank}: allreduce: tensor is read-only"):
            collective.allreduce(stored)
        collective.allgather(parts := [numpy.zeros(4) for _ in HOSTS], stored)
        assert numpy.array(parts).all()
        for wrong in numpy.zeros(5), numpy.zeros(4, "i8"):
            with pytest.raises(hocket.Invalid, match=r"allgather: tensor_list\[2\] has shape"):
                collective.allgather([*parts[:2], wrong], stored)
            with pytest.raises(hocket.Invalid, match=r"reducescatter: tensor_list\[0\] has shape"):
                collective.reducescatter(wrong, parts)
        with pytest.raises(hocket.Unsupported, match="tensor is not in host memory"):
            collective.allreduce(torch.zeros(4, device="meta"))
        with pytest.raises(hocket.Unsupported, match="allreduce_multigpu has 3 tensors"):
            collective.get_group_handle().allreduce(parts)
        with pytest.raises(hocket.Invalid, match="tensor_list has 2 entries"):
            collective.get_group_handle().allgather([parts[:2]], [stored])
        with pytest.raises(hocket.Invalid, match="gloo_timeout is no option: use timeout, "):
            hocket.ray.set_group_options(gloo_timeout=1)
        sum_and_leave(rank)

    on(actors, run, ray.put(numpy.ones(4)))


def reused_names(actors):
    def run(rank):
        join(rank, "other")
        for repetition in range(30):
            join((rank + repetition // 2) % RANKS)
            collective.destroy_collective_group()
        sum_and_leave(rank, "other")

    on(actors, run)
    assert not published_ids()


def declared_group(actors):
    collective.create_collective_group(actors, RANKS, [0, 1, 2], "hocket", "declared")
    on(actors, lambda rank: hocket.ray.set_group_options("declared", init_timeout=LIMIT_S))
    on(actors, sum_and_leave, "declared")


def timeouts(actors):
    def leave(rank):
        collective.destroy_collective_group()

    def barrier_with_limit(rank):
        options = types.BarrierOptions()
        options.timeout_ms = timedelta(milliseconds=200)
        collective.get_group_handle().barrier(options)

    def join_by_variable(rank):
        hocket.ray.set_group_options()
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("HOCKET_INIT_TIMEOUT", "300ms")
            collective.init_collective_group(RANKS, rank, "hocket")

    for timeout, wait in (0.2, lambda rank: collective.barrier()), (None, barrier_with_limit):
        on(actors, lambda rank, timeout: join(rank, timeout=timeout), timeout)
        with pytest.raises(hocket.Timeout, match="barrier"):
            on(actors[:1], wait)
        on(actors, leave)
    with pytest.raises(
        hocket.BootFailed, match="group 'default': rank 0 of 3: .* in time: rank 1 2"
    ):
        on(actors[:1], lambda rank: join(rank, init_timeout=0.3))
    with pytest.raises(hocket.BootFailed, match="rank 2: rank 0 has not .* within 0.3 s"):
        on(actors[2:], join_by_variable)
    assert not published_ids()


def killed_actor(actors):
    on(actors, join)
    actors[2].call.remote(lambda rank: os.kill(os.getpid(), signal.SIGKILL))
    for survivor in actors[:2]:
        with pytest.raises(hocket.PeerLost) as raised:
            on([survivor], sum_and_leave)
        assert re.search(r"rank 2 \(.*host1", str(raised.value)), raised.value
    on(actors[:2], lambda rank: collective.destroy_collective_group())
    actors[2] = new_actor(2)
    on(actors, join)
    on(actors, sum_and_leave)


def stale_id(actors):
    """Rank 0 dies during bootstrap, and leaves its id for the others to read."""
    (pid,) = on(actors[:1], lambda rank: os.getpid())  # on the driver's node
    actors[0].call.remote(join)
    wait_until(published_ids, timeout_s=LIMIT_S)
    ray.kill(actors[0])
    wait_until(lambda: not os.path.exists(f"/proc/{pid}"), timeout_s=LIMIT_S)
    actors[0] = new_actor(0)
    on(actors, join)
    on(actors, sum_and_leave)


CASES = [operations, bad_operands, reused_names, declared_group, timeouts, killed_actor, stale_id]

if __name__ == "__main__":
    ray.init(address="auto")
    group = [new_actor(rank) for rank in range(RANKS)]
    for case in CASES:
        case(group)
        print(f"passed: {case.__name__}", flush=True)
