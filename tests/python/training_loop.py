# SPDX-License-Identifier: Apache-2.0
"""Composes a training loop from common habits. Its result is the same for any number of ranks."""

import contextlib
import random
from dataclasses import dataclass, replace

import numpy
import prodigyopt
import schedulefree
import torch
import torch.distributed as dist
from torch import nn
from torch.nn.functional import mse_loss
from torch.nn.parallel import DistributedDataParallel
from torch.optim import swa_utils
from torch.utils.data import DataLoader, TensorDataset

from hocket.torch import ElasticBatchSampler, FaultTolerant

EPOCHS, SAMPLES, BATCH = 3, 37, 11  # the last batch of an epoch is short
STEPS = 12


class Nested(torch.optim.Optimizer):
    """Like most implementations of SAM, it leaves its inner optimizer out of state_dict()."""

    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.05, "momentum": 0.9})
        self.inner = torch.optim.SGD(self.param_groups)
        self.param_groups, self.defaults = self.inner.param_groups, self.inner.defaults

    def step(self):
        self.inner.step()


OPTIMIZERS = {
    "sgd": lambda p: torch.optim.SGD(p, 0.05, momentum=0.9),
    "adamw": lambda p: torch.optim.AdamW(p, 0.02),
    "prodigy": lambda p: prodigyopt.Prodigy(p, d0=1e-3),
    "schedule_free": lambda p: schedulefree.AdamWScheduleFree(p, 0.02, warmup_steps=3),
    "nested": Nested,
    "wrapper": lambda p: schedulefree.ScheduleFreeWrapper(torch.optim.SGD(p, 0.05)),
}
HABITS = (
    "accumulation",
    "added_group",
    "annealed_attribute",
    "averaged_weights",
    "bucket_views",
    "evaluation",
    "freezing",
    "grad_scaler",
    "late_wait",
    "loader",
    "logging",
    "messages",
    "random_numbers",
    "rooted",
    "scheduler",
    "sharpness_aware",
    "skipped_updates",
    "slow_optimizer",
    "swapped_data",
)


@dataclass
class Recipe:
    optimizer: str
    habits: frozenset
    snapshot_every: int = 1

    @classmethod
    def draw(cls, chance):
        habits = frozenset(chance.sample(HABITS, chance.randint(2, 9)))
        return cls(chance.choice(list(OPTIMIZERS)), habits, chance.choice((1, 1, 1, 2, 5)))


class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.first, self.middle, self.last, self.head = (nn.Linear(4, 4) for _ in range(4))
        self.register_buffer("batches", torch.zeros(()))
        self.temperature = 1.0

    def forward(self, x):
        self.batches += self.training
        for layer in (self.first, self.middle, self.last):
            x = torch.tanh(layer(x) / self.temperature)
        return self.head(x if self.training else x / 2)


