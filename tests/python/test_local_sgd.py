# SPDX-License-Identifier: Apache-2.0
"""hocket.LocalSGD with NumPy: the formula for quadratic losses, ranks with different numbers of
steps, what is refused.
"""

from __future__ import annotations

from functools import partial

import numpy as np
import pytest
from quadratic import EVERY, OUTER, PLACES, RATE, after, best, check_vectors, steep
from ranks import run

import hocket


def of_numpy(rank, ranks, place, transport):
    with hocket.init(transport=transport) as comm:
        for settings in OUTER.values():
            w = PLACES + 20 * (rank + 1)  # all get rank 0's
            v = np.asfortranarray(w.astype(np.float32))
            outer = hocket.LocalSGD(comm, [w, v], EVERY, **settings)
            for meeting in range(1, 11):
                for step in range(1, EVERY + 1):
                    w -= RATE * steep(rank) * (w - best(rank))
                    v -= RATE * steep(rank) * (v - best(rank))
                    assert outer.step() == (step == EVERY)
                expected = after(meeting, PLACES + 20, ranks, **settings)
                assert np.abs(w - expected).max() < 1e-10
                assert np.abs(v - expected).max() < 1e-4


@pytest.mark.parametrize("transport", ["shm", "tcp"])
@pytest.mark.parametrize("ranks", [2, 3, 4])
def test_numpy(tmp_path, ranks, transport):
    run(ranks, tmp_path, of_numpy, transport)


def shared_vectors(rank, ranks, place):
    with hocket.init() as comm:
        check_vectors(rank, np.zeros(1), partial(hocket.LocalSGD, comm))


def test_shared_vectors(tmp_path):
    run(3, tmp_path, shared_vectors)


def uneven(rank, ranks, place):
    """Rank 0 makes 5 steps, rank 1 makes 8: meetings after 3, 6 (5) and 8, the last for one."""
    with hocket.init() as comm:
        x = np.zeros(2)
        outer = hocket.LocalSGD(comm, [x], 3)
        for _ in range(5 + 3 * rank):
            x += rank + 1
            outer.step()
        outer.finish()
        assert (x == (3 + 6) / 2 + (2 + 6) / 2 + 4).all()
        state = outer.state_dict()
        assert (state["steps"], state["since"]) == (8, 0)
        if rank:
            outer.load_state_dict({**state, "steps": 5})
        with pytest.raises(hocket.Invalid, match="rank 1 goes on from step 5, rank 0 from step 8"):
            outer.finish()


def test_uneven(tmp_path):
    run(2, tmp_path, uneven)


def too_few(rank, ranks, place):
    comm = hocket.init()
    x = np.zeros(2)
    outer = hocket.LocalSGD(comm, [x], 2)
    outer.step()
    if rank:
        comm.destroy()
        return
    x += 1
    with pytest.raises(hocket.Broken, match=r"call LocalSGD.finish\(\) on every rank"):
        outer.step()
    assert (x == 1).all()


def test_too_few(tmp_path):
    run(2, tmp_path, too_few)


def refused(rank, ranks, place):
    with hocket.init() as comm:
        x = np.zeros(3)
        for arrays, settings, text in (
            ([x], {"every": 0}, "every is 0"),
            ([x], {"every": 1, "lr": 0}, "lr is 0"),
            ([x], {"every": 1, "momentum": 1}, "momentum is 1"),
            ([], {"every": 1}, "arrays is empty"),
            ([x, np.zeros(3, int)], {"every": 1}, r"arrays\[1\] is no NumPy array of f16"),
            ([x], {"every": 1 + rank}, "rank 1 differs from rank 0 in every"),
            ([x[rank:]], {"every": 1}, "rank 1 differs from rank 0 in the shapes"),
        ):
            with pytest.raises(hocket.Invalid, match=text):
                hocket.LocalSGD(comm, arrays, **settings)
        outer = hocket.LocalSGD(comm, [x], 1)
        other = hocket.LocalSGD(comm, [x[1:]], 1)
        with pytest.raises(hocket.Invalid, match="'values' of this state does not fit"):
            outer.load_state_dict(other.state_dict())


def test_refused(tmp_path):
    run(2, tmp_path, refused)
