# SPDX-License-Identifier: Apache-2.0
"""Comm.shrink, Comm.grow, Comm.admit and hocket.join."""

from __future__ import annotations

import functools
import os
import re
import signal
from pathlib import Path

import numpy
import pytest
from ranks import ctrl_c, die, run, say, wait_until, when_blocked

import hocket

PAGE = Path(__file__).parents[2] / "docs/guides/python.md"


def total(comm):
    return int(comm.all_reduce(numpy.ones(1))[0])


def shrinking(rank, ranks, place):
    old = hocket.init(rank, ranks, place)
    if rank == 0:
        wait_until(place + "1")
        wait_until(place + "2")
        die()
    say(f"{place}{rank}")
    with pytest.raises(hocket.Broken):
        old.barrier()
    with pytest.raises(hocket.Invalid, match=f"rank {rank}: shrink: step is -1"):
        old.shrink(-1)
    comm, agreement = old.shrink(2**40 + rank)
    with pytest.raises(hocket.Invalid, match="has been destroyed"):
        old.shrink(0)
    with comm:
        return comm.rank, total(comm), agreement


def test_shrink(tmp_path):
    agreement = hocket.Agreement(least=2**40 + 1, most=2**40 + 2, newest=1, old_ranks=(1, 2))
    assert run(3, tmp_path, shrinking, lost=(0,))[1:] == [(0, 2, agreement), (1, 2, agreement)]


def documented_loop(rank, ranks, place):
    def gradient(comm, state):
        if rank == 1 and state[0] == 3:
            die()
        return numpy.array([float(sum(range(12)[comm.rank :: comm.ranks]))])

    names = {"hocket": hocket, "gradient": gradient}
    exec(re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.S)[-1], names)
    comm, state = names["train"](hocket.init(rank, ranks, place), numpy.zeros(2), 6)
    with comm:
        return comm.ranks, state.tolist()


def test_documented_loop(tmp_path):
    assert run(3, tmp_path, documented_loop, lost=(1,))[::2] == [(2, [6, -6 * 66])] * 2


def losing_a_rank_at_the_end(rank, ranks, place, victim, passes):
    """The victim dies in the second barrier, which the rank `passes` completes."""
    os.environ["HOCKET_HOST_KEY"] = f"host{rank}"
    barrier, calls = hocket.Comm.barrier, []

    def last_barrier(comm):
        calls.append(barrier(comm) if len(calls) != 1 else None)
        if len(calls) == 2:
            say(f"{place}{rank}")
            for other in range(ranks):
                wait_until(f"{place}{other}")
            if rank == victim:
                die()
            if rank != passes:
                barrier(comm)

    hocket.Comm.barrier = last_barrier
    names = {"hocket": hocket, "gradient": lambda comm, state: numpy.ones(1)}
    exec(re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.S)[-1], names)
    comm, state = names["train"](hocket.init(rank, ranks, place), numpy.zeros(2), 2)
    with comm:
        return comm.rank, state.tolist()


@pytest.mark.parametrize("passes", [0, 2])
def test_a_death_in_the_last_barrier_loses_no_result(passes, tmp_path):
    program = functools.partial(losing_a_rank_at_the_end, victim=1, passes=passes)
    assert run(3, tmp_path, program, lost=(1,))[::2] == [(0, [2, -6]), (2, [2, -6])]


def interrupted(rank, ranks, place):
    comm = hocket.init(rank, ranks, place)
    if rank == 1:
        wait_until(place)
        with pytest.raises(hocket.NoQuorum, match="excluded this one"):
            comm.shrink()
        return say(place + "1")
    signal.signal(signal.SIGINT, signal.default_int_handler)
    when_blocked(comm._handle._lock.locked, ctrl_c)
    with pytest.raises(KeyboardInterrupt):
        comm.shrink()
    assert not comm._handle._lock.locked(), "the call is still running"
    say(place)
    return wait_until(place + "1")


def test_ctrl_c_cancels_a_shrink(tmp_path):
    run(2, tmp_path, interrupted)


def interrupted_grow(rank, ranks, place, victim):
    comm = hocket.init(rank, ranks, place)
    comm_id = hocket.create_id() if rank == 0 else None
    if rank == victim:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        when_blocked(comm._handle._lock.locked, ctrl_c)
    with pytest.raises(KeyboardInterrupt if rank == victim else hocket.Aborted):
        comm.grow(3, comm_id, init_timeout=3600)
    with comm.shrink()[0] as comm:
        return total(comm)


@pytest.mark.parametrize("victim", [0, 1])
def test_ctrl_c_cancels_a_grow(tmp_path, victim):
    assert run(2, tmp_path, functools.partial(interrupted_grow, victim=victim)) == [2, 2]


def growing(rank, ranks, place):
    id_file = Path(place + ".id")
    if rank == 2:
        wait_until(place)
        with pytest.raises(hocket.Invalid, match="join: id is not 128 bytes"):
            hocket.join(2, 3, b"short")
        comm = hocket.join(2, 3, id_file.read_bytes(), timeout=30)
    else:
        old = hocket.init(rank, 2, place)
        with pytest.raises(hocket.BootFailed):  # nobody comes
            old.grow(3, hocket.create_id() if rank == 0 else None, init_timeout=0.2)
        assert total(old) == 2
        if rank == 0:
            id_file.write_bytes(hocket.create_id())
            say(place)
        comm = old.grow(3, id_file.read_bytes() if rank == 0 else None)
        assert "destroyed" in repr(old)
    with comm:
        return comm.rank, total(comm)


def test_grow(tmp_path):
    assert run(3, tmp_path, growing) == [(0, 3), (1, 3), (2, 3)]


def admitting(rank, ranks, place):
    os.environ["HOCKET_JOIN_DIR"] = str(Path(place).parent)
    if rank == 2:
        wait_until(place)
        os.environ["HOCKET_JOIN"] = "1"
        comm = hocket.init()
    else:
        comm = hocket.init(rank, 2, place)
        assert comm.admit(3) is None
        comm.barrier()
        say(place)
        while comm.ranks < 3:
            comm = comm.admit(3) or comm
    with comm:
        assert comm.admit(3) is None
        return comm.rank, total(comm)


def test_admit(tmp_path):
    tmp_path.chmod(0o700)
    assert run(3, tmp_path, admitting) == [(0, 3), (1, 3), (2, 3)]