class Loop:
    """Calls `reach(point)` before each collective, and at the start and the end of each step."""

    def __init__(self, recipe, reach):
        self.has, self.reach = recipe.habits.__contains__, reach
        for seed in (torch.manual_seed, random.seed, numpy.random.seed):
            seed(0)
        x = torch.randn(SAMPLES, 4, dtype=torch.float64)
        self.data = TensorDataset(x, x.flip(1).sin())
        self.net = net = Network().double()
        self.model = DistributedDataParallel(
            net,
            bucket_cap_mb=1e-4,
            find_unused_parameters=self.has("freezing"),
            gradient_as_bucket_view=self.has("bucket_views"),
        )
        net.middle.weight.register_hook(lambda _: reach("between buckets"))
        net.first.requires_grad_(not self.has("freezing"))
        layers = [net.first, net.middle]
        layers += [] if self.has("added_group") else [net.last]
        layers += [] if self.has("slow_optimizer") else [net.head]
        self.optimizer = OPTIMIZERS[recipe.optimizer](nn.ModuleList(layers).parameters())
        self.set_mode(True)
        self.inner = getattr(self.optimizer, "base", self.optimizer)
        self.slow = torch.optim.SGD(net.head.parameters(), 0.01)
        self.scheduler = torch.optim.lr_scheduler.ExponentialLR(self.inner, 0.95)
        self.scaler = torch.amp.GradScaler(
            "cpu", init_scale=4.0, growth_interval=3, enabled=self.has("grad_scaler")
        )
        self.average = swa_utils.AveragedModel(net)
        self.pending, self.average.count = None, torch.ones(1)  # a snapshot holds the output
        self.histogram = torch.zeros(1 << 16)  # large enough to be compressed or striped
        self.group = dist.new_group([0, 1]) if self.has("subgroup") else None
        self.steps, self.epochs = STEPS, EPOCHS
        self.sampler = ElasticBatchSampler(self.data, BATCH)
        self.training = FaultTolerant(
            *self.objects(), snapshot_every=recipe.snapshot_every, on_recovery=self.create_group
        )

    def objects(self):
        return self.model, self.optimizer, self.slow, self.scheduler, self.scaler, self.average

    def create_group(self):
        if self.has("subgroup"):
            self.group = dist.new_group([0, 1])

    def set_mode(self, is_training):
        self.model.train(is_training)
        if hasattr(self.optimizer, "eval"):
            (self.optimizer.train if is_training else self.optimizer.eval)()

    def batches(self):
        if not self.has("loader"):
            for step in self.training.steps(self.steps):
                yield step, self.training.shard(*self.data[step % STEPS : step % STEPS + BATCH])
            return
        loader = DataLoader(self.data, batch_sampler=self.sampler)
        yield from self.training.batches(loader, self.epochs)

    def run(self):
        for step, (x, y) in self.batches():
            self.step = step
            with self.training:
                self.reach("start")
                self.prepare()
                self.train(x, y)
                self.share_metrics()
                self.report(x, y)
                self.reach("end")
        if self.pending:
            self.pending.wait()
        tensors = [*self.net.parameters(), *self.average.parameters(), self.net.batches]
        values = torch.cat([t.detach().flatten() for t in tensors]).tolist()
        return [*values, self.net.training, self.scaler.get_scale(), self.net.temperature]

    def prepare(self):
        if self.pending:
            self.pending.wait()
        if self.has("freezing"):
            self.net.first.requires_grad_(self.step >= 6)
        if self.has("added_group") and self.step == 4:
            group = {"params": self.net.last.parameters(), "lr": self.inner.param_groups[0]["lr"]}
            self.optimizer.add_param_group(group)
        if self.has("annealed_attribute"):
            self.net.temperature *= numpy.exp(-0.03)

    def backward(self, x, y):
        self.reach("forward")
        loss = mse_loss(self.model(x), y) * self.training.weight
        self.reach("backward")
        self.scaler.scale(loss).backward()

    def train(self, x, y):
        if self.has("random_numbers"):
            x = x * (0.5 + random.random()) + numpy.random.random() * torch.rand(())
        is_update = self.step % 2 or not self.has("accumulation")
        with contextlib.nullcontext() if is_update else self.model.no_sync():
            self.backward(x, y)
        if not is_update:
            return
        if self.has("sharpness_aware"):
            self.backward_with_perturbed_weights(x, y)
        self.scaler.unscale_(self.inner)
        self.all_reduce_if("logging")
        self.update()
        self.scaler.update()
        self.optimizer.zero_grad(set_to_none=not self.has("bucket_views"))
        if self.has("slow_optimizer") and self.step % 4 == 3:
            self.slow.step()
            self.slow.zero_grad()
        if self.has("scheduler"):
            self.scheduler.step()

    def update(self):
        if not (self.has("skipped_updates") and self.step % 5 == 3):
            self.optimizer.step()

    def backward_with_perturbed_weights(self, x, y):
        weight = self.net.middle.weight
        change = 0.05 * weight.grad / weight.grad.norm()
        weight.data += change
        self.backward(x, y)
        weight.data -= change

    def all_reduce_if(self, habit, group=None):
        if self.has(habit):
            self.reach(habit)
            dist.all_reduce(torch.ones(1), group=group)

    def share_metrics(self):
        rank, ranks = dist.get_rank(), dist.get_world_size()
        if self.step % 3 == 0:
            self.reach("histogram")
            dist.all_reduce(self.histogram.fill_(self.step), async_op=True).wait()
            assert torch.allclose(self.histogram, torch.tensor(1.0 * ranks * self.step), rtol=0.02)
        if self.has("rooted"):
            self.reach("rooted")
            dist.reduce(total := torch.ones(1), self.step % ranks)
            dist.broadcast(total, self.step % ranks)
            assert total == ranks
        if self.has("messages"):  # in a chain, so a survivor may wait for another survivor
            self.reach("messages")
            count = torch.zeros(1)
            if rank:
                dist.recv(count, rank - 1)
            if rank + 1 < ranks:
                dist.send(count + 1, rank + 1)
            assert count == rank

    def report(self, x, y):
        self.all_reduce_if("logging")
        if dist.get_rank() < 2:
            self.all_reduce_if("subgroup", self.group)
        self.average.update_parameters(self.net)
        if self.has("evaluation") and self.step % 3 == 1:
            self.set_mode(False)
            torch.set_grad_enabled(False)
            self.reach("forward")
            self.model(x)
            self.all_reduce_if("evaluation")
            torch.set_grad_enabled(True)
            self.set_mode(True)
        if self.has("averaged_weights") and self.step % 2:
            trained = {name: value.clone() for name, value in self.net.state_dict().items()}
            self.net.load_state_dict(self.average.module.state_dict())
            self.all_reduce_if("averaged_weights")
            self.net.load_state_dict(trained)
        if self.has("swapped_data"):
            weight = self.net.head.weight
            trained, weight.data = weight.data, self.average.module.head.weight.data
            self.all_reduce_if("swapped_data")
            weight.data = trained
        if self.has("late_wait"):
            self.reach("late_wait")
            self.pending = dist.all_reduce(self.average.count.fill_(1), async_op=True)


