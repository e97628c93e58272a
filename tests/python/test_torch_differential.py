# SPDX-License-Identifier: Apache-2.0
"""A sample of the differential tests, and planted faults that they must find."""

import os
from types import SimpleNamespace

import pytest

pytest.importorskip("torch")
pytest.importorskip("hypothesis")

import torch.distributed as dist
from differential.campaign import Campaign, Difference
from differential.cluster import Backend
from differential.generator import generate
from differential.operations import OPERATIONS
from differential.program import Program, Step
from differential.shrinker import shrink
from sample import FULL, sample

PROGRAMS = 100
SAMPLED_PROGRAMS = 12


def compare_sample(campaign):
    """Compares some of the programs that the full tier begins with."""
    programs = []
    generate(tuple(OPERATIONS), 0, PROGRAMS, programs.append)
    for program in sample(dict.fromkeys(programs), SAMPLED_PROGRAMS, "differential"):
        campaign.compare(program)


@pytest.mark.slow
def test_random_programs_give_the_results_of_gloo():
    reason = "the Python backend lacks some overloads and tensor subclasses"
    if os.environ.get("HOCKET_TORCH_BACKEND") == "python":
        pytest.skip(reason)
    with Campaign(Backend("hocket")) as campaign:
        if not campaign.candidate_is_native():
            pytest.skip(reason)
        try:
            if FULL:
                campaign.run(PROGRAMS, seed=0)
            else:
                compare_sample(campaign)
        except Difference as difference:
            raise campaign.shrink(difference) from difference
    if FULL:
        assert not campaign.tally.gaps(PROGRAMS), campaign.tally.report()
    else:  # the full tier allows Gloo one failure
        assert len(campaign.tally.programs) >= SAMPLED_PROGRAMS - 1, campaign.tally.report()


def faulty_gloo(fault, **settings):
    """Returns Gloo with an all_reduce that is replaced by fault(all_reduce, tensor, op)."""

    def setup():
        correct = dist.all_reduce

        def all_reduce(tensor, op, **keywords):
            return fault(lambda op: correct(tensor, op, **keywords), tensor, op)

        dist.all_reduce = all_reduce

    return Backend("gloo", reference=True, setup=setup, **settings)


@pytest.mark.full
def test_a_planted_fault_is_found_shrunk_and_replayed():
    def max_is_min(all_reduce, tensor, op):
        return all_reduce(dist.ReduceOp.MIN if op == dist.ReduceOp.MAX else op)

    with Campaign(faulty_gloo(max_is_min), ["broadcast.dist", "all_reduce.dist"]) as campaign:
        with pytest.raises(Difference, match="--replay") as found:
            campaign.run(PROGRAMS, seed=0)
        program = campaign.shrink(found.value).program
        assert [(step.operation, step.op) for step in program.steps] == [("all_reduce.dist", "MAX")]
        with pytest.raises(Difference, match="step 0, results"):
            campaign.compare(Program.from_json(program.to_json()))


def write_past_the_end(all_reduce, tensor, op):
    tensor.as_strided([1], [1], tensor.storage_offset() + tensor.numel()).fill_(1)
    return all_reduce(op)


def reject(all_reduce, tensor, op):
    raise RuntimeError("unsupported")


def crash(all_reduce, tensor, op):
    os._exit(3)


@pytest.mark.parametrize(
    "fault, message",
    [(write_past_the_end, "final base tensors"), (reject, "unsupported"), (crash, "exit code 3")],
)
def test_a_fault_outside_the_results_is_a_difference(fault, message):
    with Campaign(faulty_gloo(fault)) as campaign, pytest.raises(Difference, match=message):
        campaign.compare(Program(2, (Step("all_reduce.dist", layouts=("offset",)),)))


def test_an_asynchronous_call_that_blocks_is_a_difference():
    def block(all_reduce, tensor, op):
        all_reduce(op).wait()

    step = Step("all_reduce_sparse.dist", completion="wait", first=True)
    with Campaign(faulty_gloo(block, checkpoint_timeout_s=0.5)) as campaign:
        with pytest.raises(Difference, match="did not return"):
            campaign.compare(Program(2, (step,)))


def test_work_that_runs_only_in_wait_is_a_difference():
    def defer(all_reduce, tensor, op):
        return SimpleNamespace(wait=lambda: all_reduce(op).wait())

    with Campaign(faulty_gloo(defer, checkpoint_timeout_s=5)) as campaign:
        with pytest.raises(Difference, match="step 0, polled outputs"):
            campaign.compare(Program(2, (Step("all_reduce.dist", completion="output"),)))


def test_ignoring_a_departed_rank_is_a_difference():
    program = Program(2, (Step("leave.kill"), Step("all_reduce.dist")))
    with Campaign(faulty_gloo(lambda *_: None)) as campaign:
        with pytest.raises(Difference, match=r"Gloo: +raises\s+candidate: succeeds"):
            campaign.compare(program)


def test_shrinking_keeps_the_departure_that_a_step_needs():
    steps = Step("barrier.dist"), Step("leave.exit", root=1), Step("departed_peer.recv", root=1)
    shrunk = shrink(Program(3, steps), lambda p: p.steps[-1].kind == "departed_peer")
    assert shrunk == Program(2, steps[1:])


def test_a_program_that_gloo_rejects_does_not_count():
    with Campaign(Backend("gloo")) as campaign:
        campaign.compare(Program(2, (Step("all_reduce.dist", dtype="int16"),)))
    assert {
        "never compared: operation all_reduce.dist",
        "compared only 0 of 1 programs",
        "Gloo failed on 1 programs",
    } <= set(campaign.tally.gaps(1))
