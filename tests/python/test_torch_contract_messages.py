# SPDX-License-Identifier: Apache-2.0
"""Gloo's rules for messages: their sizes and types, and ranks that end while others go on."""

import os
import time
from datetime import timedelta

import pytest
from ranks import die, file_barrier, say, wait_for, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import ON_GLOO, both_backends, both_names, run, start  # noqa: E402


def short_messages(rank, ranks, place, backend):
    start(rank, ranks, place, "gloo", backend)
    for count in (0, 3, 5000, 100_000):
        for source in (1, None):
            sent = torch.arange(count, dtype=torch.int32)
            if rank:
                dist.send(sent, 0)
                continue
            buffer = torch.full((400_004,), 7, dtype=torch.uint8)
            assert dist.recv(buffer, source) == 1
            assert torch.equal(buffer[: 4 * count].view(torch.int32), sent)
            assert (buffer[4 * count :] == 7).all()
    dist.barrier()


@both_backends
def test_a_message_is_bytes_and_may_be_short(tmp_path, backend):
    run(2, tmp_path, short_messages, backend)


def short_into_strided(rank, ranks, place, name):
    start(rank, ranks, place, name)
    buffer = torch.full((8,), 7.0)

    def transfer():
        return dist.send(torch.ones(2), 0) if rank else dist.recv(buffer[::2], 1)

    if name == "hocket":
        with pytest.raises(RuntimeError, match="differ in count"):
            transfer()
        return
    transfer()
    assert rank or buffer.tolist() == [1, 7, 1, 7, 7, 7, 7, 7]
    dist.barrier()


@pytest.mark.skipif(ON_GLOO, reason="Gloo refuses strided buffers")
@both_names
def test_only_the_own_name_is_strict(tmp_path, name):
    run(2, tmp_path, short_into_strided, name)


def empty_tensors(rank, ranks, place, backend):
    start(rank, ranks, place, "gloo", backend)
    empty = torch.empty(0, dtype=(torch.int64, torch.float32, torch.uint8)[rank])
    blocks = [empty.clone() for _ in range(ranks)]
    dist.broadcast(empty, 1)
    dist.all_reduce(empty)
    dist.reduce(empty, 2)
    dist.all_gather(blocks, empty)
    dist.gather(empty, blocks if rank == 0 else None, 0)
    dist.scatter(empty, blocks if rank == 1 else None, 1)
    ids = torch.tensor([] if rank == 2 else [10 * rank, 10 * rank + 1])
    splits = [0, 0, 0] if rank == 2 else [1, 1, 0]
    received = ids.new_empty(sum(splits))
    dist.all_to_all_single(received, ids, splits, splits)
    assert received.tolist() == [[0, 10], [1, 11], []][rank]
    dist.barrier()


@both_backends
def test_empty_tensors_match_any_type(tmp_path, backend):
    run(3, tmp_path, empty_tensors, backend)


def splits_on_one_rank(rank, ranks, place, backend):
    start(rank, ranks, place, "gloo", backend)
    received, splits = torch.empty(4), [[2, 2]] * 2 if rank else []
    dist.all_to_all_single(received, torch.arange(4.0) + 10 * rank, *splits)
    assert received.tolist() == [[0, 1, 10, 11], [2, 3, 12, 13]][rank]
    dist.barrier()


@both_backends
def test_split_sizes_on_some_ranks(tmp_path, backend):
    run(2, tmp_path, splits_on_one_rank, backend)


def sparse_does_not_block(rank, ranks, place, name, backend):
    start(rank, ranks, place, name, backend)
    dense = [torch.eye(3) * (rank + step) for step in (0, 1)]
    tensors, total = [t.to_sparse() for t in dense], torch.ones(2)
    if rank:
        wait_until(place)
    works = [dist.all_reduce(t, async_op=True) for t in (tensors[0], total, tensors[1])]
    say(place)
    assert torch.equal(works[2].get_future().wait()[0].to_dense(), torch.eye(3) * 6)
    dist.barrier()  # completes the others
    assert torch.equal(tensors[0].to_dense(), torch.eye(3) * 3) and total.tolist() == [3, 3]


@both_names
@both_backends
def test_an_asynchronous_sparse_all_reduce_returns_at_once(tmp_path, name, backend):
    run(3, tmp_path, sparse_does_not_block, name, backend)


def end(how, place):
    if how == "kill":
        die()
    if how == "destroy":
        dist.irecv(torch.zeros(1), 0, tag=5)  # stays posted
        dist.destroy_process_group()
        wait_until(place + ".done")
    os._exit(0)


def client_ends(rank, ranks, place, backend, how, transport):
    os.environ["HOCKET_TRANSPORT"] = transport
    start(rank, ranks, place, "gloo", backend)
    dist.barrier()
    file_barrier(rank, range(ranks), place)
    x = torch.full((100_000,), float(rank))
    if rank == 2:
        end(how, place)
    if rank == 0:
        standing = dist.irecv(x)
        with pytest.raises(RuntimeError, match="by peer"):
            dist.recv(torch.zeros(1), 2, tag=1)
        with pytest.raises(RuntimeError):
            dist.send(torch.zeros(1), 2)
        say(place)
        standing.wait()
        assert (x == 1).all()
        dist.send(x + 1, 1)
    else:
        wait_until(place)
        dist.send(x, 0)
        dist.recv(x, 0)
        assert (x == 2).all()
    file_barrier(rank, (0, 1), place + ".end")
    say(place + ".done")


@pytest.mark.parametrize(
    ("backend", "how", "transport"),
    [
        ("native", "kill", "auto"),
        ("native", "exit", "tcp"),
        ("native", "destroy", "auto"),
        ("python", "kill", "tcp"),
        ("python", "destroy", "auto"),
    ],
)
def test_a_rank_that_ends_fails_only_what_needs_it(tmp_path, backend, how, transport):
    run(3, tmp_path, client_ends, backend, how, transport, lost=(2,))


def monitored_death(rank, ranks, place, name):
    group = start(rank, ranks, place, name)
    dist.barrier()
    file_barrier(rank, range(ranks), place)
    if rank == 2:
        time.sleep(0.3)
        die()
    text = "Rank 2 failed to pass monitoredBarrier" if rank == 0 else None
    with pytest.raises(RuntimeError, match=text):
        group.monitored_barrier(timedelta(seconds=600))


@both_names
def test_monitored_barrier_notices_a_death(tmp_path, name):
    run(3, tmp_path, monitored_death, name, lost=(2,))


def late_root(rank, ranks, place):
    start(rank, ranks, place, "gloo")
    if rank == 0:
        begin = time.monotonic()
        wait_until(place)
        wait_for(lambda: time.monotonic() > begin + 0.5)
    say(place)
    dist.monitored_barrier(timeout=timedelta(seconds=20 if rank == 0 else 0.05))


def test_monitored_barrier_waits_for_a_late_rank_0(tmp_path):
    run(2, tmp_path, late_root)
