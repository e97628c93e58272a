# SPDX-License-Identifier: Apache-2.0
"""One rank of test_ddp_campaign.py. Usage: ddp_rank.py FOLDER"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

STEPS = 300
SHAPE = argparse.Namespace(hidden=64, layers=2, epochs=20, batch=100)


def train(folder: Path) -> None:
    """Runs one rank. Steps from `slow-from` on leave time for replacements to start."""
    if "HOCKET_JOIN" in os.environ and (folder / "no-replacements").exists():
        (folder / f"paused-{os.getpid()}").touch()
        signal.pause()  # until the launcher ends it
    sys.path.insert(0, str(Path(__file__).parents[2] / "examples"))
    import torch
    import torch.distributed as dist
    from torch.nn.functional import cross_entropy
    from torch_digits import batches, digits, network

    import hocket.torch

    def publish(kind: str, **report: Any) -> None:
        report |= {"pid": os.getpid(), "rank": dist.get_rank(), "ranks": dist.get_world_size()}
        draft = folder / f"draft-{os.getpid()}"
        draft.write_text(json.dumps(report))
        draft.replace(folder / f"{kind}-{os.getpid()}")

    dist.init_process_group("hocket")
    data = list(batches(SHAPE))
    # With ReLU, a rounding error can flip an activation and grow beyond the tolerance.
    layers = [torch.nn.Tanh() if isinstance(m, torch.nn.ReLU) else m for m in network(SHAPE)]
    net = torch.nn.Sequential(*layers)
    model = torch.nn.parallel.DistributedDataParallel(net, bucket_cap_mb=0.01)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.02, momentum=0.9)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.998)
    training = hocket.torch.FaultTolerant(model, optimizer, scheduler)
    for step in training.steps(STEPS):
        with training:
            publish("running", step=step)
            deadline = time.monotonic() + 1
            while step >= int((folder / "slow-from").read_text()) and time.monotonic() < deadline:
                time.sleep(0.005)
            x, y = training.shard(*data[step])
            loss = cross_entropy(model(x), y) * training.weight
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
            dist.all_reduce(loss.detach())
            scheduler.step()
    x, y = digits()
    weights = torch.nn.utils.parameters_to_vector(net.parameters()).detach().numpy()
    digest = hashlib.sha256(weights.tobytes()).hexdigest()
    publish(
        "final", loss=cross_entropy(net(x), y).item(), digest=digest, steps=scheduler.last_epoch
    )
    dist.destroy_process_group()


if __name__ == "__main__":
    train(Path(sys.argv[1]))
