# SPDX-License-Identifier: Apache-2.0
"""Models on a GPU end with the undisturbed weights, after recoveries and restarts."""

from __future__ import annotations

import importlib.util
import re
import signal
import sys
from pathlib import Path
from typing import Any

import gpu_device
import pytest
import ranks
import torch
from disturbances import await_set_up, init
from job import Job
from torch import nn

import hocket.torch

STEPS = 9
TRAINER_JOB = Path(__file__).parents[1] / "frameworks/trainer_job.py"


class Network(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(4, 16), nn.Tanh(), nn.Linear(16, 4))
        self.scale = nn.Parameter(torch.tensor(1.0))  # its optimizer state has no dimension

    def forward(self, x: torch.Tensor) -> Any:
        if not hasattr(self, "first_noise"):  # which a joining rank lacks
            self.first_noise = torch.rand(4, device=x.device)
        return self.layers(x + self.first_noise + torch.rand(4, device=x.device)) * self.scale


class Average:
    """Keeps the tensors that it is given."""

    def __init__(self, weight: torch.Tensor) -> None:
        self.value = weight.detach().clone()

    def state_dict(self) -> dict[str, Any]:
        return {"value": self.value}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self.value = state["value"]


def train(
    rank: int, size: int, place: str, port: int, disks: list[Path], fused: bool, faults: Any
) -> tuple[list[int], list[float] | None]:
    """A fourth process joins. Returns the steps that this one has run, and the final state."""
    device = gpu_device.select(rank)
    init(rank, min(size, 3), place, port, max(size - 3, 0))
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    torch.manual_seed(0)
    network = Network().to(device)
    model = nn.parallel.DistributedDataParallel(network)
    optimizer = torch.optim.Adam(model.parameters(), 0.01, fused=fused)
    average, steps = Average(weight := network.layers[0].weight), []
    training = hocket.torch.FaultTolerant(model, optimizer, average, checkpoint=disks[rank])
    await_set_up(rank, place)
    try:
        for step in training.steps(STEPS):
            with training:
                steps.append(step)
                x = training.shard(torch.arange(48.0).view(12, 4).add(step).sin()).to(device)
                optimizer.zero_grad()
                loss = (model(x) - x).square().mean() * training.weight
                if faults.get(step) == rank:
                    ranks.die()
                if faults.get(step) == "notice":
                    signal.raise_signal(signal.SIGTERM)
                loss.backward()
                optimizer.step()
                average.value = 0.5 * (average.value + weight.detach())
    except SystemExit:
        return steps, None
    state = [*model.parameters(), average.value, torch.rand(4, device=device)]
    return steps, [value for tensor in state for value in tensor.flatten().tolist()]


@pytest.mark.parametrize("fused", [False, True])
def test_fault_tolerant(tmp_path: Path, fused: bool) -> None:
    """Rank 0 dies, a rank joins, all stop, and two resume from the disk of the one that joined."""

    def launch(disks: str, faults: Any, lost: tuple[int, ...] = ()) -> list[Any]:
        (place := tmp_path / f"job-{disks}").mkdir(0o700)
        arguments = ranks.reserved_port(), [tmp_path / disk for disk in disks], fused, faults
        return ranks.run(len(disks), place, train, *arguments, lost=lost)

    gpu_device.prepare()
    ((_, expected),) = launch("z", {})
    stopped = launch("abcd", {3: 0, 5: "notice"}, lost=(0,))
    assert [steps[-1] for steps, _ in stopped[1:]] == [5, 5, 5]
    for steps, state in launch("ed", {}):
        assert steps == [6, 7, 8] and state == pytest.approx(expected, abs=1e-5)


@pytest.mark.skipif(gpu_device.device_type() != "cuda", reason="the trainers need a GPU")
@pytest.mark.parametrize("framework", ["transformers", "lightning.pytorch"])
def test_checkpoint_on_failure(tmp_path: Path, framework: str) -> None:
    """Rank 0 dies in a backward pass, and `hocket run` restarts the others."""
    # An import could initialize CUDA before later forks.
    if not importlib.util.find_spec(package := framework.partition(".")[0]):
        pytest.skip(f"{package} is not installed")
    launcher = [ranks.hocket_command(), "run", "-n", "3", "--min-ranks", "2", "--bind", "none"]
    with Job({"HOCKET_REPLACE": "gloo", "GLOO_SOCKET_IFNAME": "lo"}) as job:
        for name, fault in ("calm", ""), ("disturbed", "0,backward,3,SIGKILL,3"):
            script = [sys.executable, TRAINER_JOB, framework, tmp_path / name, "cuda"]
            job.start([*launcher, "--", *script], {"FAULT": fault})
        assert job.wait(300) == [0, 0]
        calm, disturbed = (process.output for process in job.processes)
    assert "step 4 on 2 ranks" in disturbed and "RNG state" not in disturbed, disturbed
    draws = [set(re.findall(r"^drawn in step .*", output, re.M)) for output in (calm, disturbed)]
    assert len(draws[0]) == 12 and draws[1] == draws[0]
    weights = [torch.load(tmp_path / name / "weights.pt", "cpu") for name in ("calm", "disturbed")]
    torch.testing.assert_close(weights[1], weights[0], rtol=0, atol=1e-5)
