# SPDX-License-Identifier: Apache-2.0
"""`hocket doctor DIR` on real DDP jobs, with data loaders that deliver in bursts or slow links."""

import os
import random
import time

import job
import pytest
from test_trace_checks import doctor, expect, trace  # noqa: F401
from trace_files import Rank, write

pytestmark = pytest.mark.unsanitized
STEPS, BURST_S = 37, 0.06
# Whether a rank's loader stalls before a step.
LOADERS = {
    "in turn": lambda rank, ranks, step: step % ranks == rank,
    "all every fourth": lambda rank, ranks, step: step % 4 == 1,
    "staggered": lambda rank, ranks, step: step % 6 == rank,
    "random": lambda rank, ranks, step: random.Random(100 * step + rank).random() < 0.4,
}
# Layers, options of DDP, and all_reduces of gradients in a step.
MODELS = {
    "one bucket": (1, {}, 1),
    "equal buckets": (3, {"bucket_cap_mb": 1}, 3),
    "unused parameters": (1, {"find_unused_parameters": True}, 1),
    "static graph": (1, {"static_graph": True}, 1),
    "logs its loss": (1, {}, 1),
}


def train(folder, ranks, model, pause_s):
    torch = pytest.importorskip("torch")
    for module in "hocket.torch", "torch._dynamo":  # once, instead of in each rank
        __import__(module)
    dist = torch.distributed
    layers, options, _ = MODELS[model]

    def work():
        rank = int(os.environ["RANK"])
        dist.init_process_group("hocket", f"file://{folder}/store", rank=rank, world_size=ranks)
        net = torch.nn.Sequential(*(torch.nn.Linear(512, 512, bias=False) for _ in range(layers)))
        net = torch.nn.parallel.DistributedDataParallel(net, **options)
        for step in range(STEPS):
            time.sleep(0.02 + pause_s(rank, step))
            loss = net(torch.ones(1, 512)).sum()
            loss.backward()
            if model == "logs its loss":
                dist.all_reduce(loss.detach())
        dist.destroy_process_group()

    with job.Job({"HOCKET_TRACE": folder}) as processes:
        for rank in range(ranks):
            processes.fork(work, {"RANK": rank})
        assert processes.wait(900) == [0] * ranks  # the first may build the extension
    return doctor(folder)


def train_with_bursts(folder, loader, model):
    ranks = 2 + (list(LOADERS).index(loader) + list(MODELS).index(model)) % 3
    stalls = LOADERS[loader]
    return train(folder, ranks, model, lambda rank, step: BURST_S * stalls(rank, ranks, step))


def straggler_pause_s(rank, step):
    return BURST_S * (LOADERS["random"](rank, 3, step) + 2 * (rank == 1))


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("model", MODELS)
@pytest.mark.parametrize("loader", LOADERS)
def test_steps_are_found_with_a_bursty_loader(loader, model, tmp_path):
    checks = train_with_bursts(tmp_path, loader, model)
    expect(checks, "bucket-size", checks["bucket-size"]["verdict"], f" in {MODELS[model][2]} all_")


def constructed(folder, size, pause_s):
    """Returns the checks of a written trace, whose steps end with an all_reduce of 2 ms."""
    ranks, now_ms = [Rank() for _ in range(size)], 0
    for step in range(STEPS):
        entries = [now_ms + 20 + round(1000 * pause_s(rank, step)) for rank in range(size)]
        now_ms = max(entries) + 2
        for rank, entry in zip(ranks, entries):
            rank.operation("all_reduce", entry, now_ms, size=1 << 20)
    write(folder / "trace", ranks, now_ms)
    return doctor(folder / "trace")


@pytest.mark.parametrize("size", [2, 3, 4])
@pytest.mark.parametrize("loader", LOADERS)
def test_a_bursty_loader_is_no_straggler(loader, size, tmp_path):
    stalls = LOADERS[loader]
    checks = constructed(tmp_path, size, lambda rank, step: BURST_S * stalls(rank, size, step))
    # Only pauses separate these steps, so doctor takes six staggered ones of two ranks for one.
    has_turns = loader != "all every fourth" and (loader, size) != ("staggered", 2)
    expect(checks, "straggler", "ok", "take turns" * has_turns)


def test_straggler_among_bursty_loaders(tmp_path):
    expect(constructed(tmp_path, 3, straggler_pause_s), "straggler", "problem", "give rank 1")


@pytest.fixture
def live_trace(tmp_path_factory):
    """Replaces the program of the `trace` fixture."""

    def run(rate, wire, tokens=4000):
        torch = pytest.importorskip("torch")
        compress_by_variable = pytest.importorskip("hocket.torch").compress_by_variable
        dist, folder = torch.distributed, tmp_path_factory.mktemp("trace")

        def work():
            rank = int(os.environ["RANK"])
            compress_by_variable()  # torch was imported before the variable was set
            dist.init_process_group("hocket", f"file://{folder}.store", rank=rank, world_size=2)
            layers = [torch.nn.Linear(512, 512) for _ in range(4)]
            net = torch.nn.Sequential(torch.nn.Embedding(tokens, 512), *layers)
            net = torch.nn.parallel.DistributedDataParallel(net)
            optimizer = torch.optim.SGD(net.parameters(), 0.01)
            for _ in range(12):
                time.sleep(0.05)
                optimizer.zero_grad()
                net(torch.randint(tokens, (16,))).square().mean().backward()
                optimizer.step()
            dist.destroy_process_group()

        variables = {"HOCKET_PACE": rate, "HOCKET_GRADIENT_WIRE": wire, "HOCKET_LOSSLESS": "off"}
        with job.Job({"HOCKET_TRACE": folder, **variables}) as processes:
            for rank in range(2):
                processes.fork(work, {"RANK": rank, "HOCKET_HOST_KEY": rank})
            assert processes.wait(900) == [0, 0]
        return folder

    return run


def test_ddp_on_a_slow_link(trace):  # noqa: F811
    checks = doctor(trace("200mbit", "off"))
    expect(checks, "compression", "problem", "as f32", "WIRE=lowrank,", "fp8 is more exact")


def test_ddp_with_fp8_on_a_slow_link(trace):  # noqa: F811
    expect(doctor(trace("100mbit", "fp8")), "compression", "problem", "as fp8", "WIRE=lowrank,")


def test_ddp_where_fp8_suffices(trace):  # noqa: F811
    expect(doctor(trace("1gbit", "off")), "compression", "problem", "WIRE=fp8")


def test_ddp_with_low_rank(trace):  # noqa: F811
    checks = doctor(trace("20mbit", "lowrank", 512))  # all buckets are alike
    expect(checks, "compression", "ok", "as low-rank factors")
    expect(checks, "bucket-size", "skipped", "low-rank")
    expect(checks, "accumulation", checks["accumulation"]["verdict"], r"\(9 steps")
