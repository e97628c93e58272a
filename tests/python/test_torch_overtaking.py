# SPDX-License-Identifier: Apache-2.0
"""In Gloo's place, calls pass a pending one, and failures beside them still show."""

import os
import re
from datetime import timedelta

import pytest

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import ranks as launcher  # noqa: E402
from contract import both_backends, run_on_backend, start  # noqa: E402

import hocket  # noqa: E402

RANKS, LATE = 3, 2
LARGE = 2_000_000  # elements of a broadcast that takes a vote
transports = pytest.mark.parametrize("transport", ["shm", "tcp"])


def overtake(rank, place):
    """Rank 0 takes two broadcasts behind a gather that waits for the late rank."""
    if rank == LATE:
        launcher.wait_until(place)
    outputs = [torch.zeros(1) for _ in range(RANKS)] if rank == 0 else None
    works = [dist.gather(torch.ones(1), outputs, 0, async_op=True)]
    works += [dist.broadcast(torch.ones(count), 1, async_op=True) for count in (1, LARGE)]
    if rank == 0:
        works[2].wait()
        launcher.say(place)
    return works


def unequal_types(rank, ranks, place, backend, transport, count):
    os.environ["HOCKET_TRANSPORT"] = transport
    start(rank, ranks, place, "gloo", backend)
    for work in overtake(rank, place):
        work.wait()
    dist.barrier()
    x = torch.ones(count, dtype=torch.float64 if rank == 0 else torch.float32)
    with pytest.raises(hocket.Mismatch):
        dist.gather(x, [x.clone() for _ in range(ranks)] if rank == 1 else None, 1)
        dist.barrier()


@transports
@pytest.mark.parametrize("count", [1, LARGE])
def test_unequal_types_still_raise_afterwards(tmp_path, transport, count):
    run_on_backend(RANKS, tmp_path, unequal_types, "native", transport, count)


def late_rank_dies(rank, ranks, place, backend, transport):
    os.environ["HOCKET_TRANSPORT"] = transport
    start(rank, ranks, place, "gloo", backend)
    if rank == LATE:
        launcher.wait_until(place)
        os._exit(1)
    works = overtake(rank, place)
    for work in works[:1] if rank == 0 else works[1:]:
        with pytest.raises(hocket.PeerLost, match=f"rank {LATE}"):
            work.wait()
    dist.send(torch.ones(1), 1) if rank == 0 else dist.recv(torch.zeros(1), 0)


@transports
def test_the_death_of_the_late_rank_fails_what_waits_for_it(tmp_path, transport):
    run_on_backend(RANKS, tmp_path, late_rank_dies, "native", transport, lost=(LATE,))


def behind_a_coalesced_call(rank, ranks, place, backend):
    """Rank 2 needs neither rank 3 nor its parent for the broadcast."""
    group = start(rank, ranks, place, "gloo", backend)
    if rank == 3:
        launcher.wait_until(place)
    tensors = [torch.ones(count) for count in (5, LARGE, LARGE, LARGE)]
    summing = group.allreduce_coalesced(tensors)
    dist.broadcast(x := torch.full((20,), float(rank)), 0)
    if rank == 2:
        launcher.say(place)
    summing.wait()
    assert not x.any() and all(tensor.eq(ranks).all() for tensor in tensors)


@both_backends
def test_a_coalesced_call_counts_as_one(tmp_path, backend):
    run_on_backend(4, tmp_path, behind_a_coalesced_call, backend)


def broadcast_times_out(rank, ranks, place, backend):
    group = start(rank, ranks, place, "gloo", backend)
    if rank == LATE:
        return launcher.wait_until(place)
    if rank == 1:
        return dist.broadcast(torch.ones(LARGE), 0)
    group.set_timeout(timedelta(seconds=1))
    with pytest.raises(hocket.Timeout, match=f"for rank {LATE}") as error:
        dist.broadcast(torch.ones(LARGE), 0)
    launcher.say(place)
    done, steps = re.search(r"(\d+) of (\d+) steps", str(error.value)).groups()
    assert int(done) < int(steps)


def test_a_timeout_counts_the_steps_of_the_tree(tmp_path):
    run_on_backend(RANKS, tmp_path, broadcast_times_out, "native")