# These depend on the number of ranks in the set-up, or on a scheduler that is no argument.
SCALED_SETTINGS = (
    *("batches", "length", "rate", "schedule", "snapshots"),
    *("forgotten_scheduler", "scaled_average", "scaled_clipping"),
)
# These may make the replicas differ.
BUGS = (
    "flipped_bit",
    "forgotten_scaler",
    "rank_dependent_rate",
    "update_skipped_by_one",
)


class CarelessLoop(Loop):
    """Its set-up depends on `rank` and `ranks`."""

    def __init__(self, recipe, reach, rank, ranks, bad_step=None):
        self.rank, self.ranks, self.bad_step = rank, ranks, bad_step
        if "snapshots" in recipe.habits:
            recipe = replace(recipe, snapshot_every=ranks)
        super().__init__(recipe, reach)
        factor = ranks if self.has("length") else 3
        self.steps, self.epochs = STEPS * factor, EPOCHS * factor
        self.rate = self.inner.param_groups[0]["lr"]
        if self.has("batches"):
            self.sampler = ElasticBatchSampler(self.data, 4 * ranks - 1, seed=ranks)
        if self.has("scaled_average"):
            self.average.avg_fn = swa_utils.get_ema_avg_fn(1 - ranks / 10)

    def objects(self):
        if self.has("schedule") and not self.has("added_group"):
            self.scheduler = torch.optim.lr_scheduler.LambdaLR(
                self.inner, lambda k: 0.98 ** (k * self.ranks)
            )
        optional = {"scaler": self.scaler, "scheduler": self.scheduler}
        forgotten = [o for name, o in optional.items() if self.has(f"forgotten_{name}")]
        return [o for o in super().objects() if o not in forgotten]

    def update(self):
        is_late = self.bad_step is not None and self.step >= self.bad_step
        for group in self.inner.param_groups:
            if self.has("rate"):
                group["lr"] = self.rate * self.ranks / (3 + self.step)
            if self.has("rank_dependent_rate") and is_late:
                group["lr"] = self.rate / (1 + self.rank)
        if self.has("scaled_clipping") and self.step >= STEPS:
            nn.utils.clip_grad_norm_(self.net.parameters(), 1e-3 * self.ranks)
        is_hit = self.step == self.bad_step and dist.get_rank() == self.step % 3
        if not (self.has("update_skipped_by_one") and is_hit):
            super().update()
        if self.has("flipped_bit") and is_hit:
            self.net.middle.weight.data.view(torch.int64)[1, 2] ^= 1 << self.step
