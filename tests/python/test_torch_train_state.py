# SPDX-License-Identifier: Apache-2.0
"""Error feedback and local SGD in PyTorch: skipped steps, unused parameters, replaced weights, and
all ways to store their state.
"""

import copy
import io
import itertools
import pickle
import shutil
import warnings
from pathlib import Path

import pytest
from ranks import run

pytest.importorskip("torch")

import torch
import torch.distributed as dist
import training_scenario as scenario
from torch import nn
from torch.distributed import checkpoint
from torch.distributed.checkpoint.format_utils import dcp_to_torch_save
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.tensor import DTensor, Shard
from training_scenario import gradients, hooked, local_sgd, reduce, train

import hocket
from hocket.torch import LocalSGD, WireState


def skipped_step(rank, _folder):
    """The overflow is on one rank, in a compressed, a small or an f64 parameter."""
    for wire, find_unused in (("int8", False), ("onebit", True)):
        module, state = scenario.model(), WireState(wire)
        module.weights.append(torch.zeros(3, dtype=torch.float64))
        ddp = hooked(state, module, find_unused_parameters=find_unused)
        for bad, saves in itertools.product((0, 1, 2, 3, None), (False, True)):
            wanted = gradients(ddp, rank)
            if rank == 1 and bad is not None:
                wanted[bad].view(-1)[-1] = torch.inf
            ddp(wanted).backward()
            if bad is None:
                state.reset()
            if saves:
                assert not any(t.any() for ts in state.state_dict()["lost"] for t in ts)
            ddp.zero_grad()
            ddp([0] * 4).backward()
            assert not any(p.grad.any() for p in ddp.parameters()), (wire, bad)


def unused_parameter(rank, _folder):
    """Applied gradients plus residuals equal the true sum, whatever .grad holds meanwhile."""
    for view, cleared, cap in itertools.product((False, True), ("none", "zero", ""), (0.001, 1)):
        state = WireState("onebit")
        ddp = hooked(state, gradient_as_bucket_view=view, bucket_cap_mb=cap)
        p, missing = ddp.module.weights[0], 0
        for users in ((), (0, 1), (), (1,), (), (), (0, 1)):
            if cleared or users:
                ddp.zero_grad(set_to_none=cleared != "zero")
            before = None if p.grad is None else p.grad.clone()
            first, *others = gradients(ddp, rank)
            ddp([first if rank in users else None, *others]).backward()
            if users:
                missing += sum(gradients(ddp, r)[0] for r in users) / 2 - p.grad
            else:
                assert p.grad is None if before is None else torch.equal(p.grad, before)
        residual = state._lost[p].clone()
        dist.all_reduce(residual)
        assert torch.allclose(residual, missing.flatten(), atol=0.01), (view, cleared, cap)


def accumulation_and_join(rank, _folder):
    ddp = hooked(WireState("int8"))
    expected = reduce(ddp)
    ddp.zero_grad()
    first, *others = gradients(ddp, rank)
    with ddp.no_sync():
        ddp([first, None, None]).backward()
    ddp([None, *others]).backward()
    assert torch.allclose(ddp.module.weights[0].grad.flatten(), expected[: first.numel()], atol=15)
    with ddp.join():
        for _ in range(1 + 2 * rank):
            last = reduce(ddp)
    assert rank == 0 or torch.allclose(last[: first.numel()], first.flatten() / 2, atol=15)


def through_file(value, weights_only=False):
    file = io.BytesIO()
    torch.save(value, file)
    file.seek(0)
    return torch.load(file, weights_only=weights_only)


def through_pickle(value):
    return pickle.loads(pickle.dumps(value))


def copies(_rank, _folder):
    groups = (None, dist.group.WORLD, dist.new_group([0, 1]))
    for clone, group in itertools.product((copy.deepcopy, through_pickle, through_file), groups):
        state = WireState("int4", group=group)
        ddp = hooked(state, process_group=group)
        reduce(ddp)
        assert torch.equal(reduce(hooked(clone(clone(state)), process_group=group)), reduce(ddp))
        pair = local_sgd(group)
        train(*pair)
        assert torch.equal(train(*clone(pair)), train(*pair))
    with pytest.raises(hocket.Invalid, match="in one call with the model"):
        train(pair[0], clone(pair[1]))
    orphan = clone(pair)
    dist.destroy_process_group(groups[-1])
    with pytest.raises(hocket.Invalid, match=r"of ranks \[0, 1\], which does not exist"):
        train(*orphan)


