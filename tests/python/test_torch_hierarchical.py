# SPDX-License-Identifier: Apache-2.0
"""hocket.torch.hierarchical_hook on emulated hosts, with Gloo in the place of NCCL."""

from __future__ import annotations

import copy
import ctypes
import os
import threading
from unittest import mock

import pytest
from ranks import run, say, start, stop, wait_for, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")
from torch import nn  # noqa: E402
from torch.nn.parallel import DistributedDataParallel as DDP  # noqa: E402
from torch.utils.checkpoint import checkpoint  # noqa: E402

import hocket  # noqa: E402
import hocket.torch  # noqa: E402
from hocket._library import find  # noqa: E402
from hocket.torch import HierarchicalState, hierarchical_groups, hierarchical_hook  # noqa: E402
from hocket.torch.backend._group import backend_of  # noqa: E402

RANKS = 4
STEPS = 4
SMALL_BUCKETS = {"bucket_cap_mb": 0.0001}


class Network(nn.Module):
    """Has buckets of even and odd lengths, and a parameter shorter than the number of shards."""

    def __init__(self, width=7, unused=False, reentrant=False, two_types=False):
        super().__init__()
        torch.manual_seed(5)
        self.unused = nn.Parameter(torch.ones(81)) if unused else None  # in the last bucket
        self.scale = nn.Parameter(torch.ones(1, dtype=torch.float64 if two_types else None))
        self.layers = nn.ModuleList(nn.Linear(*n) for n in [(5, width), (width, width), (width, 3)])
        self.reentrant = reentrant

    def forward(self, x):
        x = x * self.scale.float()
        for layer in self.layers:
            x = (checkpoint(layer, x, use_reentrant=True) if self.reentrant else layer(x)).tanh()
        return x


def loss_of(model, step, rank):
    data = torch.randn(6, 8, generator=torch.Generator().manual_seed(100 * step + rank))
    return nn.functional.mse_loss(model(data[:, :5]), data[:, 5:])


def train(model, loss, steps=STEPS):
    """Returns the losses, and the final parameters."""
    optimizer, losses = torch.optim.SGD(model.parameters(), lr=0.2), []
    for step in range(steps):
        optimizer.zero_grad()
        value = loss(model, step)
        value.backward()
        optimizer.step()
        losses.append(value.item())
    return torch.tensor(losses), torch.cat([p.detach().flatten() for p in model.parameters()])


def train_alone(network, ranks_in=lambda step: range(RANKS), divisor=RANKS):
    def loss(model, step):
        return sum(loss_of(model, step, rank) for rank in ranks_in(step)) / divisor

    return train(network, loss)


def train_rank(model, steps=STEPS):
    return train(model, lambda model, step: loss_of(model, step, dist.get_rank()), steps)


def hooked(state, network, **options):
    model = DDP(network, **options)
    model.register_comm_hook(state, hierarchical_hook)
    return model


def groups_for(hosts, **options):
    """``hosts`` has a letter for each rank."""
    with mock.patch.dict(os.environ, HOCKET_HOST_KEY=hosts[dist.get_rank()]):
        return hierarchical_groups("gloo", **options)


def check_training(state, network=None, **options):
    losses, parameters = train_rank(hooked(state, Network(**network or {}), **options))
    expected_losses, expected = train_alone(Network(**network or {}))
    dist.all_reduce(losses)
    torch.testing.assert_close(losses / RANKS, expected_losses, rtol=0, atol=1e-6)
    torch.testing.assert_close(parameters, expected, rtol=0, atol=1e-6)
    of_first = parameters.clone()
    dist.broadcast(of_first, 0)
    assert torch.equal(parameters, of_first)


def start_on_two_hosts(rank, ranks, place, name="hocket"):
    os.environ["HOCKET_HOST_KEY"] = "aabb"[rank]
    start(rank, ranks, place, name=name)
    return HierarchicalState(*hierarchical_groups("gloo"))


def shapes(rank, ranks, place):
    """The default group is not hocket's, as in a job that uses NCCL."""
    state = start_on_two_hosts(rank, ranks, place, "gloo")
    check_training(state, **SMALL_BUCKETS)
    for hosts in "abab", "aaaa", "abcd":
        check_training(HierarchicalState(*groups_for(hosts)), **SMALL_BUCKETS)

    # Two models, each on two hosts of one rank.
    alone, _ = dist.new_subgroups(1)
    peers = dist.get_process_group_ranks(state.inter_group)
    pair = HierarchicalState(alone, state.inter_group, group=state.inter_group)
    _, parameters = train_rank(hooked(pair, Network(), process_group=state.inter_group))
    torch.testing.assert_close(parameters, train_alone(Network(), lambda step: peers, 2)[1])
    stop()


def test_losses_are_those_of_one_process(tmp_path):
    run(RANKS, tmp_path, shapes)


def check_ddp_options(state):
    check_training(state)
    check_training(copy.deepcopy(state), gradient_as_bucket_view=True, **SMALL_BUCKETS)
    check_training(state, {"unused": True}, find_unused_parameters=True, **SMALL_BUCKETS)
    check_training(state, {"two_types": True}, static_graph=True, **SMALL_BUCKETS)
    skip = {"find_unused_parameters": True, "skip_all_reduce_unused_params": True}
    check_training(state, {"unused": True}, **skip, **SMALL_BUCKETS)


def check_join(state, rank):
    """A rank that has joined calls the hook outside of a backward pass."""
    for reentrant in False, True:
        options = {"find_unused_parameters": not reentrant, **SMALL_BUCKETS}
        model = hooked(state, Network(reentrant=reentrant), **options)
        with model.join():
            train_rank(model, STEPS - (rank == 1))
        _, expected = train_alone(Network(), lambda step: {0, 1, 2, 3} - {1 if step == 3 else -1})
        torch.testing.assert_close(nn.utils.parameters_to_vector(model.parameters()), expected)


