# SPDX-License-Identifier: Apache-2.0
"""Drawn DDP programs that communicate in their backward pass: what ends on Gloo ends in any codec.

A program is one order of events, of which each rank runs its own. A rank's events are the gradients
of its layers, blocking calls, and the end of its backward pass. So a call may be before a bucket on
one rank, and behind it or after backward() on another. The real Gloo is the oracle.
"""

from __future__ import annotations

import contextlib
import functools
import os
import random
import threading
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from ranks import run, start, stop
from sample import sample

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")
from contract import same_everywhere  # noqa: E402
from torch import Tensor, nn  # noqa: E402
from torch.nn.parallel import DistributedDataParallel as DDP  # noqa: E402

import hocket.torch  # noqa: E402
from hocket.torch.training import _gradient_wire  # noqa: E402

PROGRAMS, SAMPLED = 200, 16
WIDTH, STEPS = 72, 3
TIMEOUT = timedelta(seconds=20)
LAYER_MB = 4 * WIDTH * WIDTH / (1 << 20)


class Call(NamedTuple):
    kind: str  # "send" goes from the first rank to the second
    ranks: list[int]
    on_default_group: bool


END = "end"  # of backward()
Event = Any  # a layer's number, a Call, or END


class Program(NamedTuple):
    layers: int
    events: list[list[Event]]  # by rank
    options: dict[str, Any]
    divides_by_all: bool | None  # under join(), or None without
    joiner: int | None  # lacks the last step


def draw(seed: int, ranks: int, ends_together: bool) -> Program:
    """With ``ends_together``, no call follows the end of any rank's backward pass."""
    rng, everyone = random.Random(seed), list(range(ranks))
    layers, mode = rng.randint(2, 7), rng.choice(["", "", "unused", "unused", "static", "skip"])
    divides_by_all = None if mode in ("static", "skip") else rng.choice([None, None, True, False])

    def some_layers() -> list[int]:
        count = rng.randint(1, layers) if mode in ("unused", "skip") else layers
        return sorted(rng.sample(range(layers), count), reverse=True)

    shared = some_layers()
    left = [some_layers() if mode == "unused" else shared[:] for _ in everyone]
    events: list[list[Event]] = [[] for _ in everyone]
    joiner = rng.choice([None, *everyone]) if divides_by_all is not None else None
    for _ in range(rng.randint(2, 7)):
        for rank in rng.sample(everyone, rng.randint(1, ranks)):
            for _ in range(min(len(left[rank]), rng.choice([0, 1, 2, layers]))):
                events[rank].append(left[rank].pop(0))
        for rank in everyone if not any(left) and not ends_together else ():
            events[rank] += [END] * (END not in events[rank] and rng.random() < 0.5)
        kind = rng.choice(["send", "send", "all_reduce", "broadcast", "barrier"])
        members = rng.sample(everyone, 2) if kind == "send" else everyone
        # On the default group, a collective must have one place among DDP's own.
        is_ordered = mode != "static" and not any(left)
        call = Call(kind, members, (kind == "send" or is_ordered) and rng.random() < 0.5)
        if mode != "static" or not any(END in own for own in events):  # it reduces at the end
            for rank in members:
                events[rank].append(call)
    for rank in everyone:
        events[rank] += left[rank] + [END] * (END not in events[rank])
    options = {
        "bucket_cap_mb": rng.choice([0.5, 0.5, 1.5, 99]) * LAYER_MB,
        "gradient_as_bucket_view": rng.random() < 0.5,
        "find_unused_parameters": mode in ("unused", "skip"),
        "static_graph": mode == "static",
    }
    if mode == "skip" and torch.__version__ >= (2, 8):
        options["skip_all_reduce_unused_params"] = True
    return Program(layers, events, options, divides_by_all, joiner)


def communicate(call: Call, second_group: Any) -> None:
    group, x = None if call.on_default_group else second_group, torch.ones(3)
    if call.kind == "send":
        source, target = call.ranks
        if dist.get_rank() == source:
            dist.send(x, target, group)
        else:
            dist.recv(x, source, group)
    elif call.kind == "barrier":
        dist.barrier(group)
    elif call.kind == "broadcast":
        dist.broadcast(x, 0, group)
    else:
        dist.all_reduce(x, group=group)
        assert x[0] == dist.get_world_size()


class Model(nn.Module):  # type: ignore[misc]
    def __init__(self, layers: int) -> None:
        super().__init__()
        torch.manual_seed(0)
        self.layers = nn.ModuleList(nn.Linear(WIDTH, WIDTH, bias=False) for _ in range(layers))

    def forward(self, x: Tensor, events: list[Event], act: Callable[[Call], None]) -> Tensor:
        """The backward pass will meet the events in their order."""
        for event in reversed(events):
            if isinstance(event, Call):
                (x := x.clone()).register_hook(lambda _, call=event: act(call))
            else:
                x = self.layers[event](x)
        return x


