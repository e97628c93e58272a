# SPDX-License-Identifier: Apache-2.0
"""hocket.torch.LocalSGD: the formula for quadratic losses with two backends, 16-bit parameters, a
checkpoint between two meetings.
"""

from __future__ import annotations

import io

import numpy as np
import pytest
from quadratic import EVERY, OUTER, PLACES, RATE, after, best, check_vectors, steep
from ranks import run, start, stop

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import hocket.torch  # noqa: E402


def of_torch(rank, ranks, place, backend, transport):
    start(rank, ranks, place, name=backend, transport=transport)
    a, c = torch.tensor(steep(rank)), torch.tensor(best(rank))
    for settings in OUTER.values():
        w = torch.nn.Parameter(torch.tensor(PLACES + 20 * (rank + 1)))
        unused = torch.nn.Parameter(torch.full((3,), rank + 5.0))
        frozen = torch.nn.Parameter(torch.full((3,), rank + 7.0), requires_grad=False)
        inner = torch.optim.SGD([w, unused], lr=RATE)
        outer = hocket.torch.LocalSGD(iter([w, unused, frozen]), every=EVERY, **settings)
        for meeting in range(1, 11):
            for step in range(1, EVERY + 1):
                inner.zero_grad()
                (a / 2 * (w - c) ** 2).sum().backward()
                inner.step()
                assert outer.step() == (step == EVERY)
            expected = after(meeting, PLACES + 20, ranks, **settings)
            assert np.abs(w.detach().numpy() - expected).max() < 1e-10
        assert (unused == 5).all() and (frozen == 7).all()
        assert len(outer.state_dict()["start"]) == 2
        frozen.requires_grad_()
        with pytest.raises(hocket.Invalid, match="was frozen before"):
            outer.finish()
    stop()


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    "backend, transport", [("hocket", "shm"), ("hocket", "tcp"), ("gloo", None)]
)
@pytest.mark.parametrize("ranks", [2, 4])
def test_torch(tmp_path, ranks, backend, transport):
    run(ranks, tmp_path, of_torch, backend, transport)


def shared_vectors(rank, ranks, place):
    start(rank, ranks, place)
    with torch.no_grad():
        check_vectors(rank, torch.nn.Parameter(torch.zeros(1).double()), hocket.torch.LocalSGD)
    stop()


def test_shared_vectors(tmp_path):
    run(3, tmp_path, shared_vectors)


def small_moves(rank, ranks, place):
    """One rank of four moves by the last place of a 16-bit number: the f32 behind it adds that
    up.
    """
    start(rank, ranks, place)
    for dtype, last in ((torch.bfloat16, 2**-7), (torch.float16, 2**-10)):
        w = torch.nn.Parameter(torch.full((3,), 1.5, dtype=dtype))
        outer = hocket.torch.LocalSGD([w], every=1)
        for _ in range(40):
            if rank == 2:
                w.data -= last
            outer.step()
        assert (w == 1.5 - 10 * last).all()
    stop()


def test_small_moves(tmp_path):
    run(4, tmp_path, small_moves)


def resumed(rank, ranks, place):
    """Adam and DiLoCo, saved between two meetings: the same bits as without the break."""
    start(rank, ranks, place)

    def fresh():
        model = torch.nn.Sequential(torch.nn.Linear(4, 8), torch.nn.Tanh(), torch.nn.Linear(8, 2))
        inner = torch.optim.Adam(model.parameters(), lr=0.01)
        return model, inner, hocket.torch.LocalSGD(model.parameters(), every=5, **hocket.DILOCO)

    def train(model, inner, outer, steps):
        for step in steps:
            of_step = torch.Generator().manual_seed(step * ranks + rank)
            inner.zero_grad()
            model(torch.randn(6, 4, generator=of_step)).square().mean().backward()
            inner.step()
            outer.step()

    whole, file = fresh(), io.BytesIO()
    train(*whole, range(13))
    torch.save([part.state_dict() for part in whole], file)
    train(*whole, range(13, 32))
    file.seek(0)
    again = fresh()
    for part, state in zip(again, torch.load(file)):
        part.load_state_dict(state)
    train(*again, range(13, 32))
    for a, b in zip(whole[0].parameters(), again[0].parameters()):
        assert torch.equal(a, b)
    stop()


def test_resumed(tmp_path):
    run(3, tmp_path, resumed)
