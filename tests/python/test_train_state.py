# SPDX-License-Identifier: Apache-2.0
"""Local SGD with NumPy: replaced weights and copies. Also the notice about HOCKET_WIRE."""

import copy
import itertools
import os
import pickle
import warnings

import numpy as np
import pytest
from ranks import run

import hocket

START, GOAL = np.random.default_rng(0).normal(size=(2, 20, 30)).astype("f4")


def create(comm):
    weights = START.copy()
    arrays = [weights, np.zeros(0)]
    return weights, hocket.LocalSGD(comm, arrays, 4, **hocket.DILOCO)


def descend(weights, outer, steps):
    for _ in range(steps):
        weights -= 0.01 * (1 + outer.comm.rank) * (weights - GOAL)
        outer.step()
    return weights


def replaced(comm):
    for before, diverged in itertools.product((0, 3, 4, 9), (False, True)):
        weights, outer = create(comm)
        if diverged:
            weights[0] = np.nan
        descend(weights, outer, before)[...] = GOAL
        with pytest.warns(UserWarning, match="replaced on 2 of 2 ranks.*detect_replacement=False"):
            assert (descend(weights, outer, 8) == GOAL).all()


def replaced_on_one_rank(comm):
    for resets in (False, True):
        weights, outer = create(comm)
        descend(weights, outer, 6)
        if comm.rank == 0:
            weights[...] = GOAL
        if not resets:
            with pytest.raises(hocket.Invalid, match="replaced on rank 0 but not on rank 1"):
                outer.finish()
        outer.reset()
        assert (descend(weights, outer, 4) == GOAL).all()


def slightly_changed_on_one_rank(comm):
    for every, change in itertools.product((1, 8), (1, 0.03, 1e-9)):
        weights = START.astype("f8")
        goal, outer = weights + change * GOAL, hocket.LocalSGD(comm, [weights], every)
        if comm.rank == 1:
            weights[...] = goal
        with pytest.raises(hocket.Invalid, match="replaced on rank 1 but not on rank 0"):
            for _ in range(8):
                weights -= 2e-4 * (weights - goal)
                outer.step()
    for before, scale in ((0, 1.00001), (6, 1.2)):  # no step follows
        weights, outer = create(comm)
        descend(weights, outer, before)
        if comm.rank == 1:
            weights *= scale
        with pytest.raises(hocket.Invalid, match="replaced on rank 1 but not on rank 0"):
            outer.finish()


def unrelated_weights_on_one_rank(comm):
    for before, saves in itertools.product((0, 5, 8), (False, True)):
        weights, outer = create(comm)
        descend(weights, outer, before)
        if comm.rank == 1:
            weights[...] = GOAL[::-1]
        descend(weights, outer, 2)
        if saves:
            outer.load_state_dict(outer.state_dict())
        with pytest.raises(hocket.Invalid, match="replaced on rank 1 but not on rank 0"):
            descend(weights, outer, 2)


def related_weights_on_one_rank(comm):
    weights, outer = create(comm)
    for step in range(11):
        weights *= 1.5 if (step, comm.rank) == (9, 1) else 1.0001
        outer.step()
    with pytest.raises(hocket.Invalid, match="replaced on rank 1 but not on rank 0"):
        outer.step()


def other_rounding_on_one_rank(comm):
    weights, outer = create(comm)
    descend(weights, outer, 4)
    if comm.rank == 1:
        outer._start[0][...] = np.nextafter(outer._start[0], np.float32(np.inf))
    assert np.isfinite(descend(weights, outer, 8)).all()


def noisy_steps(comm):
    """On separable data, the lengths of a classifier's steps span many orders of magnitude."""
    for every in (1, 2, 8):
        random, weights = np.random.default_rng([every, comm.rank]), 3 * GOAL[0].astype("f8")
        outer = hocket.LocalSGD(comm, [weights], every)
        for x in random.normal(size=(80 + comm.rank, len(weights))):
            label = np.sign(x @ GOAL[0])
            weights += 0.01 * label * x / (1 + np.exp(label * x @ weights))
            outer.step()
        outer.finish()


def states_of_other_ranks(comm):
    weights, outer = create(comm)
    first = outer.state_dict()
    descend(weights, outer, 2)
    state = outer.state_dict()
    state["values"][0] = comm.broadcast(state["values"][0])
    outer.load_state_dict(state)
    with pytest.raises(hocket.Invalid, match="all ranks loaded the same state"):
        descend(weights, outer, 2)
    first["start"][0] += comm.rank
    outer.load_state_dict(first)
    with pytest.raises(hocket.Invalid, match="rank 1 goes on from other weights than rank 0"):
        outer.finish()
    outer.reset()
    for _ in range(4):  # the same data give the same state
        weights += 1
        outer.step()
        outer.load_state_dict(outer.state_dict())


