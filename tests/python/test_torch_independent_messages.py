# SPDX-License-Identifier: Apache-2.0
"""In Gloo's place, sends and receives wait for no other call on their tensor, and delay none.

Each case is a program of three ranks. A file tells a rank that another has made its calls.
"""

from __future__ import annotations

import itertools
import os
import threading
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any, NamedTuple

import pytest

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import ranks as launcher  # noqa: E402
from contract import both_backends, run_on_backend, start  # noqa: E402

RANKS = 3
COUNTS = (2, 3000, 300_000)  # within one message, eager, and by rendezvous
INDEXED = 70  # pending calls, from which the library searches trees


class Case(NamedTuple):
    rank: int
    count: int
    place: str
    other_group: Any
    strided: tuple[bool, bool]

    def views(self, value: float) -> tuple[Any, Any]:
        """Returns two tensors of `count` elements with the same memory."""
        memory = torch.full((self.count,), float(value))
        first, second = (memory.view(2, -1).t() if s else memory for s in self.strided)
        return first, second

    def new(self, value: float) -> Any:
        return torch.full((self.count,), float(value))

    def send(self, value: float, destination: int, tag: int = 0) -> None:
        dist.send(self.new(value), destination, tag=tag)

    def expect(self, value: float, source: int, tag: int = 0) -> None:
        dist.recv(x := self.new(-1), source, tag=tag)
        assert x.eq(value).all()

    def after_rank_0(self, issue: Callable[[], Any]) -> Any:
        """Only rank 0 calls `issue`, and the others return after that."""
        if self.rank:
            return launcher.wait_until(self.place)
        result = issue()
        launcher.say(self.place)
        return result


def request_and_reply(c: Case) -> None:
    x, y = c.views(1)
    if c.rank == 0:
        reply = dist.irecv(x, 1)
        dist.send(y, 1)
        reply.wait()
        assert x.eq(2).all()
    elif c.rank == 1:
        c.expect(1, 0)
        c.send(2, 0)


def ring(c: Case) -> None:
    x, y = c.views(c.rank)
    previous = (c.rank - 1) % RANKS
    ops = [dist.P2POp(dist.isend, x, (c.rank + 1) % RANKS), dist.P2POp(dist.irecv, y, previous)]
    for work in dist.batch_isend_irecv(ops):
        work.wait()
    assert x.eq(previous).all()


def collective_during_send(c: Case, group: Any = None) -> None:
    x, y = c.views(c.rank + 1)
    sending = None if c.rank else dist.isend(x, 1)
    dist.all_reduce(y, group=group)
    assert y.eq(6).all()
    c.after_rank_0(lambda: None)
    if sending:
        sending.wait()
    elif c.rank == 1:
        c.expect(1, 0)


def collective_of_other_group_during_send(c: Case) -> None:
    collective_during_send(c, c.other_group)


def collective_during_granted_send(c: Case) -> None:
    x, y = c.views(c.rank + 1)
    work = dist.irecv(got := c.new(0), 0) if c.rank == 1 else None
    dist.barrier()
    work = work if c.rank else dist.isend(x, 1)
    dist.broadcast(y, 2, group=c.other_group)
    if work:
        work.wait()
    assert x.eq(3).all() and (c.rank != 1 or got.eq(1).all())


def receive_during_send(c: Case, group: Any = None) -> None:
    x, y = c.views(1)

    def overwrite() -> Any:
        sending = dist.isend(x[1:], 1)
        (thread := threading.Thread(target=dist.recv, args=(y, 2, group))).start()
        thread.join()
        assert y.eq(2).all()
        return sending

    if c.rank == 2:
        dist.send(c.new(2), 0, group)
    if sending := c.after_rank_0(overwrite):
        sending.wait()
    elif c.rank == 1:
        dist.recv(got := torch.zeros(x[1:].shape), 0)
        assert got.eq(1).all()


def receive_of_other_group_during_send(c: Case) -> None:
    receive_during_send(c, c.other_group)


