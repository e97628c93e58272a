# SPDX-License-Identifier: Apache-2.0
"""The parts of a training step in traces of real PyTorch programs."""

import gc
import json
import os
import time

import job
import pytest
from test_step_advice import checks_of, parts_of, report

pytestmark = pytest.mark.unsanitized
WARM_UP, STEPS, PAUSE_MS = 3, 6, 20


@pytest.fixture
def torch():
    torch = pytest.importorskip("torch")
    for module in "hocket.torch", "torch._dynamo", "torch.distributed.fsdp":  # once for all ranks
        __import__(module)
    return torch


def run(torch, folder, train, name="hocket", **variables):
    def work():
        if name == "gloo":
            __import__("hocket.torch").torch.replace("gloo")
        rank, dist = int(os.environ["RANK"]), torch.distributed
        dist.init_process_group(name, f"file://{folder}/store", rank=rank, world_size=2)
        train(torch.nn.Sequential(*(torch.nn.Linear(600, 600) for _ in range(3))), rank)
        dist.destroy_process_group()

    with job.Job({"HOCKET_TRACE": folder, **variables}) as processes:
        for rank in range(2):
            processes.fork(work, {"RANK": rank})
        assert processes.wait(900) == [0, 0]  # the first may build the extension
    return parts_of(folder)["rank 0"]


def profiled_parts(events):
    """Returns ms per step, between the ends of the same updates as the trace."""
    ends = sorted(e.time_range.end for e in events if e.name.startswith("Optimizer.step"))
    events = [e for e in events if ends[WARM_UP - 1] <= e.time_range.start < ends[-1]]

    def is_inside(event, names):
        parent = event.cpu_parent
        return parent is not None and (parent.name.startswith(names) or is_inside(parent, names))

    def ms(*names, within=None):
        found = [e for e in events if e.name.startswith(names) and not is_inside(e, names)]
        found = [e for e in found if not within or is_inside(e, within)]
        return sum(e.time_range.elapsed_us() for e in found) / 1000 / STEPS

    passes = "forward", "autograd::engine"
    framework = "torch::distributed::reducer", "FSDP::", "c10d::"
    return {
        "total": (ends[-1] - ends[WARM_UP - 1]) / 1000 / STEPS,
        "input": ms("input"),
        "fwd+bwd": ms(*passes) - ms(*framework, within=passes),
        "optimizer": ms("Optimizer."),
    }


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("name", ["hocket", "gloo"])
@pytest.mark.parametrize("wrapper", ["ddp", "fsdp"])
def test_parts_agree_with_the_profiler(torch, wrapper, name, tmp_path):
    def train(net, rank):
        net[1].register_forward_hook(lambda *_: time.sleep(3 * PAUSE_MS / 1000))
        if wrapper == "ddp":
            net = torch.nn.parallel.DistributedDataParallel(net)
        for block in [*net, net] if wrapper == "fsdp" else []:
            torch.distributed.fsdp.fully_shard(block)
        optimizer = torch.optim.AdamW(net.parameters())
        optimizer.register_step_pre_hook(lambda *_: time.sleep(2 * PAUSE_MS / 1000))
        gc.disable()
        with torch.profiler.profile() as profile:
            for _ in range(WARM_UP + STEPS):
                with torch.profiler.record_function("input"):
                    time.sleep((2 + 2 * rank) * PAUSE_MS / 1000)
                with torch.profiler.record_function("forward"):
                    loss = net(torch.ones(8, 600)).sum()
                loss.backward()
                optimizer.step()
                optimizer.zero_grad()
        (tmp_path / f"{rank}.json").write_text(json.dumps(profiled_parts(profile.events())))

    parts = run(torch, tmp_path, train, name, HOCKET_TORCH_BACKEND="native")
    expected = json.loads((tmp_path / "0.json").read_text())
    rest = 2 * expected["total"] - sum(expected.values())
    tolerance = 0.1 * expected["total"]
    assert {part: parts[part] for part in expected} == pytest.approx(expected, abs=tolerance)
    found = [parts[part] for part in ("copies", "transfer", "waiting", "other")]
    assert min(found[:3]) > 0 and sum(found) == pytest.approx(rest, abs=tolerance), parts
    checks = checks_of(tmp_path)
    assert ("sharding" in checks, "ddp-copies" in checks) == (wrapper == "fsdp", wrapper == "ddp")