def check_overlap_and_order(state, rank, place):
    """Rank 0 passes through all of backward before the others begin."""
    calls, across = [], []

    def recorded(name, owner=dist.ProcessGroup, into=calls):
        original = getattr(owner, name)

        def call(*arguments, **options):
            into.append((name, threading.get_ident()))
            return original(*arguments, **options)

        return mock.patch.object(owner, name, call)

    def at_input(_):
        say(f"{place}.{rank}")
        wait_for(lambda: len(across) == len(calls), what="the sums between the hosts")

    model = hooked(state, Network(), **SMALL_BUCKETS)
    train_rank(model, 2)  # DDP has rebuilt its buckets
    (x := torch.ones(6, 5, requires_grad=True)).register_hook(at_input)
    loss = model(x.clone()).sum()
    if rank:
        wait_until(f"{place}.0")
    scatter, gather = "_reduce_scatter_base", "_allgather_base"
    inter = type(backend_of(state.inter_group))
    with recorded(scatter), recorded("allreduce", inter, across), recorded(gather):
        loss.backward()
    expected = [scatter] * len(across) + [gather] * len(across)
    assert len(across) >= 3 and calls == [(name, threading.get_ident()) for name in expected], calls


def features(rank, ranks, place):
    state = start_on_two_hosts(rank, ranks, place)
    check_ddp_options(state)
    check_join(state, rank)
    check_overlap_and_order(state, rank, place)
    stop()


@pytest.mark.slow
def test_ddp_features_and_overlap(tmp_path):
    run(RANKS, tmp_path, features)


def bytes_sent(backend):
    """Sums hk_stats_t.links[].bytes_sent."""
    stats = (ctypes.c_uint64 * 64)(64 * 8)
    comm = ctypes.c_void_p(backend._handle.at)
    assert ctypes.CDLL(str(find())).hk_stats(comm, stats) == 0
    return stats[5] + stats[10]


def traffic(rank, ranks, place):
    state = start_on_two_hosts(rank, ranks, place)
    int8 = HierarchicalState(*groups_for("aabb", options=hocket.torch.Options(wire="int8")))
    size = 4 * sum(p.numel() for p in Network(256).parameters())
    _, expected = train_alone(Network(256))
    sent = []
    for hook_state, tolerance in (None, 1e-6), (state, 1e-6), (int8, 2e-3):
        model = hooked(hook_state, Network(256)) if hook_state else DDP(Network(256))
        backend = backend_of(hook_state.inter_group if hook_state else dist.group.WORLD)
        backend = backend._duplicate() if hook_state else backend
        before = bytes_sent(backend)
        _, parameters = train_rank(model)
        sent.append((bytes_sent(backend) - before) / STEPS / size)
        torch.testing.assert_close(parameters, expected, rtol=0, atol=tolerance)
    stop()
    return sent


def test_each_rank_sends_only_its_shard(tmp_path):
    """An all_reduce of n ranks sends 2(n-1)/n of its buffer from each."""
    for plain, hook, int8 in run(RANKS, tmp_path, traffic):
        assert plain == pytest.approx(1.5, rel=0.02)
        assert hook == pytest.approx(1 / 2, rel=0.02)
        assert int8 == pytest.approx(1 / 2 / 4, rel=0.05)


@mock.patch.object(dist.distributed_c10d, "_unpickler", None)  # no peer's data may reach it
def errors(rank, ranks, place):
    state = start_on_two_hosts(rank, ranks, place)
    intra, inter, world = state.intra_group, state.inter_group, dist.group.WORLD

    def subgroup(*lists):
        return dist.new_subgroups_by_enumeration(list(lists))[0]

    with pytest.raises(hocket.Invalid, match=r"unequal numbers of ranks \('a' has 3, 'b' has 1\)"):
        groups_for("aaab")
    crossed, first_only = subgroup([0, 3], [1, 2]), dist.new_group([0])
    for groups, message in [
        ((inter, intra), "inter_group of rank 0 is not hocket"),
        ((intra, world), r"rank 0 has ranks \[0, 1, 2, 3\] instead of \[0, 2\]"),
        ((intra, crossed), r"rank 0 has ranks \[0, 3\] instead of \[0, 2\]"),
        ((subgroup([0, 1, 2], [3]), inter), r"intra_groups have sizes \[1, 3\]"),
        ((first_only, inter), "intra_group of rank 1 is not a process group that contains it"),
        ((intra, None if rank == 3 else inter), "inter_group of rank 3 is not a process group"),
        ((crossed if rank == 3 else intra, inter), "do not all pass the intra_group of rank 2"),
    ]:
        with pytest.raises(hocket.Invalid, match=message):
            HierarchicalState(*groups)
    with pytest.raises(hocket.Invalid, match="not all of the model's group"):
        HierarchicalState(intra, inter, group=inter)

    sparse = hooked(state, nn.Embedding(4, 4, sparse=True))
    with pytest.raises(RuntimeError, match="sparse gradients cannot be sharded"):
        sparse(torch.tensor([rank])).sum().backward()

    # Host b fails. With a single bucket, both ranks of host a learn that from hocket.
    model = hooked(state, Network())
    loss = loss_of(model, 0, rank)
    say(f"{place}.{rank}")
    for other in range(ranks):
        wait_until(f"{place}.{other}")
    if rank >= 2:
        os._exit(1)
    with pytest.raises(RuntimeError, match=r"rank \d.* died"):
        loss.backward()
    dist.barrier(intra)


def test_errors(tmp_path):
    run(RANKS, tmp_path, errors, lost=(2, 3))
