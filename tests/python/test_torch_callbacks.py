# SPDX-License-Identifier: Apache-2.0
"""Collectives from futures' callbacks give the right result or an error."""

import pytest

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import both_backends, both_names, run, start  # noqa: E402
from torch.distributed.algorithms.ddp_comm_hooks import powerSGD_hook  # noqa: E402


def in_order(rank, ranks, place, name, backend, orders):
    """Two callbacks and the program each reduce a tensor of the same size, in this rank's order."""
    start(rank, ranks, place, name, backend)
    tensors = {key: torch.full((4,), float(ord(key))) for key in "abp"}
    works, triggers = [], {key: torch.futures.Future() for key in "ab"}

    def issue(key):
        works.append(dist.all_reduce(tensors[key], async_op=True))

    for key, trigger in triggers.items():
        trigger.add_done_callback(lambda _, key=key: issue(key))
    try:
        for key in orders[rank]:
            issue(key) if key == "p" else triggers[key].set_result(None)
        for work in works:
            work.wait()
    except RuntimeError as error:
        return str(error)
    assert len(works) == 3
    assert all((tensor == ranks * ord(key)).all() for key, tensor in tensors.items())
    dist.barrier()
    return None


@pytest.mark.slow(after=4)
@both_names
@both_backends
@pytest.mark.parametrize("orders", [("abp", "bap"), ("abp", "apb"), ("pab", "bap")])
def test_different_orders_are_a_mismatch(tmp_path, name, backend, orders):
    for error in run(2, tmp_path, in_order, name, backend, orders):
        assert "differ in tag" in error and "callback" in error


@both_backends
def test_any_common_order_works(tmp_path, backend):
    assert run(2, tmp_path, in_order, "gloo", backend, ("pba", "pba")) == [None, None]


def one_call_each(rank, ranks, place, name, backend, keys):
    """Each rank makes only the first of two swapped calls, so no later one can tell."""
    start(rank, ranks, place, name, backend)
    for count in 4, 300_000:
        group, x = dist.new_group(), torch.ones(count)

        def issue(_=None, group=group, x=x):
            with pytest.raises(RuntimeError, match="differ in tag.*callback"):
                dist.all_reduce(x, group=group)

        triggers = {key: torch.futures.Future() for key in "ab"}
        results = {key: trigger.then(issue) for key, trigger in triggers.items()}
        if keys[rank] == "p":
            issue()
        else:
            triggers[keys[rank]].set_result(None)
            results[keys[rank]].wait()


@both_backends
@pytest.mark.parametrize("name, keys", [("gloo", "ap"), ("hocket", "aab")])
def test_neither_of_two_swapped_calls_returns(tmp_path, name, backend, keys):
    run(len(keys), tmp_path, one_call_each, name, backend, keys)


def with_idle_callback(rank, ranks, place, backend):
    start(rank, ranks, place, "gloo", backend)
    idle = torch.futures.Future()
    if rank == 1:
        idle.then(print)
    for count in 1, 1000, 3_000_000:
        x, y = torch.ones(ranks * count), torch.zeros(ranks * count)
        dist.all_reduce(x)
        dist.all_to_all_single(y, x)
        dist.broadcast(y, 1)
        assert (y == ranks).all()


@both_backends
def test_callbacks_without_collectives_may_differ_between_ranks(tmp_path, backend):
    run(3, tmp_path, with_idle_callback, backend)


def chained(rank, ranks, place, backend):
    """Rank 0 runs each callback as it attaches it, and rank 1 only after it has attached all."""
    start(rank, ranks, place, "gloo", backend)
    x, first = torch.ones(3), torch.futures.Future()
    if rank == 0:
        first.set_result(None)
    last = first
    for _ in range(3):
        last = last.then(lambda _: dist.all_reduce(x))
    if rank == 1:
        first.set_result(None)
    last.wait()
    assert (x == 8).all()


@both_backends
def test_a_chain_of_one_callback_is_no_race(tmp_path, backend):
    run(2, tmp_path, chained, backend)


def on_one_rank_only(rank, ranks, place, backend):
    start(rank, ranks, place, "gloo", backend)
    x = torch.ones(4)
    future = dist.all_reduce(x, async_op=True).get_future()
    if rank:
        future.then(lambda _: dist.all_reduce(x)).wait()
    else:
        future.wait()
        dist.all_reduce(x)
    assert (x == ranks**2).all()


@both_backends
def test_a_callback_matches_another_rank_s_program(tmp_path, backend):
    run(2, tmp_path, on_one_rank_only, backend)


def power_sgd(rank, ranks, place, backend):
    start(rank, ranks, place, "gloo", backend)
    torch.manual_seed(0)
    layers = torch.nn.Sequential(*[torch.nn.Linear(128, 128) for _ in range(6)])
    model = torch.nn.parallel.DistributedDataParallel(layers, bucket_cap_mb=0.05)
    state = powerSGD_hook.PowerSGDState(None, start_powerSGD_iter=2)
    model.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    torch.manual_seed(rank)
    for _ in range(30):
        optimizer.zero_grad()
        model(torch.randn(8, 128)).pow(2).mean().backward()
        optimizer.step()
    assert len(state.q_memory_dict) > 3
    return torch.nn.utils.parameters_to_vector(model.parameters()).tolist()


@pytest.mark.slow(after=1)
@both_backends
def test_power_sgd_with_several_buckets(tmp_path, backend):
    first, second = run(2, tmp_path, power_sgd, backend)
    assert first == second
