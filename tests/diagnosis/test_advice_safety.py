# SPDX-License-Identifier: Apache-2.0
"""Each of doctor's remedies for PyTorch's settings, on a program that it could harm.

Either doctor withholds the remedy, or the line states a condition that prevents the harm.
tests/python/test_torch_optimize*.py and test_torch_allocator.py cover HOCKET_OPTIMIZE.
"""

import contextlib
import copy
import gc
import weakref

import pytest
import test_trace_steps
from test_step_advice import CASES, checks_of, trace
from test_trace_steps import STEPS, WARM_UP, run

pytestmark = pytest.mark.unsanitized
torch = test_trace_steps.torch
DEFAULT = "model = torch.nn.parallel.DistributedDataParallel(model)"


def remedy(folder, case, name):
    return checks_of(trace(folder, **CASES[case][0]))[name]["remedy"]


def counter(folder, name):
    """Returns the last value on each rank. It is the field before the event's name."""
    files = [file.read_bytes() for file in folder.glob("*.hktrace")]
    heads = [data.rpartition(name.encode())[0] for data in files]
    return {int.from_bytes(head[-8:], "little") for head in heads if head}


def steps(torch, forward, optimizer, context=contextlib.nullcontext):
    for step in range(WARM_UP + STEPS):
        with context() if step % 4 == 1 else contextlib.nullcontext():
            forward(torch.ones(1, 600)).sum().backward()
        optimizer.step()
        optimizer.zero_grad()


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    "program", ["plain", "local head", "head on rank 1", "ignored", "subgroup", "no_sync", "hook"]
)
def test_zero_needs_equal_replicas(torch, program, tmp_path):
    def train(net, rank):
        from torch.distributed.algorithms.ddp_comm_hooks.debugging_hooks import noop_hook

        kind = torch.nn.parallel.DistributedDataParallel
        if program == "ignored":
            kind._set_params_and_buffers_to_ignore_for_model(net, ["2.bias"])
        group = torch.distributed.new_subgroups(1)[0] if program == "subgroup" else None
        model = torch.nn.Sequential(ddp := kind(net, process_group=group))
        if program in ("local head", f"head on rank {rank}"):
            model.append(torch.nn.Linear(600, 2))
        if program == "hook":
            ddp.register_comm_hook(None, noop_hook)
        context = ddp.no_sync if program == "no_sync" else contextlib.nullcontext
        steps(torch, model, torch.optim.SGD(model.parameters(), 1e-6), context)

    run(torch, tmp_path, train, HOCKET_TORCH_BACKEND="native")
    assert min(counter(tmp_path, "shardable optimizer")) == (program == "plain")
    assert ("zero-optimizer" in checks_of(tmp_path)) == (program == "plain")


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("program", ["plain", "local head", "subgroup"])
def test_ddp_replaces_only_fsdp_over_all_ranks(torch, program, tmp_path):
    def train(net, _rank):
        shape = (2, 1) if program == "subgroup" else (1, 2)
        mesh = torch.distributed.init_device_mesh("cpu", shape, mesh_dim_names=("pp", "dp"))["dp"]
        ignored = {net[2].bias} if program == "local head" else None
        torch.distributed.fsdp.fully_shard(net, mesh=mesh, ignored_params=ignored)
        steps(torch, net, torch.optim.SGD(net.parameters(), 1e-6))

    run(torch, tmp_path, train)
    assert counter(tmp_path, "not fully sharded") == {program != "plain"}


