# SPDX-License-Identifier: Apache-2.0
"""A random FSDP2 training loop, which returns a digest of every value that it reads."""

import contextlib
import hashlib
import random

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed import fsdp
from torch.distributed.algorithms._checkpoint.checkpoint_wrapper import checkpoint_wrapper
from torch.distributed.device_mesh import init_device_mesh
from torch.utils.checkpoint import checkpoint

WIDTH, LAYERS, STEPS = 96, 4, 6
FEATURES = """
    skipped repeated reordered early_exit evaluation frozen tied grouped checkpoint reentrant
    inner_checkpoint compile gradient_reader kept_gradients kept_shards clipping
    optimizer_in_backward two_models own_collectives forward_error backward_error
    update_in_forward accumulation no_sync no_all_reduce mixed_precision hsdp no_reshard
    own_prefetch reduce_hook weight_penalty divide_factor
""".split()


class Interruption(Exception):
    pass


class Model(nn.Module):
    def __init__(self):
        super().__init__()
        self.first, self.last = nn.Linear(WIDTH, WIDTH), nn.Linear(WIDTH, WIDTH)
        self.layers = nn.ModuleList(
            nn.Sequential(nn.Linear(WIDTH, inner), nn.Linear(inner, WIDTH), nn.Tanh())
            for inner in (101, 101, 67, 101)
        )

    def forward(self, x, order=range(LAYERS), call=lambda layer, x: layer(x)):
        x = self.first(x)
        for index in order:
            x = x + call(self.layers[index], x)
        return self.last(x).float()


def sharded(model, mesh, **options):
    for module in *model.layers, model:
        fsdp.fully_shard(module, mesh=mesh, **options)
    return model


