# SPDX-License-Identifier: Apache-2.0
"""Failures in Gloo's place, beside a call that has passed a pending one."""

import os

import pytest

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import ranks as launcher  # noqa: E402
from contract import run_on_backend, start  # noqa: E402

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
