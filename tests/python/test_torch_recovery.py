# SPDX-License-Identifier: Apache-2.0
"""hocket.torch.FaultTolerant: jobs that lose ranks must end where one process does."""

from __future__ import annotations

import contextlib
import ctypes
import difflib
import functools
import os
import re
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from ranks import die, reserved_port, run, say, start, wait_until

import hocket

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from disturbances import await_set_up, init, lag, lead  # noqa: E402
from torch import nn  # noqa: E402
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook  # noqa: E402
from torch.nn.functional import cross_entropy  # noqa: E402
from torch.nn.parallel import DistributedDataParallel  # noqa: E402

import hocket.torch  # noqa: E402
from hocket.torch import FaultTolerant  # noqa: E402

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs/guides/recovery-pytorch.md").read_text()
PLAIN, TOLERANT = re.findall(r"```python\n(.*?)```", PAGE, re.S)[:2]
STEPS = 6
BACKENDS = sorted({os.environ.get("HOCKET_TORCH_BACKEND", "native"), "python"})


class Network(nn.Sequential):
    """Has parameters of equal size, which a wrong bucket layout would confuse silently."""

    def __init__(self):
        torch.manual_seed(0)
        super().__init__(nn.Linear(8, 8), nn.Tanh(), nn.Linear(8, 8), nn.Tanh(), nn.Linear(8, 8))
        self.register_buffer("calls", torch.zeros(1), persistent=False)
        self.double()

    def forward(self, x):
        self.calls += 1
        return super().forward(x)


def global_batch(step):
    generator = torch.Generator().manual_seed(step)
    x = torch.randn(11, 8, generator=generator, dtype=torch.float64)  # the shares are uneven
    return x, torch.randint(8, (11,), generator=generator)


def optimizer_and_scheduler(model):
    optimizer = torch.optim.Adam(model.parameters(), lr=0.05)
    return optimizer, torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9)


def summary(network, scheduler):
    values = nn.utils.parameters_to_vector(network.parameters()).tolist()
    return [*values, network.calls.item(), scheduler.last_epoch, *scheduler.get_last_lr()]


def reference(rank, ranks, place, accumulate):
    network = Network()
    optimizer, scheduler = optimizer_and_scheduler(network)
    for step in range(STEPS):
        x, y = global_batch(step)
        cross_entropy(network(x), y).backward()
        if (step + 1) % accumulate == 0:
            optimizer.step()
            optimizer.zero_grad()
            scheduler.step()
    return summary(network, scheduler)


def check(tmp_path, results, survivors, accumulate=1):
    (expected,) = run(1, tmp_path, reference, accumulate)
    results = [result for result in results if result is not None]
    assert sorted(rank for rank, _ in results) == list(range(survivors))
    assert all(values == results[0][1] for _, values in results)
    assert results[0][1] == pytest.approx(expected, abs=1e-9)


def finish(model, scheduler):
    count = torch.ones(1)
    dist.all_reduce(count)
    assert count.item() == dist.get_world_size()
    rank = dist.get_rank()
    dist.destroy_process_group()
    return rank, summary(model.module, scheduler)


def in_subgroup(place):
    """Rank 1 waits there for rank 0, which has noticed the failure instead."""
    group = dist.new_group([0, 1])
    if dist.get_rank() == 1:
        dist.barrier(group)


def die_in(owner, name):
    return lambda place: setattr(owner, name, die)


def die_in_transfer(place):
    """Dies as the root, between the broadcasts of the size and of the state."""
    broadcast = hocket.Comm.broadcast
    hocket.Comm.broadcast = lambda comm, data, root: (
        die() if len(data) > 8 else broadcast(comm, data, root)
    )
    lead(place)


