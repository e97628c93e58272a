# SPDX-License-Identifier: Apache-2.0
"""Random training loops give the same results with HOCKET_OPTIMIZE as on Gloo without it.

test_torch_recovery_loops.py combines the switch with recovery.
"""

import contextlib
import multiprocessing
import os
import random
from pathlib import Path

import configurations as table
import pytest

torch = pytest.importorskip("torch")

from contract import run  # noqa: E402
from ranks import start, stop  # noqa: E402
from torch import nn  # noqa: E402
from torch.distributed.fsdp import fully_shard  # noqa: E402
from torch.distributed.optim import ZeroRedundancyOptimizer  # noqa: E402
from torch.utils._pytree import tree_map_only  # noqa: E402
from torch.utils.data import DataLoader  # noqa: E402

import hocket.torch  # noqa: E402

WIDTH, BATCHES = 521, 4  # a weight is large enough to be zero-copy
SPACE = table.Space(table.LOOPS)
HABITS = "amsgrad clipping compiled decay kept maximize resumed scheduler workers zeroed".split()
DDP_HABITS = """accumulation assigned bucket_views compiled_update odd_state odd_weights scaler
    unused zero""".split()
alive = []  # Gloo can deadlock if a model's destructor releases its group


@pytest.fixture(scope="module", autouse=True)
def compiler():
    """Loads what torch.compile needs, once for all ranks."""
    optimizer = torch.optim.Adam([weight := nn.Parameter(torch.ones(1))])
    weight.grad = torch.ones(1)
    torch.compile(optimizer.step, backend="eager")()
    torch.compiler.reset()


def restrided(t, chance):
    """Returns the same values in another layout."""
    rows, columns = t.shape
    strides = chance.choice([(1, rows), (columns + 3, 1), (2 * columns, 2), (1, rows + 1)])
    return torch.empty_strided(t.shape, strides, dtype=t.dtype).copy_(t)


class Loop:
    def __init__(self, seed, rank):
        chance = random.Random(seed)
        self.own_chance = random.Random(seed + rank)
        is_fsdp = chance.random() < 0.25
        habits = chance.sample(HABITS + DDP_HABITS * (not is_fsdp), chance.randint(3, 8))
        self.has = has = habits.__contains__
        dtype = chance.choice([torch.float32] * 4 + [torch.float64, torch.bfloat16])
        print(f"fsdp={is_fsdp}", dtype, habits)
        torch.manual_seed(seed)
        self.layers = [nn.Linear(7, WIDTH), nn.Linear(WIDTH, WIDTH), nn.Linear(WIDTH, 1)]
        self.net = net = nn.Sequential(self.layers[0], nn.Tanh(), *self.layers[1:]).to(dtype)
        for layer in self.layers * has("odd_weights"):
            layer.weight.data = restrided(layer.weight.data, chance)
            if has("zero"):  # Gloo broadcasts a tensor with gaps wrongly
                layer.weight.data = layer.weight.data.clone()
        if has("unused"):
            net.spare = nn.Parameter(torch.ones(5, dtype=dtype))
        if is_fsdp:
            self.model = [fully_shard(module) for module in (*self.layers[1:], net)][-1]
        else:
            self.model = nn.parallel.DistributedDataParallel(
                net,
                gradient_as_bucket_view=has("bucket_views"),
                find_unused_parameters=has("unused"),
            )
        self.forward = self.compiled_if("compiled", self.model)
        kind = chance.choice([torch.optim.Adam, torch.optim.AdamW])
        # With a tiny eps, the rounding of a gradient near zero could decide the update's sign.
        options = {"lr": 1e-3, "eps": 1e-3, "betas": (0.8, 0.9), "weight_decay": 0.3 * has("decay")}
        options |= {name: has(name) for name in ("amsgrad", "maximize")}
        if has("zero"):
            self.optimizer = ZeroRedundancyOptimizer(net.parameters(), kind, **options)
        else:
            self.optimizer = kind(net.parameters(), **options)
        self.inner = getattr(self.optimizer, "optim", self.optimizer)
        self.inner.step = self.compiled_if("compiled_update", self.inner.step)
        self.scaler = torch.amp.GradScaler("cpu", 4.0, enabled=has("scaler"))
        data = torch.randn(2, BATCHES * 40, 7, dtype=dtype)[rank]
        self.loader = DataLoader(data, 40, num_workers=has("workers"))

    def compiled_if(self, habit, function):
        return torch.compile(function, backend="eager") if self.has(habit) else function

    def epoch(self):
        kept = []
        for step, x in enumerate(self.loader):
            for is_local in [True] * self.has("accumulation") + [False]:
                with self.model.no_sync() if is_local else contextlib.nullcontext():
                    loss = (self.forward(x) - x[:, :1].sin()).square().mean()
                    self.scaler.scale(loss).backward()
            kept += [self.layers[1].weight.grad] * self.has("kept")
            self.update(step)
        return kept

    def update(self, step):
        if self.has("clipping"):  # not by the norm, whose rounding depends on each rank's strides
            nn.utils.clip_grad_value_(self.net.parameters(), 0.01)
        for weight in (layer.weight for layer in self.layers):
            if self.has("assigned"):
                weight.grad = restrided(weight.grad / 2, self.own_chance)
            if self.has("odd_state") and (state := self.inner.state.get(weight)):
                state["exp_avg"] = restrided(state["exp_avg"], self.own_chance)
        if self.has("scaler") and step == 2:
            self.layers[0].bias.grad[0] = torch.inf
        if self.has("scheduler"):
            self.optimizer.param_groups[0]["lr"] = 1e-3 / (1 + step % 2)
        self.scaler.step(self.optimizer)
        self.scaler.update()
        self.optimizer.zero_grad(set_to_none=not self.has("zeroed"))


