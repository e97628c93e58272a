# SPDX-License-Identifier: Apache-2.0
"""FaultTolerant: snapshots, transfers, their verification, the sampler and local SGD."""

import gc
import multiprocessing
import random
import warnings
from collections import Counter, deque

import numpy
import pytest
from ranks import die, file_barrier, reserved_port, run, say, start, wait_until

import hocket

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from disturbances import await_set_up, init, lag  # noqa: E402
from torch import nn  # noqa: E402
from torch.nn.parallel import DistributedDataParallel  # noqa: E402
from torch.utils.data import DataLoader, DistributedSampler  # noqa: E402

from hocket.torch import ElasticBatchSampler, FaultTolerant, LocalSGD  # noqa: E402
from hocket.torch.recovery._replica import Replica  # noqa: E402
from hocket.torch.recovery._replica_state import ReplicaState  # noqa: E402
from hocket.torch.recovery._state_transfer import (  # noqa: E402
    allow_list,
    deserialize,
    serialize,
)


def linear():
    torch.manual_seed(0)
    return nn.Linear(4, 4).double()


def with_sgd(model):
    return model, torch.optim.SGD(model.parameters(), 0.1, momentum=0.9)


def batch(step):
    return torch.randn(12, 4, generator=torch.Generator().manual_seed(step), dtype=torch.float64)


def update(model, optimizer, training, step):
    optimizer.zero_grad()
    (model(training.shard(batch(step))).square().mean() * training.weight).backward()
    optimizer.step()


def weights(model):
    return nn.utils.parameters_to_vector(model.parameters()).tolist()


def diverging(rank, ranks, place):
    start(rank, ranks, place)
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    training = FaultTolerant(model, optimizer)
    await_set_up(rank, place)
    with pytest.warns(
        UserWarning, match=r"ranks \[0\] differed from rank 1 in module.bias of Distrib.*ment 1\)\."
    ):
        for step in training.steps(4):
            with training:
                if (rank, step) == (3, 2):
                    wait_for_all_but_this(rank, place)
                    die()
                say(f"{place}.{rank}.{step}")
                update(model, optimizer, training, step)
                if (rank, step) == (0, 1):
                    model.module.bias.data += 1
    return weights(model)


def wait_for_all_but_this(rank, place, step=2):
    """Returns when the others have begun that step, and so have a snapshot of the one before."""
    for peer in set(range(dist.get_world_size())) - {rank}:
        wait_until(f"{place}.{peer}.{step}")


def test_a_rank_that_differs_takes_the_common_state(tmp_path):
    first, second, third, _ = run(4, tmp_path, diverging, lost=(3,))
    assert first == second == third


def repeating(rank, ranks, place):
    start(rank, ranks, place)
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    seen = []
    training = FaultTolerant(
        model, optimizer, snapshot_every=3, on_recovery=lambda: seen.append("recovered")
    )
    for step in training.steps(7):
        with training:
            seen.append(step)
            update(model, optimizer, training, step)
            if step == 5 and "recovered" not in seen:
                say(place + ".led")
                lag(place)
    return seen


def test_snapshot_every(tmp_path):
    assert run(1, tmp_path, repeating) == [[0, 1, 2, 3, 4, 5, "recovered", 3, 4, 5, 6]]


def waiting_for_a_future(rank, ranks, place):
    start(rank, ranks, place)
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    model.module.total = torch.tensor(7.0)
    training, work, kept = FaultTolerant(model, optimizer), None, None
    await_set_up(rank, place)
    with pytest.raises(hocket.Invalid, match=r"use Work.wait\(\)"):
        for _ in training.steps(2):
            with training:
                if work:
                    assert kept.wait() and model.module.total == 7
                    with pytest.raises(hocket.Invalid, match="output is undefined"):
                        work.wait()
                    work.get_future().wait()
                if rank:
                    wait_until(place)
                    die()
                kept = dist.all_reduce(model.module.total.fill_(1), async_op=True)
                work = dist.all_reduce(torch.ones(1), async_op=True)
                say(place)
                optimizer.step()


def test_cancelled_work(tmp_path):
    run(2, tmp_path, waiting_for_a_future, lost=(1,))


class Stateful(nn.Linear):
    def __init__(self, rank):
        super().__init__(2, 2, dtype=torch.bfloat16)
        self.rank, self.scale, self.extra = rank, 1.0, [0]
        self.total = torch.zeros(2)
        self.register_buffer("positions", torch.arange(2).expand(3, 2))

    def get_extra_state(self):
        return self.extra

    def set_extra_state(self, state):
        self.extra = state