def job(rank, processes, place, port, case):
    """`case.actions` maps (first rank, step, point in the step) to what happens there, once."""
    os.environ["HOCKET_TORCH_BACKEND"] = case.backend
    ranks = processes - case.replacements
    init(rank, ranks, place, port, case.replacements)
    model = DistributedDataParallel(Network(), **case.ddp)
    if case.hook:
        model.register_comm_hook(*case.hook())
    optimizer, scheduler = optimizer_and_scheduler(model)
    training = FaultTolerant(model, optimizer, scheduler)
    await_set_up(rank, place)

    def reach(point):
        case.actions.pop((rank, step, point), lambda place: None)(place)

    for step in training.steps(STEPS):
        with training:
            is_update = (step + 1) % case.accumulate == 0
            reach("start")
            x, y = training.shard(*global_batch(step))
            with contextlib.nullcontext() if is_update else model.no_sync():
                loss = cross_entropy(model(x), y) * training.weight
                reach("forward")
                loss.backward()
            reach("backward")
            if is_update:
                optimizer.step()
                optimizer.zero_grad()
                reach("update")
                if case.own_collectives:
                    dist.all_reduce(loss.detach())
                scheduler.step()
                reach("scheduler")
                if case.own_collectives:
                    dist.barrier()
            reach("end")
    assert not any(key[0] == rank for key in case.actions)
    return finish(model, scheduler)


def case(actions, lost, ranks=3, **options):
    defaults = {"ddp": {}, "hook": None, "accumulate": 1, "own_collectives": False}
    fields = {**defaults, "replacements": 0, **options}
    return SimpleNamespace(actions=actions, lost=lost, ranks=ranks, **fields)


def hook_with_group():
    return dist.group.WORLD, default_hooks.allreduce_hook


LAST = STEPS - 1
CASES = {
    "rank 0 before the first step": case({(0, 0, "start"): die}, (0,)),
    "bucket rebuild": case({(1, 1, "start"): die}, (1,), ddp={"bucket_cap_mb": 1e-4}),
    "backward": case({(2, 3, "forward"): die}, (2,), ddp={"gradient_as_bucket_view": True}),
    "static graph": case({(0, 2, "forward"): die}, (0,), ddp={"static_graph": True}),
    "unused parameters": case({(1, 2, "forward"): die}, (1,), ddp={"find_unused_parameters": True}),
    "hook": case({(0, 2, "forward"): die}, (0,), hook=hook_with_group),
    "accumulation": case({(1, 3, "forward"): die}, (1,), accumulate=2),
    "own collectives": case(
        {(0, 1, "update"): die, (1, 3, "scheduler"): die}, (0, 1), 4, own_collectives=True
    ),
    "lag without optimizer state": case({(0, 0, "backward"): lag, (1, 0, "end"): lead}, (), 2),
    "lag behind an update": case(
        {(0, 2, "backward"): lag, (1, 2, "update"): lambda place: say(place + ".led")},
        (),
        2,
        own_collectives=True,
    ),
    "lag in the last step": case({(0, LAST, "backward"): lag, (1, LAST, "end"): lead}, (), 2),
    "after the last step": case({(0, LAST, "end"): die}, (0,)),
    "subgroup without the dead rank": case(
        {(0, 2, "start"): in_subgroup, (1, 2, "start"): in_subgroup, (2, 2, "start"): die}, (2,)
    ),
    "during the repair": case(
        {(3, 2, "forward"): die, (0, 1, "start"): die_in(dist, "destroy_process_group")}, (0, 3), 4
    ),
    "root of the transfer": case(
        {(0, 2, "end"): die_in_transfer, (1, 2, "backward"): lag, (2, 2, "backward"): lag}, (0,)
    ),
    "two lost and one regained": case(
        {(0, 2, "forward"): die, (2, 4, "backward"): die}, (0, 2), 4, replacements=1
    ),
}


@pytest.mark.slow(after=3)
@pytest.mark.sampled(8)
@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("name", CASES)
def test_failure(tmp_path, name, backend):
    tmp_path.chmod(0o700)
    case = SimpleNamespace(**vars(CASES[name]), backend=backend)
    processes = case.ranks + case.replacements
    results = run(processes, tmp_path, job, reserved_port(), case, lost=case.lost)
    check(tmp_path, results, processes - len(case.lost), case.accumulate)


