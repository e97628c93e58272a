# SPDX-License-Identifier: Apache-2.0
"""Training on GPU tensors reaches the losses of one CPU process. `make gpu-check` runs this."""

import time

import pytest
import torch
import torch.distributed as dist
from gpu_device import run
from ranks import run as run_processes
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from torch.distributed.pipelining import PipelineStage, ScheduleGPipe

import hocket.torch

STEPS = 6


def network():
    torch.manual_seed(0)
    return nn.Sequential(
        nn.Linear(32, 48), nn.Tanh(), nn.Linear(48, 33), nn.Tanh(), nn.Linear(33, 4)
    )


def batches():
    generator = torch.Generator().manual_seed(1)
    x = torch.randn(16, 32, generator=generator)
    for _ in range(STEPS):
        x = x + 0.1 * torch.randn(x.shape, generator=generator)
        yield x, x[:, :4].sin()


def mse_loss(output, target):
    return (output - target).square().mean()


def train(model, rank=0, ranks=1, device="cpu", after_step=lambda: None):
    """Returns this rank's loss in each step, on its share of the batch."""
    optimizer = torch.optim.SGD(model.parameters(), lr=0.3)
    losses = []
    for batch in batches():
        x, y = (t.chunk(ranks)[rank].to(device) for t in batch)
        optimizer.zero_grad()
        loss = mse_loss(model(x), y)
        loss.backward()
        optimizer.step()
        after_step()
        losses.append(loss.item())
    return losses


def ddp(rank, ranks, device, state=None, hook=None):
    model = nn.parallel.DistributedDataParallel(network().to(device), bucket_cap_mb=0.005)
    if hook:
        model.register_comm_hook(state, hook)
    return train(model, rank, ranks, device)


def ddp_unused(rank, ranks, device):
    model = network()
    model.unused = nn.Parameter(torch.ones(40, 40))
    model = nn.parallel.DistributedDataParallel(model.to(device), find_unused_parameters=True)
    model.register_comm_hook(hocket.torch.WireState("int8"), hocket.torch.wire_hook)
    losses = train(model, rank, ranks, device)
    assert model.module.unused.grad is None
    return losses


def ddp_two_gpus(rank, ranks, device):
    """Rank 1 is late, so rank 0 has buckets of both GPUs in flight."""
    other = torch.device(device.type, (device.index + 1) % torch.accelerator.device_count())
    model = network().to(device)
    model[2].to(other)
    model[2].register_forward_pre_hook(lambda _, inputs: inputs[0].cpu().to(other))
    model[2].register_forward_hook(lambda _, __, output: output.cpu().to(device))
    model = nn.parallel.DistributedDataParallel(model)
    return train(model, rank, ranks, device, lambda: time.sleep(0.05 * rank))


def ddp_fp16(rank, ranks, device):
    return ddp(rank, ranks, device, None, fp16_compress_hook)


def ddp_int8(rank, ranks, device):
    state = hocket.torch.WireState("int8")
    losses = ddp(rank, ranks, device, state, hocket.torch.wire_hook)
    assert any(t.any() for bucket in state.state_dict()["lost"] for t in bucket)
    return losses


def fsdp2(rank, ranks, device):
    model, mesh = network().to(device), init_device_mesh(device.type, (ranks,))
    for module in *model[::2], model:
        fully_shard(module, mesh=mesh)
    return train(model, rank, ranks, device)


def local_sgd(rank, ranks, device):
    model = network().to(device)
    outer = hocket.torch.LocalSGD(model.parameters(), every=1)
    return train(model, rank, ranks, device, outer.step)


def pipeline(rank, ranks, device):
    model = (network()[2:] if rank else network()[:2]).to(device)
    schedule = ScheduleGPipe(PipelineStage(model, rank, ranks, device), 2, loss_fn=mse_loss)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.3)
    losses = torch.zeros(STEPS)
    for step, (x, y) in enumerate(batches()):
        optimizer.zero_grad()
        if rank:
            schedule.step(target=y.to(device), losses=(parts := []))
            losses[step] = torch.stack(parts).mean().item()
        else:
            schedule.step(x.to(device))
        optimizer.step()
    dist.broadcast(losses, 1)
    return losses.tolist()


def hierarchical(rank, ranks, device):
    """hocket stands in for NCCL within each of two hosts."""
    intra, _ = dist.new_subgroups_by_enumeration([[0, 1], [2, 3]])
    inter, _ = dist.new_subgroups_by_enumeration([[0, 2], [1, 3]])
    state = hocket.torch.HierarchicalState(intra, inter)
    return ddp(rank, ranks, device, state, hocket.torch.hierarchical_hook)


METHODS = ddp, ddp_fp16, ddp_int8, ddp_unused, ddp_two_gpus, fsdp2, pipeline, local_sgd
ROUNDING = {ddp_fp16: 1e-4, ddp_int8: 1e-4, ddp_unused: 1e-4}


def on_side_stream(rank, ranks, device, methods):
    with torch.Stream(device):
        return [method(rank, ranks, device) for method in methods]


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    "name, ranks, methods",
    [("hocket", 2, METHODS), ("gloo", 2, METHODS), ("hocket", 4, [hierarchical])],
    ids=["hocket", "gloo", "hierarchical"],
)
def test_losses_are_those_of_one_cpu_process(tmp_path, monkeypatch, name, ranks, methods):
    # A process that has run backward cannot fork ranks.
    (expected,) = run_processes(1, tmp_path, lambda *_: train(network()))
    assert expected[-1] < expected[0] / 2
    monkeypatch.setenv("MOCK_CUDA_LATE_US", "100")
    monkeypatch.setenv("HOCKET_TRANSPORT", "tcp")  # shared memory does not compress
    found = torch.tensor(run(ranks, tmp_path, on_side_stream, name, methods), dtype=torch.float64)
    for method, losses in zip(methods, found.mean(0)):
        error = (losses - torch.tensor(expected)).abs().max()
        print(f"{method.__name__}: loss {losses[0]:.6f} to {losses[-1]:.6f}, error {error:.1e}")
        assert error < ROUNDING.get(method, 1e-5), method.__name__