def change_everything(model, optimizer):
    model(torch.ones(2, dtype=torch.bfloat16)).sum().backward()
    optimizer.step()
    optimizer.state[model.weight]["master"] = torch.full((2, 2), 1 / 3) * model.scale
    optimizer.state[model.bias]["window"] = deque([torch.ones(1) / 3], maxlen=2)
    optimizer.param_groups[0]["lr"] = numpy.cos(model.scale)
    model.train(not model.training).bias.requires_grad_(not model.bias.requires_grad)
    model.scale, model.total[0] = model.scale * 2, model.scale
    model.extra.append(1)


def describe(model, optimizer):
    tensors = [(p, p.grad, p.requires_grad) for p in model.parameters()]
    flags = model.training, model.scale, model.total, model.extra
    return repr((tensors, flags, optimizer.state_dict()))


def restoring(rank, ranks, place):
    root, receiver = with_sgd(Stateful(0)), with_sgd(Stateful(1))
    replica = Replica(root)
    sent, received = ReplicaState(replica), ReplicaState(Replica(receiver))
    change_everything(*root)
    replica.snapshot()
    addresses, before = {b.data_ptr() for b in replica._snapshot._buffers}, describe(*root)
    change_everything(*root)
    assert describe(*root) != before
    replica.roll_back()
    assert describe(*root) == before
    replica.snapshot()
    assert {b.data_ptr() for b in replica._snapshot._buffers} == addresses
    group = receiver[1].param_groups[0]
    received.load(deserialize(serialize(sent.save()), allow_list(received.save(), replica)))
    assert describe(*receiver) == before and receiver[0].rank == 1
    assert receiver[1].param_groups[0] is group


def test_rollback_and_transfer_restore_everything(tmp_path):
    """A backward pass in this process could start threads, and break those of later forks."""
    run(1, tmp_path, restoring)


SAMPLES, EPOCHS = 25, 3  # one sample is left for the last batch of 6


class Coverage(nn.Module):
    """Its gradient counts how often all ranks together have seen each sample in each epoch."""

    def __init__(self):
        super().__init__()
        self.seen = nn.Parameter(torch.zeros(EPOCHS, SAMPLES))

    def forward(self, epoch, indices):
        return -self.seen[epoch, indices].sum() * dist.get_world_size()


def loading(rank, processes, place, port, persistent):
    init(rank, 3, place, port, replacements=1)
    group = dist.new_group([1, 2])
    dist.new_subgroups(3)
    model = DistributedDataParallel(Coverage())
    optimizer = torch.optim.SGD(model.parameters(), 1.0)
    sampler = ElasticBatchSampler(range(SAMPLES), 6, seed=5)
    loader = DataLoader(
        range(SAMPLES), batch_sampler=sampler, num_workers=1, persistent_workers=persistent
    )
    multiprocessing.current_process().daemon = False  # such a process may have no workers
    sizes, orders = [], {}
    training = FaultTolerant(
        model, optimizer, on_recovery=lambda: sizes.append(dist.get_world_size())
    )
    await_set_up(rank, place)
    for step, indices in training.batches(loader, EPOCHS):
        with training:
            if (rank, step) in ((0, 2), (1, 8)):
                die()
            orders[step] = indices.tolist()
            optimizer.zero_grad()
            model(sampler.epoch, indices).backward()
            optimizer.step()
    assert group is not None and orders[5] != orders[10]
    return sizes, Counter(round(count, 3) for count in weights(model))


@pytest.mark.slow
@pytest.mark.full(after=1)
@pytest.mark.parametrize("persistent", [False, True])
def test_each_sample_once_per_epoch(tmp_path, persistent):
    tmp_path.chmod(0o700)
    results = run(4, tmp_path, loading, reserved_port(), persistent, lost=(0, 1))
    once = {1.0: SAMPLES * EPOCHS}
    assert results[2:] == [([2, 3, 2], once), ([3, 2], once)]


