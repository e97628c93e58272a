# SPDX-License-Identifier: Apache-2.0
"""An Accelerate program with the bug that its first argument names."""

import subprocess
import sys
import time

import torch
from accelerate import Accelerator

BUG = sys.argv[1]
accelerator = Accelerator(cpu=True)


def has(bug, rank=0):
    return (BUG, accelerator.process_index) == (bug, rank)


def average(value):
    return accelerator.gather(value.detach()).mean()


def train_epoch(model, optimizer, loader):
    print("training", flush=True)
    for step, batch in enumerate(loader):
        if has("skip", 1) and step == 3:
            continue
        if has("exception", 1) and step == 3:
            raise ValueError("bad batch")
        time.sleep(0.01)
        loss = model(batch).square().mean()
        accelerator.backward(loss)
        optimizer.step()
        average(loss)
        if has("validate") and step == 3:
            validate(model, batch)


@torch.no_grad()
def validate(model, batch):
    return average(model(batch).mean())


def collect_tokens():
    return accelerator.gather(torch.ones(2, 5 + has("shapes", 1)))


def push_checkpoint():
    if has("push"):
        subprocess.run(["sleep", "999"], check=True)
    accelerator.wait_for_everyone()


def save_model():
    if has("save"):
        accelerator.wait_for_everyone()


model = torch.nn.Linear(4, 1)
loader = torch.utils.data.DataLoader(torch.randn(96, 4), batch_size=4)
prepared = accelerator.prepare(model, torch.optim.SGD(model.parameters(), lr=0.01), loader)
try:
    for _ in range(10**6 if BUG == "none" else 2):
        train_epoch(*prepared)
        collect_tokens()
        push_checkpoint()
    save_model()
finally:
    accelerator.end_training()