def send_during_receive(c: Case) -> None:
    x, y = c.views(1)
    works = c.after_rank_0(lambda: [dist.irecv(x, 1, c.other_group), dist.isend(y, 1)])
    if c.rank == 1:
        dist.send(c.new(2), 0, c.other_group)
    if works:
        works[0].wait()
    dist.barrier()
    if works:
        works[1].wait()
    elif c.rank == 1:
        c.expect(1, 0)


def calls_during_receive(c: Case) -> None:
    """The posted receive finally takes a short message, which leaves the rest as it is then."""
    x, y = c.views(1)
    posted = None if c.rank else dist.irecv(x, 1)
    dist.all_reduce(y)
    assert y.eq(3).all()
    if c.rank == 2:
        c.send(4, 0)
    if posted:
        dist.recv(y, 2)
    dist.barrier()
    if c.rank == 1:
        dist.send(torch.tensor([5.0]), 0)
    if posted:
        posted.wait()
        assert x.flatten().tolist() == [5] + [4] * (c.count - 1)


def messages_during_collective(c: Case) -> None:
    """The root calls the broadcast only after both messages."""
    x, y = c.views(1)
    if c.rank == 1:
        c.expect(1, 0)
        c.send(2, 0)
        launcher.wait_until(c.place)
        x.fill_(3)
    broadcast = dist.broadcast(x, 1, async_op=True)
    if c.rank == 0:
        dist.send(y, 1)
        dist.recv(y, 1)
        assert y.eq(2).all()
        launcher.say(c.place)
    broadcast.wait()
    assert x.eq(3).all()


def send_during_collective(c: Case) -> None:
    x, y = c.views(1)
    works = c.after_rank_0(lambda: [dist.all_reduce(x, async_op=True), dist.isend(y, 1)])
    works[0].wait() if works else dist.all_reduce(x)
    dist.barrier()
    if works:
        works[1].wait()
    elif c.rank == 1:
        c.expect(1, 0)


def receive_into_input(c: Case) -> None:
    """Gloo copies these inputs at once. The late ranks wait only if the message can overtake."""
    for posts_first, gathers in itertools.product((False, True), repeat=2):
        x = torch.ones(c.count if gathers else RANKS * c.count)
        y = x[: c.count].view(2, -1).t() if c.strided[1] else x[: c.count]
        output = torch.zeros(RANKS * c.count if gathers else c.count)
        collective = dist.all_gather_into_tensor if gathers else dist.reduce_scatter_tensor
        place = f"{c.place}-{posts_first}-{gathers}"
        if c.rank == 0:
            receiving = dist.irecv(y, 1) if posts_first else None
            work = collective(output, x, async_op=True)
            receiving = receiving or dist.irecv(y, 1)
            launcher.say(place)
            receiving.wait()
        else:
            launcher.wait_until(place)
            sending = dist.isend(c.new(5), 0) if c.rank == 1 else None
            if sending and (c.count == 2 * COUNTS[0] or (posts_first and not c.strided[1])):
                sending.wait()
                sending = None
            work = collective(output, x, async_op=True)
            if sending:
                sending.wait()
        work.wait()
        assert output.eq(1 if gathers else RANKS).all() and y.eq(1 if c.rank else 5).all()


def receives_of_one_source(c: Case) -> None:
    x, y = c.views(0)
    works = c.after_rank_0(lambda: [dist.irecv(x, 1), dist.irecv(y, 1)])
    if c.rank == 1:
        works = [dist.isend(c.new(1), 0), dist.isend(torch.tensor([2.0]), 0)]
    for work in reversed(works or []):
        work.wait()
    assert c.rank or x.flatten().tolist() == [2] + [1] * (c.count - 1)