@pytest.mark.slow(after=1)
@pytest.mark.sampled(2)
@pytest.mark.parametrize("loop", ["closure", "accumulation", "two optimizers", "zero"])
@pytest.mark.parametrize("backend", ["native", "python"])
def test_other_loops(torch, loop, backend, tmp_path):
    def train(net, _rank):
        from torch.distributed.optim import ZeroRedundancyOptimizer

        net[1].register_forward_hook(lambda *_: time.sleep(PAUSE_MS / 1000))
        owners = [net[:1], net[1:]] if loop == "two optimizers" else [net]
        optimizers = [torch.optim.Adam(owner.parameters()) for owner in owners]
        if loop == "zero":
            optimizers = [ZeroRedundancyOptimizer(net.parameters(), torch.optim.Adam)]
        ddp = torch.nn.parallel.DistributedDataParallel(net)

        def passes():
            ddp(torch.ones(8, 600)).sum().backward()

        for step in range(WARM_UP + STEPS):
            gc.collect(2 if step == WARM_UP else 0)
            if loop == "accumulation":
                with ddp.no_sync():
                    passes()
            if loop != "closure":
                passes()
            for optimizer in optimizers:
                optimizer.step(passes if loop == "closure" else None)

    parts = run(torch, tmp_path, train, HOCKET_TORCH_BACKEND=backend)
    text = report(tmp_path)
    assert f"covers {STEPS} training steps" in text and parts["gc"] > 0, text
    assert ("need the native PyTorch backend" in text) == (backend == "python"), text
    passes_ms = parts["fwd+bwd" if backend == "native" else "other"]
    assert passes_ms >= PAUSE_MS * (1 + (loop == "accumulation")), text
    assert (parts["optimizer"] > 0) == ((loop, backend) != ("closure", "python")), text


def test_evaluation_and_logging_are_no_forward_pass(torch, tmp_path):
    def train(net, _rank):
        net[1].register_forward_hook(lambda *_: time.sleep(PAUSE_MS / 1000))
        net = torch.nn.parallel.DistributedDataParallel(net)
        optimizer = torch.optim.SGD(net.parameters())
        for _ in range(WARM_UP + STEPS):
            net(torch.ones(8, 600)).sum().backward()
            optimizer.step()
            next(net.parameters()).norm().item()
            time.sleep(2 * PAUSE_MS / 1000)
            with torch.no_grad():
                net(torch.ones(8, 600))

    parts = run(torch, tmp_path, train, HOCKET_TORCH_BACKEND="native")
    assert parts["input"] >= PAUSE_MS and parts["other"] >= PAUSE_MS / 2, parts


@pytest.mark.slow
@pytest.mark.parametrize("is_persistent", [False, True])
def test_persistent_workers_are_advised_if_each_epoch_starts_new_ones(
    torch, is_persistent, tmp_path
):
    def train(net, _rank):
        net = torch.nn.parallel.DistributedDataParallel(net)
        optimizer = torch.optim.SGD(net.parameters())
        loader = torch.utils.data.DataLoader(
            torch.ones(4, 600),
            num_workers=1,
            worker_init_fn=lambda _: time.sleep(0.5),
            persistent_workers=is_persistent,
        )
        for _ in range(3):
            for batch in loader:
                net(batch).sum().backward()
                optimizer.step()

    run(torch, tmp_path, train, HOCKET_TORCH_BACKEND="native")
    check = checks_of(tmp_path)["input"]
    assert ("persistent_workers" in (check["remedy"] or "")) != is_persistent, check