class Loop:
    def __init__(self, seed, features):
        self.random, self.has = random.Random(seed), set(features).__contains__
        self.rank, ranks = dist.get_rank(), dist.get_world_size()
        self.digests, self.kept, self.error = [], [], None
        self.step = 0
        shape = (ranks,)
        if self.has("hsdp"):
            shape = (2, 2) if ranks == 4 else self.random.choice([(1, ranks), (ranks, 1)])
        self.mesh = init_device_mesh("cpu", shape, mesh_dim_names=("a", "b")[: len(shape)])
        torch.manual_seed(seed)
        self.models = nn.ModuleList(self.build() for _ in range(1 + self.has("two_models")))
        self.parameters = [p for p in self.models.parameters() if p.requires_grad]
        self.optimizer = torch.optim.SGD(self.parameters, 0.05, momentum=0.5)
        for p in self.random.sample(self.parameters, 4 * self.has("optimizer_in_backward")):
            p.register_post_accumulate_grad_hook(self.update)
        torch.manual_seed(seed + 1 + self.rank)

    def build(self):
        model, has, options = Model(), self.has, {"mesh": self.mesh}
        layers = model.layers
        if has("tied"):
            model.last.weight = model.first.weight
        for module in [layers[1], layers[2][0]] * has("frozen"):
            module.requires_grad_(False)
        if has("mixed_precision"):
            reduced = self.random.choice([torch.float32, torch.bfloat16, torch.float16])
            options["mp_policy"] = fsdp.MixedPrecisionPolicy(torch.bfloat16, reduced)
        if has("no_reshard"):
            options["reshard_after_forward"] = 2 if self.mesh.shape == (4,) else False
        if has("grouped"):
            fsdp.fully_shard([layers[0][0], layers[0][1]], **options)
        for index in range(1, LAYERS * has("inner_checkpoint")):
            layers[index] = checkpoint_wrapper(layers[index])
        sharded(model, **options)
        for layer, successor in zip(layers, layers[1:]):
            if has("compile"):
                successor.compile(backend="aot_eager")
            if has("own_prefetch"):
                layer.set_modules_to_forward_prefetch([successor])
            if has("divide_factor"):
                layer.set_force_sum_reduction_for_comms(True)
                layer.set_gradient_divide_factor(3.0)
        if has("reduce_hook"):
            layers[3].set_all_reduce_hook(lambda reduced: self.see("reduced", reduced))
        return model

    def see(self, name, *tensors):
        digest = hashlib.sha256()
        for tensor in tensors:
            if tensor is not None:
                local = tensor.to_local() if hasattr(tensor, "to_local") else tensor
                assert local.isfinite().all(), f"step {self.step}: {name} is not finite"
                digest.update(local.detach().double().numpy().tobytes())
        self.digests.append((self.step, name, digest.hexdigest()[:12]))

    def update(self, parameter):
        parameter.data.sub_(parameter.grad, alpha=0.05)
        parameter.grad = None

    def own_collective(self):
        if self.has("own_collectives"):
            dist.all_reduce(x := torch.rand(5), group=self.mesh.get_group(self.step % 2 - 1))
            self.see("own collective", x)

    def interrupt(self, kind, layer):
        if self.error == kind and layer is self.models[-1].layers[1]:
            raise Interruption

    def in_backward(self, layer):
        self.interrupt("backward_error", layer)
        if self.rank == 0:
            self.see("kept", *self.kept)
        if self.rank == 1 and self.has("gradient_reader"):
            self.see("early gradients", *(p.grad for p in self.parameters))
        self.own_collective()

    def call(self, layer, x):
        self.interrupt("forward_error", layer)
        self.own_collective()
        if self.has("update_in_forward") and self.step == 4 and self.rank == 1:
            for p in self.parameters:
                p.data.to_local().mul_(0.99)
        if not x.requires_grad:
            return layer(x)
        x.register_hook(lambda _: self.in_backward(layer))
        if self.has("checkpoint") or self.has("reentrant"):
            return checkpoint(layer, x, use_reentrant=self.has("reentrant"))
        return layer(x)

    def forward(self):
        x = torch.randn(8, WIDTH)
        for model in self.models:
            order = [0, 1, 2, 2, 1, 3] if self.has("repeated") else list(range(LAYERS))
            if self.has("reordered") and self.random.random() < 0.3:
                self.random.shuffle(order)
            if self.has("skipped") and self.random.random() < 0.3:
                order.remove(self.random.randrange(LAYERS))
            if self.has("early_exit") and self.random.random() < 0.4:
                del order[self.random.randrange(LAYERS) :]
            x = model(x, order, self.call)
        self.see("output", x)
        return x.square().mean()

    def accumulate(self):
        has = self.has
        passes = 2 if has("accumulation") or has("no_sync") or has("no_all_reduce") else 1
        for left in reversed(range(passes)):
            for model in self.models:
                model.set_requires_gradient_sync(not (left and has("no_sync")))
                model.set_requires_all_reduce(not (left and has("no_all_reduce")))
            penalty = sum(p.to_local().sum() for p in self.parameters * has("weight_penalty"))
            (1e-4 * penalty + self.forward()).backward()

    def train(self):
        errors = [kind for kind in ("forward_error", "backward_error") if self.has(kind)]
        can_reset = hasattr(self.models[0], "reset_iter_state")
        is_due = self.step == (2 if can_reset else STEPS - 1)
        self.error = self.random.choice(errors) if errors and is_due else None
        with contextlib.suppress(Interruption):
            self.accumulate()
        if self.error and self.rank == 0:  # from torch 2.16, the reset discards them
            self.see("gradients after the error", *(p.grad for p in self.parameters))
        for model in self.models if self.error and can_reset else ():
            model.reset_iter_state()
        if self.has("evaluation") and not self.error:
            with torch.no_grad():
                self.forward()
        self.see("kept", *self.kept)
        gradients = [p.grad for p in self.parameters if p.grad is not None]
        if self.has("clipping") and gradients:
            self.see("norm", nn.utils.clip_grad_norm_(self.parameters, 0.1))
        self.optimizer.step()
        self.see("parameters", *self.parameters)
        self.kept = gradients * self.has("kept_gradients")
        if self.has("kept_shards"):
            self.kept = [(g.detach() if self.step % 2 else g)._local_tensor for g in gradients]
        self.optimizer.zero_grad(set_to_none=not self.kept)

    def run(self):
        for self.step in range(STEPS):
            self.train()
        return self.digests
