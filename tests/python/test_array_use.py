# SPDX-License-Identifier: Apache-2.0
"""Which bytes of its arrays a call touches, when it does, and how long it keeps memory."""

import contextlib
import os
import random
import sys
import weakref

import numpy as np
import pytest
from ranks import ctrl_c, run, say, wait_for, wait_until, when_blocked

import hocket

SIZES = [0, 3, 3000, 400_000]  # elements, for each protocol of a message


def megabytes():
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20


def is_waiting(comm):
    return any(call.waiter for call in comm._handle.pending_calls())


def interrupted(comm, call, *arguments, **keywords):
    when_blocked(lambda: is_waiting(comm), ctrl_c)
    with pytest.raises(KeyboardInterrupt):
        call(*arguments, **keywords)


def only_shared_bytes_order_calls(*_):
    """A receive that waited for an earlier one would get no message."""
    draws = random.Random(1)
    table = np.zeros((6, 8), [("a", "i2"), ("b", "i2"), ("c", "i4")])

    def view():
        x = table[draws.choice(["a", "c", ["b"], ["a", "c"], ["a", "b", "c"]])]
        starts = draws.randrange(6), draws.randrange(8)
        x = x[tuple(slice(i, None, draws.choice([-3, -1, 1, 2, 5])) for i in starts)]
        return x.T if draws.randrange(2) else x

    with hocket.init() as comm:
        overlaps = 0
        for _ in range(400):
            first, second = view(), view()
            table[...] = 0
            first[...] = 1
            marked = table.copy()
            second[...] = 0
            is_shared = (table != marked).any()
            works = [comm.recv(x, 0, tag, async_op=True) for tag, x in enumerate([first, second])]
            sends = [comm.send(np.full_like(second, 2), 0, 1, async_op=True)]
            if not is_shared:
                works[1].wait(10)
            sends.append(comm.send(np.ones_like(first), 0, 0, async_op=True))
            hocket.wait_all(works + sends)
            assert (second == np.full_like(second, 2)).all()
            overlaps += is_shared
        assert 50 < overlaps < 350


def chain_that_nobody_waits_for(rank, _ranks, place):
    """Rank 0's copies must happen while it makes no call."""
    x = np.ones((3, 5), "u8", order="F")
    steps = 5000  # more than a call can have events
    with hocket.init() as comm:
        if rank:
            wait_until(place)
        for step in range(steps):
            comm.all_reduce(x, "max" if step < steps - 10 else "sum", out=x, async_op=True)
        gathered = comm.all_gather(x.T, async_op=True)
        if not rank:
            say(place)
            wait_until(f"{place}.done")
        assert (gathered.wait() == 2**10).all()
        say(f"{place}.done")


def late_wait_writes_nothing(rank, _ranks, _place):
    x = np.zeros(8)
    with hocket.init() as comm:
        if rank:
            return comm.send(np.ones(4), 0)
        work = comm.recv(x[::2], 1, async_op=True)
        wait_for(x[::2].all)
        x[:] = 5
        work.wait()
        assert (x == 5).all()


def other_fields_are_not_sent(rank, _ranks, _place):
    inner = np.dtype([("p", "u1"), ("q", "u2")], align=True)
    table = np.zeros(5, [("id", "i8"), ("x", inner, 2), ("secret", "i8"), ("v", "f4")])
    table[...], table["secret"] = rank + 1, -1
    view = table[["x", "v"]]
    with hocket.init() as comm:
        for given in view, memoryview(view), view.view(np.recarray), view[1]:
            out = np.zeros((2, *np.shape(given)), view.dtype)
            if isinstance(given, memoryview):
                comm.all_gather(given, out=memoryview(out))
            else:
                comm.all_gather(given, out=out)
            assert 255 not in out.tobytes() and (out["x"]["q"][1] == 2).all()
        comm.broadcast(memoryview(view))
        assert (table["id"] == rank + 1).all() and (table["v"] == 1).all()


