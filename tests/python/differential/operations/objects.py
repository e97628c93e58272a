# SPDX-License-Identifier: Apache-2.0
"""Collectives of pickled objects."""

from __future__ import annotations

import math
from typing import Any

import torch.distributed as dist

from differential.call import Call
from differential.registry import operation


def random_object(c: Call) -> Any:
    """Returns an object whose size differs between ranks."""
    length = c.local_rng.randint(0, math.prod(c.shape))
    return c.local_rng.choice([None, {"rank": c.rank}, c.local_rng.randbytes(length)])


@operation("broadcast all_gather gather scatter", blocking=True)
def objects(c: Call) -> None:
    items = c.observed["objects"] = [random_object(c) for _ in range(c.size)]
    at_root = items if c.rank == c.root else None
    if c.form == "broadcast":
        dist.broadcast_object_list(items, c.global_root, c.group)
    elif c.form == "all_gather":
        dist.all_gather_object(items, random_object(c), c.group)
    elif c.form == "gather":
        dist.gather_object(random_object(c), at_root, c.global_root, c.group)
    else:
        received = c.observed["received"] = ["nothing"]
        dist.scatter_object_list(received, at_root, c.global_root, c.group)
