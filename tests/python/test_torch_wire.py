# SPDX-License-Identifier: Apache-2.0
"""Gradients of DistributedDataParallel in wire formats, by hocket.torch.wire_hook. Over TCP each
rank counts as a host, so all that is large is encoded.
"""

from __future__ import annotations

import io
import warnings

import pytest
from ranks import run, start, stop

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")
from contract import flat, same_everywhere  # noqa: E402
from torch import nn  # noqa: E402
from torch.nn.parallel import DistributedDataParallel as DDP  # noqa: E402

import hocket  # noqa: E402
import hocket.torch  # noqa: E402
from hocket.torch import WireState, wire_hook  # noqa: E402

RANKS = 3
STEPS = 20
# By how much 20 steps move the parameters elsewhere than plain DDP does, of all they move.
FORMATS = {"off": 1e-5, "f16": 1e-4, "bf16": 1e-3, "int8": 5e-3, "int4": 0.05, "onebit": 0.4}
FORMATS["fp8"] = 0.02


# ---- Training


def network():
    torch.manual_seed(5)
    return nn.Sequential(
        nn.Linear(40, 64),
        nn.LayerNorm(64),
        nn.Tanh(),
        nn.Linear(64, 64),
        nn.Tanh(),
        nn.Linear(64, 3),
    )


def train(model, optimizer, steps):
    """Different data on each rank, the same in each run."""
    for step in steps:
        of_step = torch.Generator().manual_seed(100 * step + dist.get_rank())
        x, y = torch.randn(8, 40, generator=of_step), torch.randn(8, 3, generator=of_step)
        optimizer.zero_grad()
        nn.functional.mse_loss(model(x), y).backward()
        optimizer.step()


def trained(state, steps=range(STEPS), hook=wire_hook, **more):
    model = DDP(network(), bucket_cap_mb=0.01, **more)
    if state is not None:
        model.register_comm_hook(state, hook)
    train(model, torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9), steps)
    return flat(model)


def formats(rank, ranks, place):
    start(rank, ranks, place, transport="tcp")
    initial, plain = flat(network()), trained(None)
    found = {}
    for wire in FORMATS:
        for feedback in (True, False):
            result = trained(WireState(wire, feedback=feedback))
            assert same_everywhere(result), wire
            found[wire, feedback] = ((result - plain).norm() / (plain - initial).norm()).item()
    stop()
    return found


def test_formats(tmp_path):
    found = run(RANKS, tmp_path, formats)[0]
    for wire, limit in FORMATS.items():
        assert found[wire, True] < limit, found
        assert wire == "off" or found[wire, True] > 1e-6, found  # it has been encoded
    for wire in ("int4", "onebit"):
        assert found[wire, True] < 0.5 * found[wire, False], found


def elsewhere(state, bucket):
    """The hook of a program that has other defaults for its tensors."""
    torch.set_default_dtype(torch.bfloat16)
    try:
        with torch.device("meta"):
            return wire_hook(state, bucket)
    finally:
        torch.set_default_dtype(torch.float32)


def defaults(rank, ranks, place):
    start(rank, ranks, place, transport="tcp")
    for wire in FORMATS:
        state = WireState(wire)
        result = trained(state, hook=elsewhere)
        assert all(t.dtype == torch.float32 for t in state._lost.values())
        assert torch.equal(result, trained(WireState(wire))), wire
    stop()


@pytest.mark.slow
def test_defaults(tmp_path):
    run(RANKS, tmp_path, defaults)


