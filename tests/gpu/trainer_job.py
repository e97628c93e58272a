# SPDX-License-Identifier: Apache-2.0
"""Trains a small model with a framework, and prints its losses and a hash of its weights.

usage: trainer_job.py trainer|lightning|accelerate [cpu]    under torchrun's variables
"""

import hashlib
import sys
import tempfile

import torch
import torch.distributed as dist
from torch import nn

ON_CPU = sys.argv[2:] == ["cpu"]
losses = []


class Model(nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(128, 512), nn.Tanh(), nn.Linear(512, 128))

    def forward(self, x):
        loss = nn.functional.mse_loss(self.layers(x).float(), x.flip(1))
        losses.append(loss.detach())
        return {"loss": loss}


def trainer(model, data):
    from transformers import Trainer, TrainingArguments

    with tempfile.TemporaryDirectory() as folder:
        arguments = TrainingArguments(
            folder,
            per_device_train_batch_size=32,
            gradient_accumulation_steps=2,
            num_train_epochs=1,
            learning_rate=5e-3,
            fp16=not ON_CPU,
            use_cpu=ON_CPU,
            save_strategy="no",
            disable_tqdm=True,
        )
        Trainer(model, arguments, train_dataset=data).train()


def lightning(model, data):
    import lightning.pytorch as pl
    from lightning.pytorch.plugins.environments import TorchElasticEnvironment

    class Module(pl.LightningModule):
        def training_step(self, batch):
            return self.model(**batch)

        def configure_optimizers(self):
            return torch.optim.AdamW(self.parameters(), 3e-3)

    (module := Module()).model = model
    pl.Trainer(
        accelerator="cpu" if ON_CPU else "cuda",
        strategy="ddp",
        plugins=[TorchElasticEnvironment()],
        devices=1,
        num_nodes=2,
        precision="bf16-mixed",
        max_epochs=1,
        barebones=True,
    ).fit(module, torch.utils.data.DataLoader(data, 32))


def accelerate(model, data):
    from accelerate import Accelerator

    accelerator = Accelerator(mixed_precision="no" if ON_CPU else "fp16", cpu=ON_CPU)
    optimizer, loader = (
        torch.optim.AdamW(model.parameters(), 3e-3),
        torch.utils.data.DataLoader(data, 32),
    )
    model, optimizer, loader = accelerator.prepare(model, optimizer, loader)
    for batch in loader:
        accelerator.backward(model(**batch)["loss"])
        optimizer.step()
        optimizer.zero_grad()


torch.manual_seed(0)
network = Model()
globals()[sys.argv[1]](network, [{"x": x} for x in torch.randn(8192, 128)])
weights = nn.utils.parameters_to_vector(network.parameters()).detach().cpu().numpy()
print(f"losses {losses[0]:.3f} {losses[-1]:.3f} weights {hashlib.sha256(weights).hexdigest()[:16]}")
if dist.is_initialized():
    dist.destroy_process_group()
