# SPDX-License-Identifier: Apache-2.0
"""A DDP job that measures its own exposed time. Layers sleep, so that CPU load does not matter.

usage: trace_ddp_rank.py MODEL STEPS
Rank 0 prints milliseconds per step: from the last gradient to the end of backward, and the
difference to a step under no_sync.
"""

from __future__ import annotations

import sys
import time
from contextlib import nullcontext
from typing import Any

import torch
import torch.distributed as dist
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook

import hocket.torch  # noqa: F401

# Widths of the layers, seconds of backward per layer, and the bucket size in MiB.
MODELS = {
    "equal": ([512] * 7, [0.012] * 6, 1),
    "uneven": ([128, 256, 512, 1024, 512, 768], [0.05, 0.004, 0.004, 0.004, 0.004], 1),
    "single": ([256] * 4, [0.02] * 3, 25),
}


def build_model(widths: list[int], seconds: list[float]) -> Any:
    model = torch.nn.Sequential()
    for inputs, outputs, pause in zip(widths, widths[1:], seconds):

        def delay(_layer: Any, _inputs: Any, result: Any, pause: float = pause) -> None:
            time.sleep(pause / 2)
            result.register_hook(lambda _: time.sleep(pause))

        model.append(torch.nn.Linear(inputs, outputs, bias=False))
        model[-1].register_forward_hook(delay)
    return model


def main() -> None:
    name, _, hook = sys.argv[1].partition("+")
    steps = int(sys.argv[2])
    widths, seconds, bucket_mb = MODELS[name]
    model = build_model(widths, seconds)
    last_gradient = [0.0]
    model[0].weight.register_hook(lambda _: last_gradient.append(time.monotonic()))
    dist.init_process_group("hocket")
    ddp = torch.nn.parallel.DistributedDataParallel(
        model, bucket_cap_mb=bucket_mb, init_sync=False, gradient_as_bucket_view=True
    )
    if hook == "fp16":
        ddp.register_comm_hook(None, default_hooks.fp16_compress_hook)
    if hook == "powersgd":
        state = powerSGD_hook.PowerSGDState(None, 8, start_powerSGD_iter=2)
        ddp.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
    blocked, durations = 0.0, []
    for sync in [True] * steps + [False] * steps:
        begin = time.monotonic()
        with nullcontext() if sync else ddp.no_sync():
            ddp(torch.ones(2, widths[0])).sum().backward()
        blocked += time.monotonic() - last_gradient[-1] if sync else 0
        durations.append(time.monotonic() - begin)
    if dist.get_rank() == 0:
        print(
            1e3 * blocked / steps, 1e3 * (sum(durations[:steps]) - sum(durations[steps:])) / steps
        )
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
