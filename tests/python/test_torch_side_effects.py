# SPDX-License-Identifier: Apache-2.0
"""A process on hocket looks as on Gloo, and the opt-in hooks cannot harm its program."""

import ctypes
import functools
import gc
import logging
import operator
import os
import signal
import sys
import threading
import time
from pathlib import Path

import job
import pytest
from process_state import differences, states_on, states_on_gloo

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import both_backends, both_names, require_native, run, start  # noqa: E402
from torch import nn  # noqa: E402

import hocket.torch  # noqa: E402

# The differences that docs/reference/side-effects.md explains, by a name in their row.
ALWAYS = {
    "os._exit": "os._exit",
    "sys.excepthook": "sys.excepthook",
    "ulimit -Sn": "Max_open_files",
    "Backend": "Backend.HOCKET Backend._plugins",
    "Future.then": "Future.then Future.add_done_callback",
    "ProcessGroup": " ".join(
        f"ProcessGroup.{name}"
        for name in ("name", "_get_backend_name", "_register_backend")
        + ("_set_default_backend", *(f"_{v}_sequence_number_for_group" for v in ("get", "set")))
    ),
    "_get_ddp_logging_data": "DistributedDataParallel._get_ddp_logging_data",
    "_get_split_source": "torch.distributed.distributed_c10d._get_split_source",
}
BY_VARIABLE = {
    "HOCKET_REPLACE": "Backend.HOCKET-AS-GLOO ProcessGroupGloo.__new__ RAY_TRAIN_CALLBACKS "
    "torch.distributed.distributed_c10d.BackendConfig",
    "HOCKET_TRACE": "gc.callbacks _global_module_registration_hooks _global_optimizer_pre_hooks "
    "_global_optimizer_post_hooks",
    "HOCKET_CHECK_REPLICAS": "DistributedDataParallel._ddp_init_helper "
    "DistributedDataParallel._post_forward _global_optimizer_pre_hooks "
    "_global_optimizer_post_hooks",
    "HOCKET_OPTIMIZE": "torch.distributed.distributed_c10d._update_default_pg "
    "_global_optimizer_pre_hooks",
}
on_gloo = functools.cache(states_on_gloo)


def variables_for(name, backend, folder=None):
    """With a folder, all opt-in hooks are on."""
    require_native()
    variables = {"HOCKET_TORCH_BACKEND": backend}
    variables |= {"HOCKET_REPLACE": "gloo"} if name == "gloo" else {}
    hooks = {"HOCKET_TRACE": folder, "HOCKET_CHECK_REPLICAS": "on", "HOCKET_OPTIMIZE": 1}
    return variables | (hooks if folder else {})


@pytest.mark.sampled(2)
@both_names
@both_backends
@pytest.mark.parametrize("has_hooks", [False, True])
def test_the_process_is_as_on_gloo(tmp_path, name, backend, has_hooks):
    variables = variables_for(name, backend, has_hooks and tmp_path)
    allowed = " ".join([*ALWAYS.values(), *(BY_VARIABLE.get(v, "") for v in variables)])
    found = differences(on_gloo(), states_on(name, variables))
    assert "os._exit" in found and found - set(allowed.split()) == set()


def test_the_reference_explains_each_difference():
    text = (Path(__file__).parents[2] / "docs/reference/side-effects.md").read_text()
    assert [name for name in ALWAYS | BY_VARIABLE if f"`{name}`" not in text] == []