def seeding(rank, processes, place, port):
    init(rank, 3, place, port, replacements=1)
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    random.seed(dist.get_rank())
    torch.manual_seed(rank // 3)  # as if the replacement had loaded a later checkpoint
    training = FaultTolerant(model, optimizer)
    await_set_up(rank, place)
    for step in training.steps(4):
        with training:
            draws = random.random(), torch.rand(1).item()
            die() if (rank, step) == (1, 2) else update(model, optimizer, training, step)
    return draws


def test_a_replacement_shares_only_the_generators_that_all_ranks_share(tmp_path):
    tmp_path.chmod(0o700)
    own, shared = zip(*filter(None, run(4, tmp_path, seeding, reserved_port(), lost=(1,))))
    assert (len(set(own)), len(set(shared))) == (3, 1)


def misusing(rank, ranks, place, pattern):
    start(rank, ranks, place)
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    if "bias" in pattern:
        model.module.bias.data += rank
        model.load_state_dict = lambda state: None
    training = FaultTolerant(model, optimizer)
    group = dist.group.WORLD
    await_set_up(rank, place)
    with pytest.raises(hocket.Invalid, match=pattern):
        for _ in training.steps(1):
            with training:
                if group is dist.group.WORLD:
                    with pytest.raises(hocket.Invalid, match="Adam trains the model but is no arg"):
                        torch.optim.Adam(model.parameters()).step()
                    file_barrier(rank, range(ranks), place + ".warned")
                    say(place + ".led")
                    lag(place)
                dist.barrier(group)
    file_barrier(rank, range(ranks), place + ".raised")


@pytest.mark.parametrize("pattern", ["module.bias .*even with its state", "do not cache"])
def test_what_a_recovery_cannot_repair_is_an_error(tmp_path, pattern):
    run(2, tmp_path, misusing, pattern)


def with_distributed_sampler(rank, ranks, place):
    start(rank, ranks, place)
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    loader = DataLoader(range(8), sampler=DistributedSampler(range(8)))
    training = FaultTolerant(model, optimizer)
    with pytest.raises(hocket.Invalid, match="ElasticBatchSampler"):
        training.batches(loader, 1)
    with pytest.raises(hocket.Invalid, match="one of 2 ranks without a sample"):
        training.batches(DataLoader(range(8), batch_sampler=ElasticBatchSampler(range(8), 1)), 1)
    del loader

    def refuses(pattern, body=lambda: None):
        training = FaultTolerant(model, optimizer)
        with pytest.raises(hocket.Invalid, match=pattern):
            for _ in training.steps(1):
                with training:
                    body()
        gc.collect()

    class Reversed(DistributedSampler):
        def __iter__(self):
            return reversed(range(self.rank, 8, self.num_replicas))

    class Cached(Reversed):
        def __init__(self):
            super().__init__(range(8))

    for kind in (DistributedSampler, Reversed):
        sampler = kind(range(8))
        refuses("would skip or repeat", iter(DataLoader(range(8), 2, False, sampler)).__next__)
        refuses("would skip or repeat", lambda kind=kind: list(kind(range(8))))
        list(sampler)
        refuses("that the set-up has iterated over")
    sampler = Cached()
    refuses("Cached computes its own share")
    del sampler
    gc.collect()
    refuses("create it before the loop", lambda: torch.optim.lr_scheduler.StepLR(optimizer, 1))
    twins = [torch.optim.lr_scheduler.StepLR(optimizer, k) for k in (1, 2)]
    refuses(f"several {type(twins[0]).__name__}")
    file_barrier(rank, range(ranks), place + ".ended")


def test_samplers_and_schedulers_that_cannot_be_restored_are_refused(tmp_path):
    run(2, tmp_path, with_distributed_sampler)


def with_unobserved_sampler(rank, ranks, place):
    original = DistributedSampler.__getattribute__
    start(rank, ranks, place)
    assert DistributedSampler.__getattribute__ is original, "a plain job gets no wrapper"
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    indices = list(_sampler := DistributedSampler(range(12)))
    training = FaultTolerant(model, optimizer)
    await_set_up(rank, place)
    with pytest.raises(hocket.Invalid, match="the set-up may have drawn training samples"):
        for step in training.steps(3):
            with training:
                if (rank, step) == (1, 1):
                    die()
                update(model, optimizer, training, indices[step])


def test_samples_that_were_drawn_before_the_loop_end_the_job_at_a_failure(tmp_path):
    run(2, tmp_path, with_unobserved_sampler, lost=(1,))


class Ordered(DistributedSampler):
    def __init__(self):
        super().__init__(range(12), shuffle=False)


def fine_tuning(rank, processes, place, port, ranks):
    """Passes no scheduler, unfreezes the bias for a while, and evaluates in each step."""
    init(rank, ranks, place, port, processes - ranks)
    network = linear()
    network.bias.requires_grad_(False)
    model, optimizer = with_sgd(DistributedDataParallel(network))
    lr = torch.optim.lr_scheduler
    phases = [lr.ExponentialLR(optimizer, gamma) for gamma in (0.9, 0.5)]
    scheduler = lr.SequentialLR(optimizer, phases, [4])
    sampler, whole = Ordered(), DistributedSampler(range(12), 1, 0)
    gc.freeze()
    training = FaultTolerant(model, optimizer, snapshot_every=2)
    await_set_up(rank, place)
    for step in training.steps(10):
        with training:
            network.bias.requires_grad_(3 <= step < 8)
            update(model, optimizer, training, step)
            scheduler.step()
            if (rank, step) in ((1, 3), (0, 7)) and ranks > 1:
                die()
            model.eval()
            dist.all_reduce(seen := torch.tensor(list(sampler)).bincount(minlength=12))
            assert seen.tolist() == [1] * 12 and (ranks == 1 or len(list(whole)) == 12)
            model.train()
    return weights(model)


@pytest.mark.slow
def test_schedulers_unfrozen_layers_and_evaluation_follow_the_ranks(tmp_path):
    tmp_path.chmod(0o700)
    (expected,) = run(1, tmp_path, fine_tuning, reserved_port(), 1)
    for result in run(4, tmp_path, fine_tuning, reserved_port(), 3, lost=(0, 1))[2:]:
        assert result == pytest.approx(expected, abs=1e-9)


def diloco(rank, processes, place, port, ranks, fatal_step):
    warnings.simplefilter("error", UserWarning)
    init(rank, ranks, place, port, processes - ranks)
    model = linear()
    optimizer = torch.optim.AdamW(model.parameters(), 0.01)
    outer = LocalSGD(model.parameters(), 4, **hocket.DILOCO)
    training = FaultTolerant(model, optimizer, outer)
    await_set_up(rank, place)
    for step in training.steps(14):
        with training:
            if (rank, step) == (2, fatal_step):
                die()
            update(model, optimizer, training, step)
            outer.step()
    assert outer.state_dict()["steps"] == 14 and dist.get_world_size() == processes - (ranks > 2)
    return weights(model)


def test_diloco_continues_from_the_last_synchronization(tmp_path):
    """After a loss in the first interval, nothing is left of the third rank."""
    results = []
    for processes, ranks, step in ((2, 2, None), (3, 3, 2), (4, 3, 6)):
        (folder := tmp_path / str(processes)).mkdir(0o700)
        found = run(processes, folder, diloco, reserved_port(), ranks, step, lost=(2,))
        results.append([result for result in found if result])
    assert results[0] == results[1] and results[0][0] == results[0][1]
    assert results[2] == [results[2][0]] * 3


class Embedded(nn.Module):
    def __init__(self, sparse):
        super().__init__()
        self.linear, self.table = linear(), nn.Embedding(3, 4, sparse=sparse).double()

    def forward(self, x):
        return self.linear(x) + self.table(torch.tensor(1))


def special(rank, ranks, place, kind):
    start(rank, ranks, place)
    network = Embedded(sparse=kind == "sparse")
    if kind == "script":
        network = torch.jit.script(network)
    model = DistributedDataParallel(network)
    make = torch.optim.LBFGS if kind == "lbfgs" else torch.optim.SGD
    optimizer = make(model.parameters(), 0.1, **{"max_iter": 3} if kind == "lbfgs" else {})
    training, calls = FaultTolerant(model, optimizer), []

    def closure():
        calls.append(step)
        if rank == 1 and len(calls) == 5:
            die()
        optimizer.zero_grad()
        loss = model(training.shard(batch(step))).square().mean() * training.weight
        loss.backward()
        dist.all_reduce(total := loss.detach() / dist.get_world_size())
        return total

    await_set_up(rank, place)
    for step in training.steps(6):  # noqa: B007
        with training:
            optimizer.step(closure)
    return weights(model)


@pytest.mark.full(after=1)
@pytest.mark.parametrize("kind", ["lbfgs", "sparse", "script"])
def test_special_models_and_optimizers(tmp_path, kind):
    (tmp_path / "alone").mkdir()
    (expected,) = run(1, tmp_path / "alone", special, kind)
    assert run(2, tmp_path, special, kind, lost=(1,))[0] == pytest.approx(expected, abs=1e-9)


def rejecting(rank, ranks, place):
    start(rank, ranks, place)
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    with pytest.raises(hocket.Invalid, match="snapshot_every is 0"):
        FaultTolerant(model, optimizer, snapshot_every=0)
    for max_ranks in (0, 2.5):
        with pytest.raises(hocket.Invalid, match=f"max_ranks is {max_ranks}"):
            FaultTolerant(model, optimizer, max_ranks=max_ranks)
    with pytest.raises(hocket.Invalid, match="on_recovery is 1"):
        FaultTolerant(model, optimizer, on_recovery=1)
    with pytest.raises(hocket.Unsupported, match="LocalSGD is not on the default"):
        FaultTolerant(model, optimizer, LocalSGD(model.parameters(), 2, group=dist.new_group([0])))
    for data, size in ((range(3), 0), (range(0), 1), (iter([1]), 1)):
        with pytest.raises(hocket.Invalid, match="ElasticBatchSampler"):
            ElasticBatchSampler(data, size)
    sampler = ElasticBatchSampler(range(5), 2, shuffle=False, drop_last=True)
    assert list(sampler) == [[0, 1], [2, 3]]


def test_rejections(tmp_path):
    run(1, tmp_path, rejecting)