def distributed_checkpoints(rank, folder):
    def save_in_background(state, **options):
        checkpoint.async_save(state, **options).result()

    for i, (key, save) in enumerate([(rank, checkpoint.save), ("", save_in_background)]):
        state, loaded = WireState("int4"), WireState("int4")
        ddp, resumed, pair, again = hooked(state), hooked(loaded), local_sgd(), local_sgd()
        reduce(ddp)
        train(*pair)
        path = folder / str(i)
        save({f"wire{key}": state, f"outer{rank}": pair[1], "all": pair[1]}, checkpoint_id=path)
        expected = reduce(ddp), train(*pair)
        for _ in ("new objects", "used objects"):
            checkpoint.load({f"wire{key}": loaded, f"outer{rank}": again[1]}, checkpoint_id=path)
            assert torch.equal(reduce(resumed), expected[0])
            assert torch.equal(train(*again), expected[1])
    checkpoint.load({"all": again[1]}, checkpoint_id=path)
    with pytest.raises(hocket.Invalid, match="all ranks loaded the same state"):
        train(*again)
    again[1].reset()
    train(*again)
    states = [None, None]
    dist.all_gather_object(states, state.state_dict())
    with pytest.raises(hocket.Invalid, match="residuals of another rank"):
        loaded.load_state_dict(states[1 - rank])


def edited_residuals(rank, folder):
    def replace_entry(saved):
        saved["lost"] = [[2 * t for t in bucket] for bucket in saved["lost"]]

    def replace_buckets(saved):
        for i, bucket in enumerate(saved["lost"]):
            saved["lost"][i] = [2 * t for t in bucket]

    def replace_tensors(saved):
        for bucket in saved.get("lost"):
            bucket[:] = [2 * t for t in bucket]

    def through_checkpoint(saved):
        path, loaded = folder / str(next(numbers)), WireState("int4").state_dict()
        checkpoint.save({"wire": saved}, checkpoint_id=path)
        checkpoint.load({"wire": loaded}, checkpoint_id=path)
        return loaded

    def flat(state):
        return torch.cat([t for bucket in state.state_dict()["lost"] for t in bucket])

    state, loaded, numbers = WireState("int4"), WireState("int4"), itertools.count()
    reduce(hooked(state))
    assert flat(state).any()
    stores = (lambda s: s, copy.deepcopy, lambda s: through_file(s, True), through_checkpoint)
    for edit, store in itertools.product((replace_entry, replace_buckets, replace_tensors), stores):
        saved = store(state.state_dict())
        edit(saved)
        loaded.load_state_dict(store(saved))
        assert torch.equal(flat(loaded), 2 * flat(state)), (rank, edit, store)
    state.load_state_dict({**state.state_dict(), "lost": []})
    assert not flat(state).any()


def newer_versions(_rank, _folder):
    state, (_, outer) = WireState("int4"), local_sgd()
    of_state, of_outer = state.state_dict(), outer.state_dict()
    of_state["version"] += 1
    of_outer._metadata["version"] += 1
    for target, saved in ((state, of_state), (outer, of_outer)):
        with pytest.raises(hocket.Invalid, match=r"format version \d.*upgrade hocket"):
            target.load_state_dict(through_file(saved, weights_only=True))
        with pytest.raises(hocket.Invalid, match="format version 9"):
            target.__setstate__({**target.__getstate__(), "version": 9})
        with pytest.raises(hocket.Invalid, match="pass the result of"):
            target.load_state_dict({})


