# SPDX-License-Identifier: Apache-2.0
"""A rank that trains with nothing configured, and prints its losses.

With an argument it then trains again in a new process group, and that rank is killed.
"""

from __future__ import annotations

import os
import sys

import torch.distributed as dist

import hocket.torch  # noqa: F401  registers the backend
from train import train


def main() -> None:
    dist.init_process_group("hocket")
    os.write(1, f"losses {train()}\n".encode())
    dist.destroy_process_group()
    if len(sys.argv) > 1:
        dist.init_process_group("hocket")
        try:
            train(kill_rank=int(sys.argv[1]))
        except RuntimeError as error:
            os.write(1, f"error: {error}\n".encode())
            sys.exit(1)


if __name__ == "__main__":
    main()