def train(program: Program, second_group: Any, hook: Callable[[Any], None]) -> Tensor:
    """Returns the last gradients, whose matrices have too low a rank to lose much."""
    rank, act = dist.get_rank(), functools.partial(communicate, second_group=second_group)
    hook(model := DDP(Model(program.layers), **program.options))
    x = torch.randn(1, WIDTH, generator=torch.Generator().manual_seed(rank), requires_grad=True)
    joins = program.divides_by_all is not None
    with model.join(program.divides_by_all) if joins else contextlib.nullcontext():
        for step in range(STEPS - (rank == program.joiner)):
            events = program.events[rank]
            if program.joiner is not None and step == STEPS - 1:
                events = [event for event in events if not isinstance(event, Call)]
            model.zero_grad()
            model(x, events[: events.index(END)], act).square().sum().backward()
            for call in events[events.index(END) + 1 :]:
                act(call)
    gradients = [torch.zeros_like(p) if p.grad is None else p.grad for p in model.parameters()]
    return torch.stack(gradients)


def run_programs(rank: int, ranks: int, place: str, hosts: str, way: str, programs: Any) -> Any:
    wire = way if way in ("lowrank", "fp8") else "off"
    os.environ.update(HOCKET_GRADIENT_WIRE=wire, HOCKET_HOST_KEY=hosts[rank], HOCKET_QUIET="1")
    os.environ.update(GLOO_SOCKET_IFNAME="lo")
    os.environ.pop("HOCKET_REPLACE", None)
    if way not in ("gloo", "hierarchical"):
        hocket.torch.replace("gloo")
    _gradient_wire.compress_by_variable()
    dist.init_process_group("gloo", f"file://{place}", TIMEOUT, ranks, rank)
    second_group, threads = dist.new_group(timeout=TIMEOUT), threading.enumerate()
    if way == "hierarchical":
        groups = hocket.torch.hierarchical_groups("gloo", timeout=TIMEOUT)

    def hook(model: Any) -> None:
        if way == "hierarchical":
            state = hocket.torch.HierarchicalState(*groups)
            model.register_comm_hook(state, hocket.torch.hierarchical_hook)
        elif way == "wire_hook":
            model.register_comm_hook(hocket.torch.WireState("fp8"), hocket.torch.wire_hook)

    results = {}
    for seed, program in programs.items():
        try:
            results[seed] = train(program, second_group, hook).numpy()
        except Exception as error:
            raise AssertionError(f"program {seed} fails under {way}: {program}") from error
    assert threading.enumerate() == threads
    stop()
    return results


def check(tmp_path: Path, hosts: str, ways: list[str], programs: dict[int, Program]) -> None:
    def results(way: str) -> list[Any]:
        (tmp_path / way).mkdir()
        return run(len(hosts), tmp_path / way, run_programs, hosts, way, programs)

    oracle = results("gloo")
    for way, found in zip(ways, map(results, ways)):
        for seed, program in programs.items():
            first, *others = (rank for rank in range(len(hosts)) if rank != program.joiner)
            own, exact = found[first][seed], oracle[first][seed]
            assert all((found[rank][seed] == own).all() for rank in others), (way, seed)
            if way in ("lowrank", "fp8") or program.divides_by_all is not False:
                assert ((own - exact) ** 2).sum() < 0.1**2 * (exact**2).sum(), (way, seed)


def seeds(part: int) -> list[int]:
    return sample(range(part, PROGRAMS, 2), SAMPLED // 2)


@pytest.mark.parametrize("part, hosts", [(0, "ab"), (1, "aab")])
def test_what_ends_on_gloo_ends_in_any_codec(tmp_path: Path, part: int, hosts: str) -> None:
    programs = {seed: draw(seed, len(hosts), ends_together=False) for seed in seeds(part)}
    check(tmp_path, hosts, ["lowrank", "fp8", "wire_hook"], programs)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("part, hosts", [(0, "aabb"), (1, "ab")])
def test_the_hierarchical_hook_waits_for_no_peer(tmp_path: Path, part: int, hosts: str) -> None:
    """The ranks of a host gather their shards at the end of their backward passes."""
    programs = {seed: draw(seed, len(hosts), ends_together=hosts != "ab") for seed in seeds(part)}
    check(tmp_path, hosts, ["hierarchical"], programs)


def two_models_and_a_callback(rank: int, ranks: int, place: str) -> None:
    os.environ.update(HOCKET_GRADIENT_WIRE="lowrank", HOCKET_HOST_KEY=str(rank))
    _gradient_wire.compress_by_variable()
    start(rank, ranks, place, TIMEOUT.total_seconds())
    options = {"bucket_cap_mb": LAYER_MB / 2, "find_unused_parameters": True}
    models = [DDP(Model(2), process_group=group, **options) for group in (None, dist.new_group())]
    x = y = torch.ones(1, WIDTH, requires_grad=True)
    for model in models[:: 1 - 2 * rank]:
        y = model(y, [1, 0], print)
    y.sum().backward()
    for gradient in (p.grad for model in models for p in model.parameters()):
        assert same_everywhere(gradient)

    def act(call: Call) -> None:
        if rank:
            return communicate(call, None)
        torch.autograd.Variable._execution_engine.queue_callback(lambda: communicate(call, None))

    models[0](x, [1, Call("send", [0, 1], True), 0], act).sum().backward()
    stop()


def test_models_in_another_order_and_a_send_from_a_final_callback(tmp_path: Path) -> None:
    run(2, tmp_path, two_models_and_a_callback)