def with_wire_hook(rank, ranks, place):
    start(rank, ranks, place)
    model = DistributedDataParallel(Network().float())
    model.register_comm_hook(hocket.torch.WireState("int8"), hocket.torch.wire_hook)
    hocket.torch.register_ddp_buckets(model)
    optimizer, scheduler = optimizer_and_scheduler(model)
    training = FaultTolerant(model, optimizer)
    for step in training.steps(STEPS, start=1):
        with training:
            x, y = training.shard(*global_batch(step))
            loss = cross_entropy(model(x.float()), y)
            if (rank, step) == (0, 4):
                die()
            loss.backward()
            optimizer.step()
    assert [hook for hook, _ in model._comm_hooks] == [hocket.torch.wire_hook]
    return finish(model, scheduler)[1]


def test_wire_hook(tmp_path):
    _, first, second = run(3, tmp_path, with_wire_hook, lost=(0,))
    assert first == second
    assert first[-3] == STEPS - 1  # Network.calls


def documented_loop(rank, ranks, place, code):
    start(rank, ranks, place)
    model = DistributedDataParallel(Network())
    optimizer, scheduler = optimizer_and_scheduler(model)

    def batch_or_death(step):
        return die() if (rank, step) == (1, 3) else global_batch(step)

    exec(code, {**globals(), **locals(), "steps": STEPS, "global_batch": batch_or_death})
    if ranks > 1:
        hocket.torch.monitored_barrier()
        dist.barrier(dist.new_group([0, 1]))
        with pytest.raises(hocket.Unsupported, match="has no store"):
            dist.new_group(pg_options=hocket.torch.Options())
    return finish(model, scheduler)


def test_documented_loops(tmp_path):
    before, after = ([line.strip() for line in code.splitlines()] for code in (PLAIN, TOLERANT))
    assert 0 < sum(line.startswith("+") for line in difflib.ndiff(before, after)) <= 5
    for code, ranks, lost in ((PLAIN, 1, ()), (TOLERANT, 3, (1,))):
        (folder := tmp_path / str(ranks)).mkdir()
        check(folder, run(ranks, folder, documented_loop, code, lost=lost), ranks - len(lost))


def example(rank, ranks, place, port, arguments):
    os.environ.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=str(port))
    sys.path.insert(0, str(ROOT / "examples"))
    import torch_fault_tolerant

    sys.argv[1:] = [*arguments, "--epochs", "1", "--hidden", "32"]
    return torch_fault_tolerant.main()


@pytest.mark.full
def test_example(tmp_path):
    arguments = re.findall(r"torch_fault_tolerant.py (.*)\n```", PAGE)[0].split()
    assert run(3, tmp_path, example, reserved_port(), arguments, lost=(0,)) == [None, 0, 0]


def counting(rank, ranks, place, code):
    """Returns the number of operations that have finished before each step."""
    os.environ["HOCKET_JOIN_DIR"] = str(Path(place).parent)
    start(rank, ranks, place)
    model = DistributedDataParallel(Network())
    optimizer, scheduler = optimizer_and_scheduler(model)
    handle, counts = hocket.torch.backend_of(dist.group.WORLD)._handle, []

    def count_and_batch(step):
        stats = (ctypes.c_uint64 * 64)(8 * 64)  # hk_stats_t: size, operations, ...
        assert handle.lib.hold.hk_stats(handle.at, stats) == 0
        counts.append(stats[1])
        return global_batch(step)

    exec(code, {**globals(), **locals(), "steps": STEPS, "global_batch": count_and_batch})
    finish(model, scheduler)
    return counts


def test_a_step_has_one_extra_operation(tmp_path):
    counts = []
    for name, code in (("plain", PLAIN), ("tolerant", TOLERANT)):
        (tmp_path / name).mkdir()
        counts.append(run(2, tmp_path / name, counting, code)[0])
    assert counts[0] == sorted(set(counts[0]))
    # Before the first step, the ranks compare their seeds and their start.
    assert counts[1] == [count + 2 + step for step, count in enumerate(counts[0])]