def interrupted_receives(rank, _ranks, _place, transport):
    cases = [*((size, 1, 1) for size in SIZES), (3, hocket.ANY_SOURCE, 1), (SIZES[-1], 1, 2)]
    with hocket.init(transport=transport) as comm:
        for size, source, step in cases:
            next_size = size + step - 1
            if rank:
                comm.barrier()
                comm.send(np.full(next_size, 7.0), 0)
                continue
            lost, got = np.zeros(size * step), np.zeros(next_size)
            interrupted(comm, comm.recv, lost[::step], source)
            assert not comm._handle.pending_calls()
            comm.barrier()
            assert comm.recv(got, 1) == 1 and (got == 7).all() and not lost.any()


def interrupted_objects_and_sends(rank, _ranks, _place):
    with hocket.init() as comm:
        if rank:
            comm.barrier()
            comm.send_object("next", 0)
            comm.send(np.ones(2), 0)
            for size in SIZES[1:]:
                assert comm.recv(x := np.zeros(size), 0) == 0 and (x == 1).all()
            assert (comm.recv_object(0) == 1).all()
            return
        x, lost = np.ones(SIZES[-1]), np.zeros(2)
        interrupted(comm, comm.recv_object, 1)
        interrupted(comm, comm.sendrecv, x[: SIZES[1]], 1, 1, out=lost)
        interrupted(comm, comm.send, x[: SIZES[2]], 1)
        interrupted(comm, comm.send, x, 1)
        interrupted(comm, comm.send_object, x, 1)
        x[:] = 0
        comm.barrier()
        assert comm.recv_object(1) == "next"
        assert comm.recv(x[:2], 1) == 1 and x[:2].all() and not lost.any()


def messages_just_after_an_interrupt(rank, _ranks, place):
    """The wait has not noticed the signal yet, and Python would raise right after the call."""
    large, x = np.arange(50_000), np.zeros(4)
    with hocket.init() as comm:
        exchanges = [
            (lambda: comm.send(np.ones(2), 0), lambda: comm.recv(x[::2]) == 1 and x[2] == 1),
            (lambda: comm.send_object("a", 0), lambda: comm.recv_object(1) == "a"),
            (lambda: comm.send_object(large, 0), lambda: (comm.recv_object() == large).all()),
            (lambda: comm.send(7, 0), lambda: comm.sendrecv(0, None, 1) == 7),
            (lambda: comm.send(1.0, 0, 1), lambda: hocket.wait_any(works) == 0),
        ]
        works = [] if rank else [comm.recv(np.zeros(1), 1, 1, async_op=True)]
        for i, (send, receive) in enumerate(exchanges):
            if rank:
                wait_until(f"{place}{i}")
                send()
                continue
            when_blocked(lambda: is_waiting(comm), lambda i=i: (ctrl_c(), say(f"{place}{i}")))
            with pytest.raises(KeyboardInterrupt):
                receive()
            x[:] = 0
            assert receive()
        if rank:
            comm.send(5, 0)
            wait_until(place)
            return comm.recv(np.zeros(1, int), 0)
        interrupted(comm, comm.sendrecv, 0, 1, 1)  # only its send is left
        say(place)
        assert comm.sendrecv(0, None, 1) == 5


def destroy_after_a_cancelled_receive(rank, _ranks, place):
    with hocket.init() as world:
        comm = world.dup()
        if rank:
            return wait_until(place)
        interrupted(comm, comm.recv, np.zeros(1), 1)
        comm.destroy()
        say(place)


def held_back_calls(rank, _ranks, _place):
    x = np.zeros(8)
    with hocket.init() as comm:
        comm.recv(x[::2], 0, async_op=True)
        with pytest.raises(hocket.Timeout, match="holds back"):
            comm.send(x[::4], 0, 1, async_op=True, timeout=0.2).wait()


def small_calls_pin_no_large_buffer(*_):
    matrix, small = np.ones((2048, 2048)).T, np.zeros((30, 2 * 10_000))
    with hocket.init() as comm:
        before, works = megabytes(), []
        for i in range(30):
            comm.all_reduce(matrix, out=matrix)
            works.append(comm.recv(small[i, : 20 if i % 2 else None : 2], 0, async_op=True))
        assert megabytes() - before < 3 * 32
        comm.abort()