def states_of_0_2(rank, folder):
    folder /= str(rank)
    shutil.unpack_archive(scenario.ARCHIVE, folder)
    ddp, pair = hooked(WireState("bf16")), local_sgd()
    without_residual = reduce(ddp)
    train(*pair)
    gradient, weights = reduce(ddp), train(*pair)
    assert not torch.equal(gradient, without_residual)

    state, parameters, outer = pickle.loads((folder / f"objects{rank}.pickle").read_bytes())
    assert torch.equal(reduce(hooked(state)), gradient)
    assert torch.equal(train(scenario.Prescribed(parameters), outer), weights)

    of_state, of_outer = torch.load(folder / f"dicts{rank}.pt")
    dcp_to_torch_save(folder / "distributed", folder / "converted.pt")
    for saved in (of_state, torch.load(folder / "converted.pt")[f"wire{rank}"]):
        state = WireState("bf16")
        state.load_state_dict(saved)
        assert torch.equal(reduce(hooked(state)), gradient)
    pair[1].load_state_dict(of_outer)
    assert torch.equal(train(*pair), weights)
    checkpoint.load({f"outer{rank}": pair[1]}, checkpoint_id=folder / "distributed")
    assert torch.equal(train(*pair), weights)

    with hocket.init() as comm:
        old = pickle.loads((folder / f"numpy{rank}.pickle").read_bytes())
        a, b = (scenario.train_numpy(comm, s) for s in (old, scenario.train_numpy(comm)))
        assert (a["values"][0] == b["values"][0]).all()


class Student:
    """Learns a teacher's weights with DiLoCo."""

    def __init__(self, every=4, group=None):
        torch.manual_seed(0)
        self.model, self.teacher = (nn.Sequential(nn.Linear(128, 128)) for _ in range(2))
        self.outer = LocalSGD(self.model.parameters(), every, group=group, **hocket.DILOCO)
        torch.manual_seed(1 + dist.get_rank())

    def train(self, steps):
        optimizer = torch.optim.SGD(self.model.parameters(), 0.5)
        for _ in range(steps):
            x = torch.randn(8, 128)
            optimizer.zero_grad()
            (self.model(x) - self.teacher(x).detach()).square().mean().backward()
            optimizer.step()
            self.outer.step()

    def load(self):
        self.model.load_state_dict(self.teacher.state_dict())

    def set_data(self):
        for p, q in zip(self.model.parameters(), self.teacher.parameters()):
            p.data = q.detach().clone()

    def assign(self):
        self.model.load_state_dict(self.teacher.state_dict(), assign=True)

    def replace_layer(self):
        self.model[0] = nn.Linear(128, 128)

    def has_teacher_weights(self):
        return all(map(torch.equal, self.model.parameters(), self.teacher.parameters()))


def replaced_on_all_ranks(_rank, _folder):
    group = dist.new_group(pg_options=hocket.torch.Options(wire="int8"))
    for how, every, before in itertools.product((Student.load, Student.set_data), (1, 4), (0, 7)):
        student = Student(every, group)
        student.train(before)
        how(student)
        with pytest.warns(UserWarning, match="replaced on 2 of 2 ranks") as seen:
            student.train(8)
        assert len(seen) == 1
        assert student.has_teacher_weights(), (how, every, before)


def replaced_on_one_rank(rank, _folder):
    for before in (0, 6):
        student = Student()
        student.train(before)
        if rank == 0:
            student.load()
        with pytest.raises(hocket.Invalid, match="replaced on rank 0 but not on rank 1"):
            student.train(4)
        student.outer.reset()
        student.train(8)
        assert student.has_teacher_weights()
    for how in (Student.assign, Student.replace_layer):
        student = Student()
        if rank == 1:
            how(student)
        with pytest.raises(hocket.Invalid, match="rank 1 has new parameter objects"):
            student.train(4)


def slightly_changed_on_one_rank(rank, _folder):
    """One parameter, by 0.1 %, and whatever follows before the synchronization."""
    torch.manual_seed(0)
    for before, index, end in itertools.product((0, 4, 6), (0, 2, 29), ("step", "finish", "save")):
        weights = [nn.Parameter(torch.linspace(1, 2, 50)) for _ in range(30)]
        outer, optimizer = LocalSGD(weights, 4), torch.optim.SGD(weights, 1e-5)
        with pytest.raises(hocket.Invalid, match="replaced on rank 1 but not on rank 0"):
            for steps in range(before + 4):
                if steps == before and rank == 1:
                    weights[index].data += 1e-3 * (1 + torch.rand(50))
                if steps == before and end == "finish":
                    outer.finish()
                if steps == before + 1 and end == "save":
                    outer.load_state_dict(outer.state_dict())
                optimizer.zero_grad()
                (torch.cat(weights) * (1 + rank)).sum().backward()
                optimizer.step()
                outer.step()