@pytest.mark.parametrize("is_on", [False, True])
def test_the_switch_is_not_advised_twice(torch, is_on, tmp_path):
    def train(net, _rank):
        if is_on:
            __import__("hocket.torch").torch.optimize()
        steps(torch, net, torch.optim.Adam(net.parameters()))
        torch.distributed.barrier()

    run(torch, tmp_path, train, HOCKET_TORCH_BACKEND="native")
    for name in "default malloc", "unfused Adam bytes":
        assert (counter(tmp_path, name) == {0}) == is_on


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    "case, name", [("default", "ddp-copies"), ("FSDP", "sharding"), ("not Adam", "zero-optimizer")]
)
def test_pasted_lines_keep_the_results(torch, case, name, tmp_path):
    """The loop keeps gradients, and has a scheduler that reads the optimizer's defaults."""
    line = remedy(tmp_path, case, name)
    keep = torch.clone if "clone()" in line else torch.detach

    def weights(net, rank, code):
        groups = [{"params": net[0].parameters(), "eps": 1.0}, {"params": net[1:].parameters()}]
        names = {"torch": torch, "model": net, "optimizer": torch.optim.AdamW(groups, eps=0.1)}
        exec(code, names)
        scheduler = torch.optim.lr_scheduler.OneCycleLR(names["optimizer"], 0.1, total_steps=9)
        for _ in range(WARM_UP + 1):
            kept = []
            for task in range(2):
                names["optimizer"].zero_grad()
                names["model"](torch.full((8, 600), rank + 1.0))[:, task].mean().backward()
                kept.append(keep(net[2].bias.grad))
            net[2].bias.grad += kept[0]
            names["optimizer"].step()
            scheduler.step()
        return list(net.parameters())

    def train(net, rank):
        expected = weights(copy.deepcopy(net), rank, DEFAULT)
        code = f"{DEFAULT}\n{line}" if name == "zero-optimizer" else line
        torch.testing.assert_close(weights(net, rank, code), expected)

    run(torch, tmp_path, train)


def test_workers_get_no_copies_of_the_buckets(tmp_path):
    checks = checks_of(trace(tmp_path, {"DDP copy from bucket": 20, "DataLoader workers": 1}))
    line = checks["ddp-copies"]["remedy"]
    assert "gradient_as_bucket_view" in line and "register_ddp_buckets" not in line


@pytest.mark.slow
def test_evaluation_before_an_update_needs_reshard(torch, tmp_path):
    line = remedy(tmp_path, "FSDP, some memory", "resharding")

    def outputs(net, code):
        net, x = copy.deepcopy(net), torch.ones(1, 600)
        for module in *net, net:
            exec(code, {"module": module, "fully_shard": torch.distributed.fsdp.fully_shard})
        optimizer = torch.optim.SGD(net.parameters())
        for _ in range(WARM_UP):
            (loss := net(x).mean()).backward()
            with torch.no_grad():
                net(x)
            for module in net if "call reshard()" in code else ():
                module.reshard()
            optimizer.step()
        return loss.item()

    def train(net, _rank):
        expected = outputs(net, "fully_shard(module)")
        assert outputs(net, line) == expected != outputs(net, line.partition("#")[0])

    run(torch, tmp_path, train)


def test_workers_see_each_epoch_and_each_sample_once(torch, tmp_path):
    line = remedy(tmp_path, "loader that waits", "input")

    class Stream(torch.utils.data.IterableDataset):
        def __iter__(self):
            worker, samples = torch.utils.data.get_worker_info(), range(self.first, self.first + 4)
            is_divided = "get_worker_info()" in line
            return iter(samples[worker.id :: worker.num_workers] if is_divided else samples)

    loader = torch.utils.data.DataLoader(Stream(), None, **eval(f"dict({line}\n)"))
    for first in 0, 4:
        loader.dataset.first = first
        assert list(loader) == list(range(first, first + 4))


def test_a_frozen_model_is_freed_after_its_loop(torch, tmp_path):
    line = remedy(tmp_path, "collections", "gc")
    net = torch.nn.Linear(2, 2)
    net.cycle, reference = [net], weakref.ref(net)
    exec(line, {})
    del net
    gc.collect()
    assert reference() is not None and "gc.unfreeze()" in line
    gc.unfreeze()
    gc.collect()
    assert reference() is None


def test_more_threads_change_only_the_rounding(torch, tmp_path):
    threads = int(remedy(tmp_path, "idle cores", "threads").split("=")[1].split()[0])

    def weights(net):
        torch.manual_seed(0)
        model = torch.nn.parallel.DistributedDataParallel(net.append(torch.nn.Dropout()))
        steps(torch, model, torch.optim.SGD(net.parameters(), 1e-5))
        return list(net.parameters())

    def train(net, _rank):
        expected = weights(copy.deepcopy(net))
        torch.set_num_threads(threads)
        torch.testing.assert_close(weights(net), expected)

    run(torch, tmp_path, train)
