# SPDX-License-Identifier: Apache-2.0
"""A live trace of a PyTorch job finds its steps and the straggler's line, and changes no result."""

import json
import os
import re
import subprocess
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