def changes_that_depend_on_the_rank(rank, _folder):
    """Clipping, an embedding's max_norm and temporary noise act on some ranks only."""
    torch.manual_seed(0)
    table, scale = nn.Embedding(64, 4, max_norm=0.5), nn.Parameter(torch.tensor([1.0, 0.2]))
    parameters = [table.weight, scale]
    outer, optimizer = LocalSGD(parameters, 3), torch.optim.SGD(parameters, 0.05)
    for step in range(12 + rank):
        own = scale.detach().clone()
        if rank == 0 and step == 1:
            scale.data += 1e-4
        optimizer.zero_grad()
        rows = table(torch.arange(5 * step, 5 * step + 4)).sum() if rank else 0
        (rows + (2 * rank - 1) * (scale[1] - scale[0])).backward()
        scale.data.copy_(own)
        optimizer.step()
        outer.step()
        scale.data.clamp_(0.18, 1.02)
    outer.finish()


def detection_off(rank, _folder):
    p = nn.Parameter(torch.ones(8))
    outer = LocalSGD([p], 1, lr=0.5, detect_replacement=False)
    if rank == 0:
        p.data.fill_(9)
    p.sum().backward()
    outer.step()
    assert p.tolist() == [3] * 8


def rollback(_rank, _folder):
    """The jump is small beside the weights, but much longer than a step."""
    student = Student(every=16)
    student.teacher.load_state_dict({k: 1.05 * v for k, v in student.model.state_dict().items()})
    student.train(20)
    student.load()
    student.train(1)
    student.outer.load_state_dict(through_file(student.outer.state_dict(), weights_only=True))
    with pytest.warns(UserWarning, match="replaced on 2 of 2 ranks"):
        student.train(16)
    assert student.has_teacher_weights()


def ordinary_changes(_rank, _folder):
    """Pruning, clipping, evaluation with other weights and wrapping a layer are no replacement."""
    student = Student()
    student.model[0] = nn.Sequential(student.model[0])
    weight = next(student.model.parameters()).data
    weight[:64] = 0
    for _ in range(20):
        student.train(1)
        weight.clamp_(-0.088, 0.088).neg_()
        student.model(torch.ones(128))
        weight.neg_()
    assert student.outer.state_dict()["velocity"][0].any()


def backward_with_other_weights(rank, _folder):
    """One rank evaluates other weights with gradients, and restores its own."""
    plain = Student()
    plain.train(12)
    student = Student()
    student.train(6)
    if rank == 0:
        own = copy.deepcopy(student.model.state_dict())
        student.load()
        student.model(torch.ones(128)).sum().backward()
        student.model.load_state_dict(own)
    student.train(6)
    assert all(map(torch.equal, student.model.parameters(), plain.model.parameters()))


def local_shards(rank, _folder):
    """The shards of FSDP2 are views, whose autograd state is invalid after an in-place update."""
    mesh = init_device_mesh("cpu", (2,))
    parameter = nn.Parameter(DTensor.from_local(torch.ones(4), mesh, [Shard(0)]))
    outer = LocalSGD([parameter.to_local()], 1)
    with torch.no_grad():
        parameter.to_local().add_(rank)
    assert outer.step()
    assert parameter.to_local().tolist() == [1.5] * 4


def in_group(rank, ranks, place, case):
    warnings.filterwarnings("error", "LocalSGD|WireState|backward hook")
    scenario.init(rank, ranks, place)
    case(rank, Path(place).parent)
    scenario.finalize()


@pytest.mark.parametrize(
    "case",
    [
        skipped_step,
        unused_parameter,
        accumulation_and_join,
        copies,
        distributed_checkpoints,
        edited_residuals,
        newer_versions,
        states_of_0_2,
        replaced_on_all_ranks,
        replaced_on_one_rank,
        slightly_changed_on_one_rank,
        changes_that_depend_on_the_rank,
        detection_off,
        rollback,
        ordinary_changes,
        backward_with_other_weights,
        local_shards,
    ],
)
def test_train_state(tmp_path, case):
    run(2, tmp_path, in_group, case)