def sparse_states(comm):
    """The ranks' own states differ only in elements that are not sampled."""
    weights, outer = create(comm)
    for _ in range(4):
        weights *= 0.999
        weights[0, 7] += comm.rank
        outer.step()
        outer.load_state_dict(outer.state_dict())


def detection_off(comm):
    weights = np.ones(8)
    outer = hocket.LocalSGD(comm, [weights], 3, lr=0.5, detect_replacement=False)
    weights, outer = copy.deepcopy((weights, outer))
    for value in (1.001, 9, 9):
        weights[...] = value
        outer.step()
        outer.state_dict()
    assert (weights == 5).all()
    with pytest.raises(hocket.Invalid, match="differs from rank 0 in detect_replacement"):
        hocket.LocalSGD(comm, [weights], 3, detect_replacement=comm.rank == 0)


def bursts(comm):
    """Accumulation is no replacement, and jumps that recur stop counting as one."""
    for quiet_step, expected in ((0, 0), (0.001, 3)):
        weights, outer = create(comm)
        with warnings.catch_warnings(record=True) as seen:
            warnings.filterwarnings("always", "LocalSGD: the weights seem")
            for step in range(1, 65):
                weights += quiet_step if step % 8 else 10 * (-1) ** (step // 8)
                outer.step()
        assert len(seen) == expected


def warmup(comm):
    """A rising learning rate multiplies a bias that started at zero, which is no replacement."""
    weights, bias = START.copy(), np.zeros(30)
    outer = hocket.LocalSGD(comm, [weights, bias], 2, **hocket.DILOCO)
    for rate in (1e-6, 1e-3):
        weights += rate
        bias += rate
        outer.step()
    assert bias == pytest.approx(0.7 * 1.9 * 1.001e-3)


def rebound(comm):
    weights, outer = create(comm)
    with pytest.warns(UserWarning, match="update them in place"):
        descend(weights.copy(), outer, 8)
    bias = np.zeros(3)
    outer = hocket.LocalSGD(comm, [bias, weights], 4)
    with pytest.raises(hocket.Invalid, match="rank 0 has new parameter objects"):
        for _ in range(4):
            bias += 1
            weights = weights - 1
            outer.step()


def copies(comm):
    pair = create(comm)
    descend(*pair, 6)
    copied, loaded = copy.deepcopy(pair), pickle.loads(pickle.dumps(pair))
    with pytest.raises(hocket.Invalid, match="set the attribute comm after loading$"):
        loaded[1].finish()
    loaded[1].comm = comm
    expected = descend(*pair, 7)
    assert (descend(*copied, 7) == expected).all()
    assert (descend(*loaded, 7) == expected).all()
    state = pair[1].state_dict()
    state["version"] += 1
    with pytest.raises(hocket.Invalid, match="format version 2"):
        pair[1].load_state_dict(state)


def with_comm(_rank, _ranks, _place, case):
    warnings.filterwarnings("error", "LocalSGD")
    with hocket.init() as comm:
        case(comm)


@pytest.mark.parametrize(
    "case",
    [
        replaced,
        replaced_on_one_rank,
        slightly_changed_on_one_rank,
        unrelated_weights_on_one_rank,
        related_weights_on_one_rank,
        other_rounding_on_one_rank,
        noisy_steps,
        states_of_other_ranks,
        sparse_states,
        detection_off,
        bursts,
        warmup,
        rebound,
        copies,
    ],
)
def test_local_sgd_state(tmp_path, case):
    run(2, tmp_path, with_comm, case)


def two_communicators(rank, ranks, place, variable, options):
    os.environ["HOCKET_WIRE"] = variable
    for i in range(2):
        with hocket.init(rank, ranks, f"{place}{i}", **options) as comm, comm.dup() as other:
            other.all_reduce(np.ones(20000, "f4"))


@pytest.mark.parametrize(
    ("variable", "options", "notices"),
    [
        ("int8", {"transport": "tcp"}, 1),
        ("int8", {"transport": "shm"}, 0),
        ("int8", {"transport": "tcp", "wire": "off"}, 0),
        ("off", {"transport": "tcp", "wire": "int8"}, 0),
    ],
)
def test_lossy_format_notice(tmp_path, capfd, variable, options, notices):
    run(2, tmp_path, two_communicators, variable, options)
    assert capfd.readouterr().err.count("can stop learning") == notices