def train(rank, ranks, place, seed, label, settings=None, other=None):
    """Trains for two epochs. A resumed loop takes the first from the run `other`."""
    multiprocessing.current_process().daemon = False  # to allow workers
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    if settings:
        os.environ.update(settings.variables(Path(place).parent, rank))
        hocket.torch.replace("gloo")
    start(rank, ranks, place + label, 100, settings["name"] if settings else "gloo")
    assert ("fused-adam" in hocket.torch.optimization._switch.installed) == bool(settings)
    alive.append(loop := Loop(seed, rank))
    objects = loop.net, loop.inner, loop.scaler
    loop.epoch()
    torch.save([each.state_dict() for each in objects], f"{place}{label}{rank}.pt")
    if loop.has("resumed"):
        for each, state in zip(objects, torch.load(f"{place}{other or label}{rank}.pt")):
            each.load_state_dict(state)
    result = [loop.epoch(), *(each.state_dict() for each in objects)]
    if loop.model is loop.net:
        result = tree_map_only(torch.distributed.tensor.DTensor, lambda t: t.to_local(), result)
    else:
        hocket.torch.check_replicas(loop.model)
    torch.save(result, f"{place}{label}{rank}.result")
    stop()
    return loop.has("resumed")


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", range(200))
def test_loop(tmp_path, seed):
    tmp_path.chmod(0o700)
    given = "optimize=on compression=off gradients=off name=hocket,gloo"
    given += " transport=shm backend=native" * bool(seed % 3)
    print(settings := SPACE.draw(random.Random(seed), given))
    is_resumed, _ = run(2, tmp_path, train, seed, "gloo")
    runs = [("hocket", settings, "gloo"), ("back", None, "hocket")]
    for label, *arguments in runs[: 1 + is_resumed]:
        run(2, tmp_path, train, seed, label, *arguments)
        for rank in range(2):
            results = (torch.load(tmp_path / f"meet{n}{rank}.result") for n in (label, "gloo"))
            torch.testing.assert_close(*results, rtol=1e-4, atol=1e-5)
    for file in tmp_path.glob("meet*.*"):
        file.unlink()
