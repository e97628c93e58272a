# SPDX-License-Identifier: Apache-2.0
"""Gloo's contract: which timeout applies to an operation, and when it starts.

A test sleeps only to outlast a timeout that must not expire. Whatever must succeed in a group
with a short timeout has a long one of its own.
"""

from __future__ import annotations

import time
from datetime import timedelta

import pytest
from ranks import say, stop, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import (  # noqa: E402
    CPU,
    LONG,
    ON_GLOO,
    after_rank_0,
    both_names,
    run,
    start,
    times_out,
    total,
)

SHORT = timedelta(seconds=1 if ON_GLOO else 0.2)  # Gloo must also connect a new group in time


def outlast(timeout):
    time.sleep(3 * timeout.total_seconds())


def start_short(rank, ranks, place):
    """Returns a group with a short timeout. Gloo's send and recv do not follow set_timeout."""
    start(rank, ranks, place)
    total(0)
    return dist.new_group(timeout=SHORT)


def early_post(rank, ranks, place):
    group = start_short(rank, ranks, place)
    inbox = torch.zeros(2, 1)
    if rank == 0:
        works = [
            dist.irecv(inbox[0], 1, group, tag=1),
            dist.irecv(inbox[1], None, group, tag=2),
            dist.isend(torch.ones(1), 1, group, tag=3),
        ]
        outlast(SHORT)
    assert total(1, group) == 2
    if rank == 1:
        dist.isend(torch.ones(1), 0, group, tag=1).wait(LONG)
        dist.isend(torch.ones(1), 0, group, tag=2).wait(LONG)
        dist.irecv(inbox[0], 0, group, tag=3).wait(LONG)
    assert total(1, group) == 2
    if rank == 0:
        assert all(work.wait() for work in works)
    assert inbox.sum() == 2 - rank
    stop()


def test_send_and_recv_do_not_time_out_before_wait(tmp_path):
    run(2, tmp_path, early_post)


def unmatched(rank, ranks, place, call, explicit):
    group = (start if explicit else start_short)(rank, ranks, place)
    if rank == 0:
        work = getattr(dist, call)(torch.ones(1), 1, group)
        time.sleep(SHORT.total_seconds())
        begin = time.monotonic()
        with times_out():
            work.wait(SHORT) if explicit else work.wait()
        assert time.monotonic() - begin >= 0.9 * SHORT.total_seconds()
    after_rank_0(rank, place)


@pytest.mark.parametrize("explicit", [False, True], ids=["of_group", "of_wait"])
@pytest.mark.parametrize("call", ["isend", "irecv"])
def test_send_and_recv_get_the_whole_timeout_from_wait(tmp_path, call, explicit):
    run(2, tmp_path, unmatched, call, explicit)


def blocking_receive(rank, ranks, place):
    group = start_short(rank, ranks, place)
    if rank == 0:
        with times_out():
            dist.recv(torch.ones(1), 1, group)
    after_rank_0(rank, place)


def test_blocking_recv_times_out(tmp_path):
    run(2, tmp_path, blocking_receive)


def longer_wait(rank, ranks, place):
    group = start_short(rank, ranks, place)
    for late, x in enumerate([torch.full((1,), rank + 1.0) for _ in range(2)]):
        total(0)
        if rank == late:
            outlast(SHORT)
        assert (dist.isend(x, 1, group) if rank == 0 else dist.irecv(x, 0, group)).wait(LONG)
        assert x.item() == 1
    stop()


def test_timeout_of_wait_replaces_the_groups_for_send_and_recv(tmp_path):
    run(2, tmp_path, longer_wait)


def expired_wait(rank, ranks, place):
    start(rank, ranks, place)
    x = torch.ones(1)
    if rank == 1:
        wait_until(place)
    work = dist.all_reduce(x, async_op=True)
    if rank == 0:
        with times_out():
            work.wait(SHORT)
        assert not work.is_completed()
        say(place)
    assert work.wait() and x.item() == 2
    stop()


def test_collective_continues_after_an_expired_wait(tmp_path):
    run(2, tmp_path, expired_wait)


def unawaited_timeout(rank, ranks, place):
    group = start(rank, ranks, place)
    if rank == 0:
        group.set_timeout(SHORT)
        work = dist.all_reduce(torch.ones(1), async_op=True)
        while not work.is_completed():
            time.sleep(0.01)
        with times_out():
            work.wait(LONG)
        with times_out():
            work.get_future().wait()
    after_rank_0(rank, place)


