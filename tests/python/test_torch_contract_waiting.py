# SPDX-License-Identifier: Apache-2.0
"""In Gloo's place, a rank waits for the peers that it would wait for with Gloo."""

import os
import time

import pytest
from ranks import file_barrier

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import ON_GLOO, both_backends, both_names, run, start  # noqa: E402

import hocket.torch  # noqa: E402

ROOT = 1
# An operation, a late rank, the ranks that wait for it, and those that finish without it.
WAITS = [
    ("broadcast", 2, {1}, {3}),
    ("broadcast", 3, {1}, {2}),
    ("broadcast", 0, {2}, {1, 3}),
    ("scatter", 0, {1}, {2, 3}),
    ("gather", 1, {0, 2, 3}, set()),
    ("gather", 2, {1}, {0, 3}),
    ("reduce", 1, {0, 2, 3}, set()),
    ("reduce", 3, {0, 1, 2}, set()),
]
transports = pytest.mark.parametrize("transport", ["auto", "tcp"])


def issue(operation, rank):
    x = torch.ones(64)
    if operation in ("broadcast", "reduce"):
        return getattr(dist, operation)(x, ROOT, async_op=True)
    blocks = [x.clone() for _ in range(4)] if rank == ROOT else None
    return getattr(dist, operation)(x, blocks, ROOT, async_op=True)


def with_a_late_rank(rank, ranks, place, backend, transport):
    os.environ["HOCKET_TRANSPORT"] = transport
    start(rank, ranks, place, "gloo", backend)
    finished_early = []
    for case, (operation, late, waiting, finishing) in enumerate(WAITS):
        work = issue(operation, rank) if rank != late else None
        if rank in finishing:
            work.wait()
        file_barrier(rank, range(ranks), f"{place}.issued{case}")
        time.sleep(0.05)
        if rank in waiting and work.is_completed():
            finished_early.append((operation, late))
        file_barrier(rank, range(ranks), f"{place}.checked{case}")
        (work or issue(operation, rank)).wait()
    dist.barrier()
    assert not finished_early


@pytest.mark.sampled(2)
@both_backends
@transports
def test_senders_wait_for_their_receivers(tmp_path, backend, transport):
    run(4, tmp_path, with_a_late_rank, backend, transport)


def leaves_messages_unread(rank, ranks, place, name, backend, transport):
    os.environ["HOCKET_TRANSPORT"] = transport
    hocket.torch.backend._lifetime.SEND_SECONDS = 600.0
    groups = start(rank, ranks, place, name, backend), dist.new_group()
    sends = [dist.isend(torch.ones(100), (rank + 1) % ranks, group) for group in groups]
    dist.barrier()
    dist.destroy_process_group()
    return len(sends)


@pytest.mark.sampled(2)
@both_names
@both_backends
@transports
def test_ranks_that_end_do_not_wait_for_each_other_to_receive(tmp_path, name, backend, transport):
    assert run(3, tmp_path, leaves_messages_unread, name, backend, transport) == [2] * 3


def serves_too_long(rank, ranks, place, name, backend, transport):
    os.environ["HOCKET_TRANSPORT"] = transport
    start(rank, ranks, place, name, backend)
    if rank:
        dist.send(torch.ones(1), 0)
        dist.destroy_process_group()
        return
    assert {dist.recv(torch.ones(1)) for _ in range(2)} == {1, 2}
    suffix = "Connection closed by peer" if name == "gloo" else ""
    with pytest.raises(RuntimeError, match=f"ranks 1, 2 have left.*{suffix}"):
        dist.recv(torch.ones(1))


@pytest.mark.skipif(ON_GLOO, reason="Gloo waits until its timeout")
@pytest.mark.sampled(2)
@both_names
@both_backends
@transports
def test_a_receive_from_any_source_ends_with_the_last_sender(tmp_path, name, backend, transport):
    run(3, tmp_path, serves_too_long, name, backend, transport)
