# SPDX-License-Identifier: Apache-2.0
"""Trains a digit classifier with DDP. It needs only PyTorch and NumPy.

Compare its step time with and without the two variables:

    HOCKET_REPLACE=gloo HOCKET_OPTIMIZE=1 torchrun --nproc-per-node 2 examples/plain_ddp.py

With --device cuda, ranks share the host's GPUs. NCCL needs a GPU for each, but Gloo does not.
"""

import argparse
import os
import time
from pathlib import Path

import numpy
import torch
import torch.distributed as dist
from torch import nn

WIDTH, BATCH, WARM_UP_STEPS, TIMED_STEPS = 3000, 32, 5, 35

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--device", choices=["cpu", "cuda"], default="cpu")
parser.add_argument("--backend", default="gloo")
args = parser.parse_args()
if args.device == "cuda":
    if not torch.cuda.is_available():
        parser.error("--device cuda: PyTorch finds no GPU")
    torch.cuda.set_device(int(os.environ.get("LOCAL_RANK", 0)) % torch.cuda.device_count())

table = torch.tensor(numpy.loadtxt(Path(__file__).parent / "data/digits.csv.gz", delimiter=","))
table = table.to(args.device)
images, labels = table[:, :64].float() / 8 - 1, table[:, 64].long()
held_out = len(table) - 300

dist.init_process_group(args.backend)
torch.manual_seed(dist.get_rank())
network = nn.Sequential(
    nn.Linear(64, WIDTH), nn.ReLU(), nn.Linear(WIDTH, WIDTH), nn.ReLU(), nn.Linear(WIDTH, 10)
)
model = nn.parallel.DistributedDataParallel(network.to(args.device))
optimizer = torch.optim.AdamW(model.parameters(), lr=3e-4)

for step in range(WARM_UP_STEPS + TIMED_STEPS):
    if step == WARM_UP_STEPS:
        begin = time.perf_counter()
    batch = torch.randint(held_out, (BATCH,))
    nn.functional.cross_entropy(model(images[batch]), labels[batch]).backward()
    optimizer.step()
    optimizer.zero_grad()
step_ms = 1000 * (time.perf_counter() - begin) / TIMED_STEPS

accuracy = (network(images[held_out:]).argmax(1) == labels[held_out:]).float().mean()
if dist.get_rank() == 0:
    print(f"held-out accuracy {100 * accuracy:.1f} %, {step_ms:.0f} ms per step")
dist.destroy_process_group()