def resumed(rank, ranks, place):
    """With find_unused_parameters DDP keeps its buckets; otherwise those of its first step differ,
    here also after the break.
    """
    start(rank, ranks, place, transport="tcp")
    for wire in FORMATS:
        whole = trained(WireState(wire), find_unused_parameters=True)

        state, file = WireState(wire), io.BytesIO()
        model = DDP(network(), bucket_cap_mb=0.01, find_unused_parameters=True)
        model.register_comm_hook(state, wire_hook)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
        train(model, optimizer, range(STEPS // 2))
        torch.save([model.module.state_dict(), optimizer.state_dict(), state.state_dict()], file)

        file.seek(0)
        of_model, of_optimizer, of_state = torch.load(file)
        again, state = network(), WireState(wire)
        again.load_state_dict(of_model)
        model = DDP(again, bucket_cap_mb=0.01, find_unused_parameters=True)
        state.load_state_dict(of_state)
        model.register_comm_hook(state, wire_hook)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
        optimizer.load_state_dict(of_optimizer)
        train(model, optimizer, range(STEPS // 2, STEPS))
        assert torch.equal(flat(model), whole), wire
    stop()


@pytest.mark.slow
def test_resumed(tmp_path):
    run(RANKS, tmp_path, resumed)


# ---- Known gradients


class Given(nn.Module):
    """Its gradients are what forward gets."""

    SHAPES = ((50, 40), (40,), (3, 7), (1500,), (60, 70), (90, 20), (90,))

    def __init__(self, dtype=torch.float32):
        super().__init__()
        self.all = nn.ParameterList(nn.Parameter(torch.zeros(s, dtype=dtype)) for s in self.SHAPES)

    def forward(self, gradients):
        return sum((p * g).sum() for p, g in zip(self.all, gradients))

    @classmethod
    def gradients(cls, rank, step, dtype=torch.float32):
        """Whole numbers, so that sums are exact."""
        chance = torch.Generator().manual_seed(1000 * step + rank)
        return [torch.randint(-50, 80, s, generator=chance).to(dtype) for s in cls.SHAPES]


def is_small(p):
    return p.dim() < 2 or p.numel() < 1024


def conserved(rank, ranks, place):
    """What was applied and what is left is all there was, also when DDP has made other buckets, and
    after a break.
    """
    start(rank, ranks, place, transport="tcp")
    for wire in FORMATS:
        for more in ({}, {"gradient_as_bucket_view": True}, {"find_unused_parameters": True}):
            model, state = None, WireState(wire)
            applied = [torch.zeros(s) for s in Given.SHAPES]
            exact = [torch.zeros(s) for s in Given.SHAPES]
            for step in range(6):
                if step % 3 == 0:
                    saved, state = state.state_dict(), WireState(wire)
                    state.load_state_dict(saved)
                    model = DDP(Given(), bucket_cap_mb=0.01, **more)
                    model.register_comm_hook(state, wire_hook)
                model.zero_grad()
                model(Given.gradients(rank, step)).backward()
                for i, p in enumerate(model.module.all):
                    applied[i] += p.grad
                    exact[i] += sum(Given.gradients(r, step)[i] for r in range(ranks)) / ranks
            lost = {p: piece.clone() for p, piece in state._lost.items()}
            assert more or len(state._buckets) > 1  # at first it is one
            for i, p in enumerate(model.module.all):
                dist.all_reduce(lost[p])
                total = applied[i] + lost[p].view_as(p)
                assert torch.allclose(total, exact[i], atol=1e-3), (wire, more, i)
                assert not is_small(p) or not lost[p].any()
                assert wire == "off" or is_small(p) or lost[p].any(), (wire, i)
    stop()


@pytest.mark.slow
def test_conserved(tmp_path):
    run(RANKS, tmp_path, conserved)


class Alike(Given):
    SHAPES = ((50, 40),) * 5


def checkpoints(rank, ranks, place):
    start(rank, ranks, place, transport="tcp")

    def step(state, cap, **more):
        model = DDP(Alike(), bucket_cap_mb=cap, **more)
        model.register_comm_hook(state, wire_hook)
        model(Alike.gradients(rank, 0)).backward()

    def flat(saved):
        return torch.cat([t for bucket in saved["lost"] for t in bucket])

    state = WireState("onebit")
    empty = state.state_dict()
    step(state, 0.01, find_unused_parameters=True)
    saved = state.state_dict()
    lost = flat(saved).clone()
    assert len(saved["lost"]) > 1 and lost.any()

    state.load_state_dict(empty)
    assert not flat(state.state_dict()).any()
    assert torch.equal(flat(saved), lost)  # not the tensors that the hook goes on with
    state.load_state_dict(saved)
    assert torch.equal(flat(state.state_dict()), lost)

    # In other buckets, parameters of one size would get what others have lost.
    again = WireState("onebit")
    again.load_state_dict(saved)
    assert torch.equal(flat(again.state_dict()), lost)
    with pytest.raises(RuntimeError, match="other buckets: use the same bucket_cap_mb"):
        step(again, 0.02, find_unused_parameters=True)
    other = WireState("onebit")
    step(other, 0.02, find_unused_parameters=True)
    with pytest.raises(hocket.Invalid, match="other buckets: use the same bucket_cap_mb"):
        other.load_state_dict(saved)
    stop()


def test_checkpoints(tmp_path):
    run(2, tmp_path, checkpoints)


def odd_values(rank, ranks, place):
    start(rank, ranks, place, transport="tcp")
    for wire in FORMATS:
        model, state = DDP(Given()), WireState(wire)
        model.register_comm_hook(state, wire_hook)

        def step(gradients):
            model.zero_grad()
            model(gradients).backward()
            return [p.grad for p in model.module.all]

        zeros = [torch.zeros(s) for s in Given.SHAPES]
        for _ in range(3):
            assert not any(g.any() for g in step(zeros)), wire
        assert not any(lost.any() for lost in state._lost.values()), wire
        broken = Given.gradients(rank, 0)
        if rank == 1:
            broken[0][7, 3], broken[4][2, 2] = float("inf"), float("nan")
        found = step(broken)
        assert not found[0].isfinite().all() and not found[4].isfinite().all(), wire
        assert all(g.isfinite().all() for g in step(Given.gradients(rank, 1))), wire

    # Types that a format does not shorten travel as they are.
    for dtype, wire, exact in (
        (torch.float64, "int8", True),
        (torch.bfloat16, "bf16", True),
        (torch.bfloat16, "int8", False),
        (torch.float16, "int4", False),
    ):
        model = DDP(Given(dtype))
        model.register_comm_hook(WireState(wire), wire_hook)
        model(Given.gradients(rank, 0, dtype)).backward()
        for i, p in enumerate(model.module.all):
            mean = sum(Given.gradients(r, 0)[i] for r in range(ranks)) / ranks
            off = (p.grad.float() - mean).abs().max().item()
            assert off < (0.5 if exact or is_small(p) else 20), (dtype, wire, i, off)

    model = DDP(nn.Embedding(10, 3, sparse=True))
    model.register_comm_hook(WireState("int8"), wire_hook)
    model(torch.tensor([rank, 9])).sum().backward()
    expected = torch.zeros(10, 3)
    for r in range(ranks):
        expected[r] += 1 / ranks
        expected[9] += 1 / ranks
    assert torch.allclose(model.module.weight.grad.to_dense(), expected)
    stop()


def test_odd_values(tmp_path):
    run(RANKS, tmp_path, odd_values)


def shared(rank, ranks, place):
    """On one host nothing is encoded, and buckets can be in memory that ranks share."""
    start(rank, ranks, place, transport="auto")
    model = DDP(Given())
    model.register_comm_hook(WireState("onebit"), wire_hook)
    hocket.torch.register_ddp_buckets(model)
    for step in range(4):
        model.zero_grad()
        model(Given.gradients(rank, step)).backward()
        for i, p in enumerate(model.module.all):
            mean = sum(Given.gradients(r, step)[i] for r in range(ranks)) / ranks
            assert torch.allclose(p.grad, mean, atol=1e-4)
    assert hocket.torch.training._memory.of(None, "a test").memory._mine
    stop()


def test_shared(tmp_path):
    run(2, tmp_path, shared)


# ---- Errors


def wrong(rank, ranks, place):
    start(rank, ranks, place, transport="tcp")
    model = DDP(Given())
    model.register_comm_hook(WireState("int7"), wire_hook)
    with pytest.raises(RuntimeError, match="no wire format 'int7'"):
        model(Given.gradients(rank, 0)).backward()

    state = WireState("int8")
    model = DDP(Given())
    model.register_comm_hook(state, wire_hook)
    model(Given.gradients(rank, 0)).backward()
    with pytest.raises(hocket.Invalid, match="another model"):
        state.load_state_dict({"lost": [[torch.zeros(3)]]})
    late = WireState("int8")
    late.load_state_dict({"lost": [[torch.zeros(3)]]})
    model = DDP(Given())
    model.register_comm_hook(late, wire_hook)
    with pytest.raises(RuntimeError, match="another model"):
        model(Given.gradients(rank, 0)).backward()
    stop()


def test_wrong(tmp_path):
    run(2, tmp_path, wrong)


def test_optimizers():
    parameters = [nn.Parameter(torch.zeros(3))]
    adam = torch.optim.AdamW(parameters)
    with pytest.warns(UserWarning, match="AdamW .* feedback=False") as seen:
        WireState("int8", optimizer=adam)
    assert len(seen) == 1
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        WireState("int8", optimizer=adam, feedback=False)
        WireState("int8", optimizer=torch.optim.SGD(parameters, lr=0.1, momentum=0.9))