def test_collective_times_out_without_a_wait(tmp_path):
    run(2, tmp_path, unawaited_timeout)


def queued(rank, ranks, place):
    group = start(rank, ranks, place)
    total(0)
    group.set_timeout(timedelta(seconds=2))
    tensors, works = torch.ones(10, 1), []
    for x in tensors:
        time.sleep(0.25 * rank)
        works.append(dist.all_reduce(x, async_op=True))
    assert all(work.wait() for work in works) and tensors.sum() == 20
    group.set_timeout(LONG)
    stop()


def test_queued_collective_starts_its_timeout_when_it_runs(tmp_path):
    run(2, tmp_path, queued)


SETTERS = {
    "set_timeout": lambda group, timeout: group.set_timeout(timeout),
    "_set_pg_timeout": lambda group, timeout: dist.distributed_c10d._set_pg_timeout(timeout, group),
    "_set_default_timeout": lambda group, t: group._get_backend(CPU)._set_default_timeout(t),
}


def setters(rank, ranks, place, name):
    start(rank, ranks, place, name)
    groups = {setter: dist.new_group(timeout=LONG) for setter in SETTERS}
    works = []
    if rank == 1:
        wait_until(place)
        outlast(SHORT)
    for setter, group in groups.items():
        group.set_timeout(SHORT)
        SETTERS[setter](group, LONG)
        assert group._get_backend(CPU).options._timeout == LONG, setter
        works.append(dist.barrier(group, async_op=True))
    say(place)
    assert all(work.wait() for work in works)
    total(0)
    if rank == 0:
        for setter, group in groups.items():
            SETTERS[setter](group, SHORT)
            with times_out():
                dist.barrier(group)
    after_rank_0(rank, place)


@pytest.mark.slow(after=1)
@both_names
def test_setters_raise_and_lower_the_timeout(tmp_path, name):
    run(2, tmp_path, setters, name)


def subgroup_timeouts(rank, ranks, place):
    world = start(rank, ranks, place)
    earlier, timeout = dist.new_group(timeout=LONG), timedelta(seconds=2)
    total(0)
    world.set_timeout(timeout)
    later = dist.new_group(timeout=timeout)  # the parent's present timeout, not its first one
    work = dist.barrier(earlier, async_op=True) if rank == 0 else None
    if rank == 0:
        with times_out():
            dist.barrier(later)
        time.sleep(0.2)
    after_rank_0(rank, place)
    (work or dist.barrier(earlier, async_op=True)).wait()
    total(0)


def test_each_group_keeps_its_own_timeout(tmp_path):
    run(2, tmp_path, subgroup_timeouts)


def per_call(rank, ranks, place):
    start(rank, ranks, place)
    x, pair, wide = torch.ones(2), [torch.ones(2), torch.ones(2)], torch.ones(4)
    timeout = timedelta(seconds=0.1)
    options = dist.AllreduceCoalescedOptions()
    options.timeout = timeout
    calls = [
        lambda g: g.allreduce(x, timeout=timeout),
        lambda g: g.allreduce_coalesced(pair, options),
        lambda g: g.broadcast(x, 1, timeout),
        lambda g: g.reduce(x, 0, timeout=timeout),
        lambda g: g.allgather(pair, x, timeout),
        lambda g: g.gather(pair, x, 0, timeout),
        lambda g: g.scatter(x, [], 1, timeout),
        lambda g: g.reduce_scatter(x, pair, timeout=timeout),
        lambda g: g.alltoall_base(wide, wide.clone(), [], [], timeout),
        lambda g: g.barrier(timeout),
    ]
    groups = [dist.new_group(timeout=LONG) for _ in calls]  # a timeout breaks its group
    if rank == 0:
        for call, group in zip(calls, groups):  # noqa: B905
            with times_out():
                call(group).wait()
    after_rank_0(rank, place)


def test_timeout_of_a_call_shortens_the_groups(tmp_path):
    run(2, tmp_path, per_call)


def per_call_longer(rank, ranks, place):
    group = start(rank, ranks, place)
    total(0)
    group.set_timeout(SHORT)
    if rank == 1:
        outlast(SHORT)
    group.barrier(timeout=LONG).wait()
    group.set_timeout(LONG)
    stop()


def test_timeout_of_a_call_extends_the_groups(tmp_path):
    run(2, tmp_path, per_call_longer)
