# SPDX-License-Identifier: Apache-2.0
"""Groups made again and again at one store, as under torchrun.

Its agent keeps the store while ranks end and are started again.
"""

from __future__ import annotations

import functools
import multiprocessing
import os
import threading
from datetime import timedelta

import pytest
from ranks import LIMIT_S, Ranks, file_barrier, on_monitored_arrival, run, say, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import hocket  # noqa: E402
import hocket.torch  # noqa: E402
from hocket import _bootstrap  # noqa: E402
from hocket.torch.backend import _rendezvous  # noqa: E402

LIMIT = timedelta(seconds=20)


def serve_store(pipe, _rank):
    store = dist.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
    pipe.send(store.port)
    multiprocessing.parent_process().join()


@pytest.fixture
def port():
    """Of a store that outlives the ranks.

    It has its own process, since a fork would copy the resolver's lock from its server thread.
    """
    with Ranks(1, serve_store) as server:
        assert server.pipes[0].poll(LIMIT_S)
        yield server.pipes[0].recv()


def begin(rank, ranks, port):
    store = dist.TCPStore("127.0.0.1", port, is_master=False)
    dist.init_process_group("hocket", store=store, rank=rank, world_size=ranks, timeout=LIMIT)


def works(rank, ranks, group=None):
    x = torch.tensor([rank + 1.0])
    dist.all_reduce(x, group=group)
    assert x.item() == ranks * (ranks + 1) / 2


def wait_for_all(rank, ranks, port, turn):
    """Who aborts a group ends what the others have not finished yet."""
    store = dist.TCPStore("127.0.0.1", port, is_master=False)
    store.set(f"finished/{turn}/{rank}", "")
    store.wait([f"finished/{turn}/{r}" for r in range(ranks)])


def again(rank, ranks, place, port):
    for turn in range(6):
        begin(rank, ranks, port)
        works(rank, ranks)
        for _ in range(2):  # a group derived from the default one, and one that meets at the store
            works(rank, ranks, dist.new_group())
            works(rank, ranks, dist.new_group(pg_options=hocket.torch.Options()))
        wait_for_all(rank, ranks, port, turn)
        arrive = functools.partial(file_barrier, rank, range(ranks), f"{place}{turn}")
        if rank == turn % ranks:
            arrive()  # an earlier abort would keep a rank from arriving
        else:  # would pass by the keys of an earlier round
            on_monitored_arrival(arrive)
            with pytest.raises(RuntimeError, match=f"Rank {turn % ranks}"):
                hocket.torch.monitored_barrier(timeout=0.05)
        end = dist.destroy_process_group
        if turn % 2:
            end = getattr(dist.distributed_c10d, "_abort_process_group", end)  # torch 2.6
        end()


def test_again(tmp_path, port):
    run(3, tmp_path, again, port)


def crash(rank, ranks, place, port, come):
    if rank in come:
        begin(rank, ranks, port)
        works(rank, ranks)
    os._exit(1)


def ask_alone(rank, ranks, place, port):
    """Ends while it waits for rank 0."""
    if rank:
        store = dist.PrefixStore(
            "cpu/",
            dist.PrefixStore(
                "0/",
                dist.PrefixStore("default_pg", dist.TCPStore("127.0.0.1", port, is_master=False)),
            ),
        )
        with pytest.raises(RuntimeError):
            _rendezvous.ask(store, rank, timedelta(seconds=0.01))


def anew(rank, ranks, place, port):
    """Rank 0 comes once another one has looked into the store."""
    if rank == 0:
        wait_until(place)
    if rank == 1:
        meet = _bootstrap.meet
        _bootstrap.meet = lambda *given: (say(place), meet(*given))[1]
    begin(rank, ranks, port)
    works(rank, ranks)
    dist.destroy_process_group()


def new_place(tmp_path, name):
    (tmp_path / name).mkdir()
    return tmp_path / name


def test_restarted(tmp_path, port):
    """New processes at the store of others that crashed: after they had met, or before."""
    everyone = (0, 1, 2)
    run(3, tmp_path, crash, port, everyone, lost=everyone)
    run(3, new_place(tmp_path, "after a crash"), anew, port)
    run(3, tmp_path, ask_alone, port)
    run(3, new_place(tmp_path, "after a start"), anew, port)


def test_left_already():
    """A rank that has left a round asks for the next one while rank 0 is still in the first."""
    store = dist.HashStore()
    first = _rendezvous.Answers(store, 2, b"first")
    got = []
    thread = threading.Thread(
        target=lambda: got.extend(_rendezvous.ask(store, 1, LIMIT) for _ in range(2))
    )
    thread.start()
    while len(got) < 1:
        first()
    for _ in range(100):
        first()
    second = _rendezvous.Answers(store, 2, b"second")
    while thread.is_alive():
        second()
    assert got == [b"first", b"second"]
