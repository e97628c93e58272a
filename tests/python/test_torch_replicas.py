# SPDX-License-Identifier: Apache-2.0
"""check_replicas finds planted differences, and none in programs whose ranks differ by design."""

import contextlib
import copy
import functools
import os
import pickle
import subprocess
import sys
import warnings

import pytest
from ranks import RUN_LIMIT_S, hocket_command

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import both_backends, both_names, run, start  # noqa: E402
from torch import nn  # noqa: E402
from torch.distributed.algorithms.ddp_comm_hooks import (  # noqa: E402
    default_hooks,
    post_localSGD_hook,
    powerSGD_hook,
)
from torch.nn.parallel import DistributedDataParallel  # noqa: E402
from torch.utils.checkpoint import checkpoint  # noqa: E402

import hocket.torch  # noqa: E402


class Training:
    def __init__(self, ignored=(), **options):
        self.net = nn.Sequential(
            nn.Linear(8, 40), nn.BatchNorm1d(40), nn.Linear(40, 40), nn.Tanh(), nn.Linear(40, 8)
        )
        self.net.frozen = nn.Parameter(torch.randn(999).bfloat16(), requires_grad=False)
        DistributedDataParallel._set_params_and_buffers_to_ignore_for_model(self.net, ignored)
        self.model = DistributedDataParallel(self.net, **options)
        self.optimizer = torch.optim.SGD(self.net.parameters(), 1e-3, momentum=0.9)
        self.group, self.weight = self.optimizer.param_groups[0], self.net[2].weight
        hocket.torch.check_replicas(self.model)

    def loss(self):
        return self.model(torch.randn(4, 8)).square().mean()

    def step(self, before_update=lambda training: None, loss=None):
        self.optimizer.zero_grad()
        (self.loss() if loss is None else loss).backward()
        before_update(self)
        self.optimizer.step()