GREEN = """{before}
import os, signal, sys, time, torch, torch.distributed as dist, hocket.torch
{after}
rank, got = int(os.environ["HOCKET_RANK"]), []
dist.init_process_group(sys.argv[1], "file://" + sys.argv[2], rank=rank, world_size=2)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 2))
optimizer = torch.optim.SGD(model.parameters(), 0.1)
for _ in range(12):
    time.sleep(0.05 * rank)
    model(torch.ones(2)).sum().backward()
    optimizer.step()
sparse = dist.all_reduce(torch.ones(2).to_sparse(), async_op=True).get_future()
assert sparse.then(lambda done: done.value()[0].to_dense().sum()).wait() == 4
signal.signal(signal.SIGTERM, lambda *_: got.append(1))
os.kill(os.getpid(), signal.SIGTERM)
while not got:
    time.sleep(0.01)
dist.destroy_process_group()
"""
GEVENT = "import gevent.monkey; gevent.monkey.patch_all()"


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("name", "backend"), [("gloo", "native"), ("hocket", "python")])
@pytest.mark.parametrize(
    ("before", "after"),
    [(GEVENT, ""), ("", GEVENT), ("import eventlet as e; e.monkey_patch()", "")],
)
def test_green_threads(tmp_path, name, backend, before, after):
    program = GREEN.format(before=before, after=after)
    with job.Job(variables_for(name, backend, tmp_path)) as ranks:
        ranks.start_ranks([sys.executable, "-c", program, name, tmp_path / "s"], [job.local] * 2)
        assert ranks.wait() == [0, 0]


def profiled(rank, ranks, place, name, backend):
    group = start(rank, ranks, place, name, backend)
    time.sleep(0.1 * rank)
    dist.all_reduce(torch.ones(1), async_op=True).get_future().wait()
    for end in group.size, dist.destroy_process_group:  # the group stays referenced
        end()
        job.wait_until(lambda: len(sys._current_frames()) == 1)
        with torch.profiler.profile(with_stack=True) as profile:
            time.sleep(0.6)
        events = profile.profiler.kineto_results.events()
        waits = [e.name() for e in events if "sleep" in e.name() or "threading" in e.name()]
        assert waits == ["<built-in function sleep>"] and threading.active_count() == 1, waits


@pytest.mark.sampled(1)
@both_names
@both_backends
def test_the_profiler_sees_no_waiting_thread(tmp_path, name, backend):
    run(2, tmp_path, profiled, name, backend)


def test_logging_in_a_thread_of_ours_does_not_list_it():
    before = threading.enumerate()
    assert hocket._threads.start(lambda: logging.makeLogRecord({})).wait()
    assert threading.enumerate() == before


class Unsized(nn.Parameter):
    def element_size(self):
        raise NotImplementedError


def preempt(*_):
    raise TimeoutError  # an OSError, as tracing might get and ignore


def with_pending_signal(function):
    """No bytecode runs between the signal and the call."""
    calls = [functools.partial(ctypes.pythonapi.PyErr_SetInterrupt), function]
    with pytest.raises(TimeoutError):
        list(map(operator.methodcaller("__call__"), calls))


def traced(rank, ranks, place, name, backend):
    # After any property test, Hypothesis has a Python callback there, which loses signals.
    gc.callbacks[:] = [f for f in gc.callbacks if not f.__module__.startswith("hypothesis")]
    os.environ["HOCKET_TRACE"] = place + ".trace"
    start(rank, ranks, place, name, backend)
    signal.signal(signal.SIGINT, preempt)
    model = nn.parallel.DistributedDataParallel(nn.Linear(2, 2))
    hocket.torch.check_replicas(model)
    optimizer = torch.optim.SGD([*model.parameters(), *nn.LazyLinear(2).parameters()], 0.1)
    callbacks = len(gc.callbacks)
    for step in range(14):
        if step == 5:
            optimizer.add_param_group({"params": Unsized(torch.ones(1))})
        model(torch.ones(2)).sum().backward()
        optimizer.step()
    assert len(gc.callbacks) == callbacks + 1

    Unsized.element_size = lambda _: ctypes.pythonapi.PyErr_SetInterrupt()
    with pytest.raises(TimeoutError):
        optimizer.step()  # the 15th reads the parameters again
    # After any torch.compile, it has a Python callback for each module, which loses signals too.
    torch._dynamo.mutation_guard.GenerationTracker.generation_values.clear()
    gc.collect()
    with_pending_signal(gc.collect)
    (second := torch.optim.SGD(model.parameters(), 0.1)).step()
    last_references = [model, second, hocket.torch.empty(1 << 20)]
    del model, second
    with_pending_signal(last_references.clear)


@pytest.mark.sampled(1)
@both_names
@both_backends
def test_hooks_raise_nothing_and_lose_no_signal(tmp_path, name, backend):
    run(2, tmp_path, traced, name, backend)
