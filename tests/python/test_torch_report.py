# SPDX-License-Identifier: Apache-2.0
"""A live trace of a PyTorch job finds its steps and the straggler's line, and changes no result."""

import json
import multiprocessing
import os
import re
import subprocess
import sys
import time
from pathlib import Path

import pytest
from ranks import hocket_command, stop

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import both_names, run, start  # noqa: E402

from hocket.torch.backend._group import backend_of  # noqa: E402


def load(rank):
    time.sleep(0.04 * rank)
    return torch.full([2, 8], rank + 1.0)


def train(rank, goes_on):
    """Returns the weights after each step. Two optimizers make one step."""
    torch.manual_seed(0)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(8, 8))
    optimizers = [torch.optim.SGD([p], lr=0.01) for p in model.parameters()]
    weights = []
    while dist.broadcast(flag := torch.tensor(goes_on(len(weights))), 0) or flag:
        model(load(rank)).square().mean().backward()
        for optimizer in optimizers:
            optimizer.step()
            optimizer.zero_grad()
        weights.append(model.module.weight.tolist())
    return weights


def reported(rank, ranks, place, name):
    is_native = backend_of(start(rank, ranks, place, name)).is_native
    page = Path(f"{place}.html")
    for _ in range(2):
        command = [hocket_command(), "report", str(os.getpid()), "--duration=1.5", "-o", page]
        report = None if rank else subprocess.Popen(command)
        weights = train(rank, lambda _, report=report: bool(report) and report.poll() is None)
        text = page.read_text()
        line = load.__code__.co_firstlineno + 1
        assert re.search(rf"Rank 1 \(host .* at \S*test_torch_report.py:{line} in load", text)
        assert f"PyTorch {torch.__version__}" in text
        step = json.loads(re.search(r'id="data">(.*?)</script>', text, re.S)[1])["total"].get(
            "step"
        )
        assert step["ns"] > 39e6 if is_native else not step
        dist.barrier()
    assert weights[:20] == train(rank, lambda steps: steps < min(20, len(weights)))
    stop()


@pytest.mark.slow
@both_names
def test_live_trace(tmp_path, name):
    run(2, tmp_path, reported, name)


def late(rank, ranks, place):
    start(rank, ranks, place, "hocket")
    multiprocessing.current_process().daemon = False  # it starts a DataLoader's worker
    idle = [sys.executable, "-S", "-c", "import time; time.sleep(8)"]
    slow = torch.utils.data.DataLoader([0.5] * 16, None, collate_fn=time.sleep, num_workers=1)
    pauses = [lambda: time.sleep(8), lambda: subprocess.run(idle), lambda: list(slow)]
    for pause, expected in zip(pauses, ["stalled", "running", "running"]):
        if rank:
            pause()
        else:
            work, command = dist.barrier(async_op=True), [hocket_command(), "top", "--json"]
            time.sleep(4.5)
            (job,) = json.loads(subprocess.check_output([*command, str(os.getpid())]))["jobs"]
            assert (job["state"], job["cause"]) == (expected, "late")
        dist.barrier() if rank else work.wait()
    stop()


@pytest.mark.full
def test_a_late_rank_that_is_at_work_does_not_stall_the_job(tmp_path):
    run(2, tmp_path, late)