def named_receive_wins(c: Case) -> None:
    works = c.after_rank_0(lambda: [dist.irecv(c.views(0)[0]), dist.irecv(c.views(0)[1], 1)])
    if c.rank == 1:
        c.send(1, 0)
    if works:
        works[1].wait()
    dist.barrier()
    if c.rank == 2:
        c.send(2, 0)
    if works:
        works[0].wait()
        assert [work.result()[0].flatten()[-1] for work in works] == [2, 1]


CASES = (
    request_and_reply,
    ring,
    collective_during_send,
    collective_of_other_group_during_send,
    collective_during_granted_send,
    receive_during_send,
    receive_of_other_group_during_send,
    send_during_receive,
    calls_during_receive,
    messages_during_collective,
    send_during_collective,
    receive_into_input,
    receives_of_one_source,
    named_receive_wins,
)


def all_cases(rank: int, ranks: int, place: str, backend: str, settings: dict[str, str]) -> None:
    os.environ.update(settings)
    start(rank, ranks, place, "gloo", backend)
    other_group, numbers = dist.new_group(), itertools.count()

    def run(counts: tuple[int, ...]) -> None:
        layouts = itertools.product((False, True), repeat=2)
        for strided, count, case in itertools.product(layouts, counts, CASES):
            try:
                case(Case(rank, 2 * count, f"{place}{next(numbers)}", other_group, strided))
            except AssertionError as error:
                raise AssertionError(f"{case.__name__}, {count}, strided {strided}") from error
            dist.barrier()

    run(COUNTS)
    posted = [dist.irecv(torch.zeros(1), (rank - 1) % ranks, tag=1) for _ in range(INDEXED)]
    run(COUNTS[1:2])
    for work in [dist.isend(torch.zeros(1), (rank + 1) % ranks, tag=1) for _ in posted] + posted:
        work.wait()


@pytest.mark.sampled(2)
@both_backends
@pytest.mark.parametrize(
    "settings",
    [{}, {"HOCKET_TRANSPORT": "tcp"}, {"HOCKET_SINGLE_COPY": "on"}],
    ids=["shm", "tcp", "cma"],
)
def test_messages_hold_nothing_back(tmp_path: Path, backend: str, settings: dict[str, str]) -> None:
    run_on_backend(RANKS, tmp_path, all_cases, backend, settings)


def message_before_named_receive(rank: int, ranks: int, place: str, backend: str) -> None:
    start(rank, ranks, place, "gloo", backend)
    for turn in range(20):
        anyone, named = torch.zeros(1), torch.zeros(1)
        works = [] if rank else [dist.irecv(anyone)]
        if rank:
            works.append(dist.isend(torch.ones(1), 0))
            launcher.say(f"{place}{turn}")
        else:
            while not os.path.exists(f"{place}{turn}.said"):
                os.sched_yield()
            works.append(dist.irecv(named, 1))
        dist.barrier()
        if rank:
            dist.send(torch.full((1,), 2.0), 0)
        for work in works:
            work.wait()
        assert rank or (anyone.item(), named.item()) == (1, 2)
        dist.barrier()


@both_backends
def test_a_named_receive_takes_no_message_that_came_before_it(tmp_path: Path, backend: str) -> None:
    run_on_backend(2, tmp_path, message_before_named_receive, backend)


def held_back(rank: int, ranks: int, place: str, backend: str, strided: bool) -> None:
    """Rank 1 would receive only after the all_reduce."""
    group = start(rank, ranks, place, "hocket", backend)
    if rank:
        return launcher.wait_until(place)
    group.set_timeout(timedelta(milliseconds=200))
    x = torch.ones(2, 2)
    dist.isend(x, 1)
    with pytest.raises(RuntimeError, match=r"send #\d .* holds back .* the same memory"):
        dist.all_reduce(x.t() if strided else x)
    launcher.say(place)


@both_backends
@pytest.mark.parametrize("strided", [False, True])
def test_the_name_hocket_explains_a_hold(tmp_path: Path, backend: str, strided: bool) -> None:
    run_on_backend(2, tmp_path, held_back, backend, strided)