def flip(tensor, bit):
    tensor.data.view(torch.uint8).flatten()[80 + bit // 8] ^= 1 << bit % 8


def momentum(t):
    return t.optimizer.state[t.weight]["momentum_buffer"]


# What one rank does once before its update, and the first tensor that differs then.
PLANTED = {
    "lowest bit": (lambda t: flip(t.weight, 0), "2.weight"),
    "sign bit": (lambda t: flip(t.net[4].weight, 31), "4.weight"),
    "bit of a bias": (lambda t: flip(t.net[2].bias, 9), "2.bias"),
    "bit of a frozen tensor": (lambda t: flip(t.net.frozen, 0), "frozen"),
    "bit of a gradient": (lambda t: flip(t.weight.grad, 23), "2.weight"),
    "bit of the momentum": (lambda t: flip(momentum(t), 22), "2.weight"),
    "learning rate": (lambda t: t.group.update(lr=1.01e-3), "0.weight"),
    "weight decay": (lambda t: t.group.update(weight_decay=1e-2), "0.weight"),
    "momentum": (lambda t: t.group.update(momentum=0.8), "0.weight"),
    "skipped update": (lambda t: t.optimizer.zero_grad(), "0.weight"),
    "second update": (lambda t: t.optimizer.step(), "0.weight"),
    "lost optimizer state": (lambda t: t.optimizer.state.clear(), "0.weight"),
    "clipping": (lambda t: nn.utils.clip_grad_norm_(t.net.parameters(), 1e-3), "0.weight"),
    "gradient noise": (lambda t: t.weight.grad.add_(torch.randn(40) / 100), "2.weight"),
    "pass without DDP": (lambda t: t.net(torch.randn(4, 8)).sum().backward(), "0.weight"),
    "new layer weights": (lambda t: t.net[4].reset_parameters(), "4.weight"),
    "rounded checkpoint": (lambda t: t.weight.data.copy_(t.weight.half()), "2.weight"),
    "swapped rows": (lambda t: t.weight.data.copy_(t.weight.flip(0)), "2.weight"),
    "replaced data": (lambda t: setattr(t.weight, "data", t.weight.data * 1.001), "2.weight"),
    "untrained tensor": (lambda t: t.group["params"].pop(), "4.bias"),
}


def planting(rank, ranks, place, name, backend):
    start(rank, ranks, place, name, backend)
    torch.manual_seed(rank)
    for case, (label, (plant, tensor)) in enumerate(PLANTED.items()):
        training, bad_rank, bad_step = Training(), case % ranks, 1 + case
        with pytest.raises(hocket.Mismatch) as raised:
            for step in range(bad_step + 100):
                training.step(plant if (rank, step) == (bad_rank, bad_step) else id)
        expected = (
            f"step {step}: ranks [{bad_rank}] differ from rank {int(not bad_rank)} in {tensor}"
        )
        assert step > bad_step and expected in str(raised.value), label
        print(f"{label}: found after {step - bad_step} steps")


@pytest.mark.sampled(1)
@both_names
@both_backends
def test_planted_differences(tmp_path, name, backend):
    run(3, tmp_path, planting, name, backend)


def by_design(rank, ranks, place, name, backend):
    from torch.distributed.optim import ZeroRedundancyOptimizer

    start(rank, ranks, place, name, backend)
    torch.manual_seed(rank)
    plain, sharded, compressed, post_local, local, uneven = (Training() for _ in range(6))
    sharded.optimizer = ZeroRedundancyOptimizer(sharded.net[:].parameters(), torch.optim.Adam)
    state = powerSGD_hook.PowerSGDState(None, start_powerSGD_iter=2)
    compressed.model.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
    state = post_localSGD_hook.PostLocalSGDState(None, dist.new_subgroups(1)[0], 3)
    hook = default_hooks.fp16_compress_wrapper(post_localSGD_hook.post_localSGD_hook)
    post_local.model.register_comm_hook(state, hook)
    others = [Training(["2.bias"]), Training(static_graph=True), sharded, compressed, post_local]
    lone = Training(broadcast_buffers=False, find_unused_parameters=True)
    with pytest.warns(UserWarning, match="stops comparing"):
        for step in range(24):
            with local.model.no_sync() if step % 2 else contextlib.nullcontext():
                local.step()
    masked = DistributedDataParallel(nn.Linear(2, 2))
    masked.module.mask = nn.Parameter(torch.eye(2).to_sparse(), requires_grad=False)
    hocket.torch.check_replicas(masked)
    for _ in range(24):
        for training in others:
            training.step()
        loss = plain.loss()
        if rank:
            torch.autograd.grad(loss, plain.weight, retain_graph=True)
            loss = 0 * sum(p.sum() for p in plain.net.parameters())  # as for a bad batch
        plain.step(loss=loss)
        lone.step()
        if rank:
            lone.loss()
    with uneven.model.join():
        for _ in range(5 + 20 * rank):
            uneven.step()
    for training in (*others, plain, local, lone, uneven):
        hocket.torch.check_replicas(training.model)
    assert not copy.deepcopy(plain.model)._forward_hooks
    assert b"hocket" not in pickle.dumps(plain.net)


@pytest.mark.slow
@pytest.mark.sampled(1)
@both_names
@both_backends
def test_no_false_alarm(tmp_path, name, backend):
    run(2, tmp_path, by_design, name, backend)


@contextlib.contextmanager
def perturbed(t, offset):
    saved = [(p, p.detach().clone()) for p in t.net.parameters()]
    for p, _ in saved:
        p.data += offset(p) / 100
    yield
    for p, value in saved:
        p.data.copy_(value)


def sharpness_aware(t):
    with t.model.no_sync():
        t.loss().backward()
    with perturbed(t, lambda p: 0 if p.grad is None else p.grad):
        t.optimizer.zero_grad()
        t.loss().backward()
    t.optimizer.step()


def weight_noise(t):
    for _ in range(3):
        with perturbed(t, torch.randn_like):
            t.loss().backward()
    t.optimizer.step()


def inner_optimizer(t):
    with perturbed(t, torch.zeros_like):
        t.net[2].bias.grad = torch.randn(40)
        torch.optim.SGD([t.net[2].bias]).step()
        t.loss().backward()
    t.optimizer.step()


def restored_by_optimizer(t):
    def closure():
        with perturbed(t, torch.randn_like):
            t.loss().backward()

    t.optimizer.step(closure)


def broadcast_after_update(t):
    t.step(lambda t: t.net[2].bias.grad.mul_(dist.get_rank() == 0))
    dist.broadcast(t.net[2].bias.data, 0)


def checkpointed(t):
    """Each rank checkpoints other layers, and some of them twice."""

    def forward(x):
        for layer in t.net:
            for _ in range(torch.randint(3, ())):
                layer = functools.partial(checkpoint, layer, use_reentrant=True)
            x = layer(x)
        return x

    t.net.forward = forward
    t.step(loss=t.model(torch.randn(4, 8, requires_grad=True)).square().mean())


def vectorized(t):
    t.net.eval()
    t.step(loss=torch.vmap(t.model)(torch.randn(3, 4, 8)).square().mean())


def local_update(t):
    t.loss().backward()
    with t.model.no_sync():
        t.step()


def train(t, loop, count, is_fault_tolerant=False):
    context, steps = contextlib.nullcontext(), range(count)
    if is_fault_tolerant:
        context = hocket.torch.FaultTolerant(t.model, t.optimizer)
        steps = context.steps(count)
    for _ in steps:
        with context:
            loop(t)
            t.optimizer.zero_grad()


def unusual_loops(rank, ranks, place, name, backend):
    start(rank, ranks, place, name, backend)
    torch.manual_seed(rank)
    warnings.filterwarnings("error", ".*(comparing|differ)")
    loops = sharpness_aware, weight_noise, restored_by_optimizer, checkpointed, vectorized
    for loop in *loops, inner_optimizer, broadcast_after_update:
        train(t := Training(), loop, 25)
        hocket.torch.check_replicas(t.model)
        t.group["lr"] *= 1 + (rank == 2)
        with pytest.raises(hocket.Mismatch, match=r"ranks \[2\] differ"):
            train(t, loop, 13)
    for loop in loops:
        train(Training(), loop, 12, is_fault_tolerant=True)
    for is_fault_tolerant in False, True:
        with pytest.warns(UserWarning, match="stops comparing") as said:
            train(Training(), local_update, 25, is_fault_tolerant)
        assert sum("comparing" in str(warning.message) for warning in said) == 1
    (t := Training()).optimizer.step = lambda: None
    with pytest.warns(UserWarning, match="seen no optimizer"):
        train(t, weight_noise, 8)


@pytest.mark.slow
@pytest.mark.sampled(1)
@both_names
@both_backends
def test_unusual_loops_pass_until_they_diverge(tmp_path, name, backend):
    run(3, tmp_path, unusual_loops, name, backend)


def in_a_subgroup(rank, ranks, place):
    start(rank, ranks, place)
    group = dist.new_group([1, 2])
    if rank:
        training = Training(process_group=group)
        check = functools.partial(hocket.torch.check_replicas, nn.Sequential(training.model))
        flip(training.weight, rank)
        with pytest.raises(hocket.Mismatch, match=r"\[2\] differ from rank 1 \(no state has a maj"):
            check()
        with pytest.raises(hocket.Invalid, match="model has type Sequential"):
            hocket.torch.check_replicas(training.net)
    dist.barrier()


def test_a_call_compares_at_once_and_names_global_ranks(tmp_path):
    run(3, tmp_path, in_a_subgroup)


UNCHANGED = """
import torch, torch.distributed as dist
dist.init_process_group("gloo")
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 2))
optimizer = torch.optim.SGD(model.parameters(), 0.1 + dist.get_rank())
model = {wrapped}
for _ in range(20):
    model(torch.ones(2)).sum().backward()
    optimizer.step()
"""


@pytest.mark.full
@pytest.mark.parametrize("wrapped", ["model", "torch.compile(model, backend='aot_eager')"])
def test_the_variable_checks_an_unchanged_program_on_gloo(wrapped):
    program = [sys.executable, "-c", UNCHANGED.format(wrapped=wrapped)]
    result = subprocess.run(
        [hocket_command(), "run", "-n", "2", "--", *program],
        env={**os.environ, "HOCKET_CHECK_REPLICAS": "1", "GLOO_SOCKET_IFNAME": "lo"},
        capture_output=True,
        text=True,
        timeout=RUN_LIMIT_S,
    )
    assert result.returncode and "DDP replicas differ in step 10" in result.stderr, result.stderr
