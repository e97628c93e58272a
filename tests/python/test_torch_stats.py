# SPDX-License-Identifier: Apache-2.0
"""hocket.torch.stats."""

from __future__ import annotations

import os
import time

import pytest
from ranks import die, stop

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import both_backends, both_names, run, run_on_backend, start  # noqa: E402

import hocket.torch  # noqa: E402

TIMES = {"elapsed_ns", "span_ns", "calls", "in_calls_ns", "waited_ns", "cpu_ns", "operation_ns"}
TIMES |= {"progress_cpu_ns", "timed", "skew_ns", "transfer_ns"}
TRACED = {"trace_events", "trace_dropped"}


def counts(rank, ranks, place, backend, name):
    start(rank, ranks, place, name, backend)
    group = dist.new_group()
    dist.barrier(group)
    before, of_group = hocket.torch.stats(), hocket.torch.stats(group)
    time.sleep(0.5 * rank)
    dist.all_reduce(torch.ones(1000))
    after = hocket.torch.stats()
    assert {type(value) for value in after.values()} == {float}
    grown = {key: after[key] - before[key] for key in after}
    assert (grown["operations"], grown["operation_bytes"]) == (1, 4000)
    assert grown["shm_bytes_sent"] > 0 == grown["net_bytes_sent"]
    assert rank or grown["blocked_ns"] > 0.1e9
    assert hocket.torch.stats(group)["operations"] == of_group["operations"]
    stop()


@both_names
@both_backends
def test_counts(tmp_path, backend, name):
    run_on_backend(2, tmp_path, counts, backend, name)


def fields(rank, ranks, place, variable, expected):
    if variable:
        os.environ[variable] = "1" if variable == "HOCKET_STATS" else f"{place}.trace"
    start(rank, ranks, place)
    for _ in range(3):
        dist.all_reduce(torch.ones(1))
    stats = hocket.torch.stats()
    assert stats.keys() & (TIMES | TRACED) == expected, stats
    assert {"zero_copy_bytes", "plain_bytes", "saved_bytes"} <= stats.keys()
    stop()


@pytest.mark.parametrize(
    "variable, expected", [("", set()), ("HOCKET_STATS", TIMES), ("HOCKET_TRACE", TIMES | TRACED)]
)
def test_only_counted_fields_appear(tmp_path, variable, expected):
    run(2, tmp_path, fields, variable, expected)


def recovers(rank, ranks, place, backend):
    start(rank, ranks, place, "hocket", backend)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 2))
    training = hocket.torch.FaultTolerant(model, torch.optim.SGD(model.parameters(), 0.1))
    seen = []
    for step in training.steps(5):
        with training:
            if (rank, step) == (2, 2):
                die()
            time.sleep(0.1 * rank)
            model(torch.ones(2)).sum().backward()
        seen.append(hocket.torch.stats())
    assert dist.get_world_size() == 2 and seen[-1]["operations"] > seen[-2]["operations"]
    blocked_ns = [stats["blocked_ns"] for stats in seen]
    assert blocked_ns == sorted(blocked_ns)
    stop()


@both_backends
def test_after_a_recovery(tmp_path, backend):
    run_on_backend(3, tmp_path, recovers, backend, lost=(2,))


def foreign(rank, ranks, place):
    start(rank, ranks, place)
    with pytest.raises(hocket.Invalid, match=f"rank {rank}: stats: it is not in `group`"):
        hocket.torch.stats(dist.GroupMember.NON_GROUP_MEMBER)
    with pytest.raises(hocket.Invalid, match="rank 0: stats: .*`group` is gloo.*backend='hocket'"):
        hocket.torch.stats(dist.new_group(backend="gloo"))
    stop()


def test_a_group_of_another_backend_is_refused(tmp_path):
    run(1, tmp_path, foreign)