def failing(rank, ranks, place, body, error, pattern, attempts):
    start(rank, ranks, place)
    model = DistributedDataParallel(nn.Linear(2, 2))
    model.register_comm_hook(None, default_hooks.allreduce_hook)
    training = FaultTolerant(model, torch.optim.SGD(model.parameters(), lr=1.0))
    seen = []
    with pytest.raises(error, match=pattern):
        for step in training.steps(2):
            with training:
                seen.append(step)
                # An abort also ends what the other rank has yet to finish of the set-up.
                say(f"{place}{rank}.{len(seen)}")
                wait_until(f"{place}{1 - rank}.{len(seen)}")
                body(rank, model)
    assert seen == [0] * attempts
    say(f"{place}{rank}")
    wait_until(f"{place}{1 - rank}")


def shape_error(rank, model):
    model(torch.ones(3))


def mismatch(rank, model):
    dist.all_reduce(torch.ones(1 + rank))


def mismatch_in_hook(rank, model):
    if rank:
        dist.all_reduce(torch.ones(1))
    model(torch.ones(2)).sum().backward()


def abort(rank, model):
    hocket.torch.backend_of(dist.group.WORLD)._handle.abort()
    dist.barrier()


@pytest.mark.parametrize(
    "expected",
    [
        (shape_error, RuntimeError, "cannot be multiplied", 1),
        (mismatch, hocket.Mismatch, "all_reduce", 1),
        (mismatch_in_hook, RuntimeError, "all_reduce", 1),
        (abort, hocket.Aborted, "abort", 4),
    ],
    ids=lambda expected: expected[0].__name__,
)
def test_other_errors_propagate(tmp_path, expected):
    run(2, tmp_path, failing, *expected)


def rejecting(rank, ranks, place):
    from torch.distributed import fsdp, optim, tensor

    def rejects(error, pattern, *objects):
        with pytest.raises(error, match=pattern):
            FaultTolerant(*objects)

    def with_sgd(model):
        return model, torch.optim.SGD(model.parameters(), lr=1.0)

    invalid = functools.partial(rejects, hocket.Invalid)
    unsupported = functools.partial(rejects, hocket.Unsupported)
    invalid("init_process_group", *with_sgd(Network()))
    start(rank, ranks, place)
    model, optimizer = with_sgd(DistributedDataParallel(Network()))
    invalid("argument 3 has type int", model, optimizer, 5)
    invalid("no argument is a torch.optim.Optimizer", model)
    invalid("parameters that are in no argument", optimizer)
    local = SimpleNamespace(state_dict=lambda: {"f": lambda: 0}, load_state_dict=None)
    invalid("pass the wrapper", model.module, optimizer)
    invalid("cannot be pickled", model, optimizer, local)
    subgroup = DistributedDataParallel(Network(), process_group=dist.new_group([0]))
    unsupported("not on the default process group", *with_sgd(subgroup))

    sharded = " shards the state.*hocket.torchft.*torch.distributed.checkpoint"
    zero = optim.ZeroRedundancyOptimizer(model.parameters(), torch.optim.SGD, lr=1.0)
    unsupported("ZeroRedundancyOptimizer" + sharded, model, zero)
    mesh = dist.init_device_mesh("cpu", (1,))
    unsupported("FSDPModule" + sharded, *with_sgd(fsdp.fully_shard(Network(), mesh=mesh)))
    unsupported("DTensor" + sharded, *with_sgd(tensor.distribute_module(nn.Linear(2, 2), mesh)))
    first_version = fsdp.FullyShardedDataParallel(Network(), device_id=torch.device("cpu"))
    unsupported("FullyShardedDataParallel" + sharded, *with_sgd(first_version))

    training = FaultTolerant(model, optimizer)
    for batches in (([1], [1, 2]), ([],)):
        with pytest.raises(hocket.Invalid, match="batches of one length, 1 or more"):
            training.shard(*batches)
    with pytest.raises(hocket.Invalid, match="exactly once"):
        list(training.steps(2))
    with pytest.raises(hocket.Invalid, match="one loop"):
        training.steps(2)
    model.register_comm_hook(powerSGD_hook.PowerSGDState(None), powerSGD_hook.powerSGD_hook)
    unsupported("PowerSGDState", model, optimizer)


def test_rejections(tmp_path):
    run(1, tmp_path, rejecting)
