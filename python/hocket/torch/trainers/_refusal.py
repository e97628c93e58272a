# SPDX-License-Identifier: Apache-2.0
"""The messages of checkpoint_on_failure."""

from __future__ import annotations

import os
from typing import NoReturn

import torch.distributed as dist

from .._errors import Unsupported
from ..extension._build_lock import report


def _rank() -> object:
    return dist.get_rank() if dist.is_initialized() else os.environ.get("RANK", 0)


def say(text: str) -> None:
    report(f"rank {_rank()}: {text}")


def reject(text: str, error: type[Exception] = Unsupported) -> NoReturn:
    raise error(f"rank {_rank()}: checkpoint_on_failure: {text}")


def reject_sharding(what: str) -> NoReturn:
    reject(f"{what} shards the state, so a rank's shard is lost with that rank: use DDP")