def finished_sends_beside_standing_receives(*_):
    with hocket.init() as comm:
        for tag in range(1, 500):
            comm.recv(np.zeros(1), 0, tag, async_op=True)
        sent = []
        for _ in range(300):
            sent.append(weakref.ref(x := np.ones(4)))
            comm.send(x, 0, async_op=True)
            comm.recv(np.zeros(4), 0)
            assert sum(ref() is not None for ref in sent) <= 3
        comm.abort()


def integers_that_fit_no_output(rank, _ranks, _place):
    with hocket.init() as comm:
        out = np.full((), 9)
        for value, op in (2**62, "sum"), (2**32, "prod"), (rank, "avg"):
            with pytest.raises(hocket.Invalid, match=f"rank {rank}: .* no 64-bit integer"):
                comm.all_reduce(value, op, out=out)
            assert out == 9
        assert comm.all_reduce(-(2**62), out=out) == -(2**63)
        assert comm.all_reduce(np.int64(3) if rank else 0) == 3
        with pytest.raises(hocket.Invalid, match="init: rank is 0 of 4294967297"):
            hocket.init(0, 2**32 + 1, _place)
        for call in (
            lambda: comm.split(2**32),
            lambda: comm.split(0, -(2**31) - 1),
            lambda: comm.group([rank + 2**32]),
            lambda: comm.group([rank], 2**32),
        ):
            with pytest.raises(hocket.Invalid, match=f"rank {rank}: .* integer of 32 bits"):
                call()


def unlike_integer_calls(rank, _ranks, _place):
    others = (1, "avg"), (1, "prod"), (np.int64(1), "avg"), (np.ones(2, int), "sum"), (1.0, "sum")
    with hocket.init() as world:
        for other in others:
            with world.dup() as comm, pytest.raises(hocket.Mismatch, match="integer scalar"):
                comm.all_reduce(*(other if rank else (1, "sum")))
            world.barrier()


def rows_that_cannot_be_told(rank, _ranks, _place):
    rows = np.zeros(2, [("a_long_name", "i4"), ("another_long_name", "f8")])
    error, text = (hocket.Aborted, None) if rank else (hocket.Mismatch, "numpy.empty")
    own = rows if rank else np.array([])
    with hocket.init() as comm:
        assert (comm.all_gather_v(own, out=np.ones_like(rows)) == rows).all()
        assert comm.scatter_v([np.array([]), rows]).dtype == rows.dtype
        with pytest.raises(error, match=text):
            comm.all_gather_v(own)
            comm.barrier()


def good_exit(rank, _ranks, place):
    for i, code in enumerate([0, None, 3]):
        with contextlib.suppress(SystemExit), hocket.init() as comm:
            if rank:
                comm.send_object(i, 0, async_op=True)
                say(f"{place}{i}")
                sys.exit(code)
            wait_until(f"{place}{i}")
            with pytest.raises(hocket.Broken) if code else contextlib.nullcontext():
                assert comm.recv_object(tag=bool(code)) == i


@pytest.mark.parametrize(
    "body, ranks",
    [
        (only_shared_bytes_order_calls, 1),
        (chain_that_nobody_waits_for, 2),
        (late_wait_writes_nothing, 2),
        (other_fields_are_not_sent, 2),
        (interrupted_objects_and_sends, 2),
        (messages_just_after_an_interrupt, 2),
        (destroy_after_a_cancelled_receive, 2),
        (held_back_calls, 1),
        (small_calls_pin_no_large_buffer, 1),
        (finished_sends_beside_standing_receives, 1),
        (integers_that_fit_no_output, 2),
        (unlike_integer_calls, 2),
        (rows_that_cannot_be_told, 2),
        (good_exit, 2),
    ],
)
def test(body, ranks, tmp_path):
    run(ranks, tmp_path, body)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("transport", ["shm", "tcp"])
def test_interrupted_receives(transport, tmp_path):
    run(2, tmp_path, interrupted_receives, transport)
