# SPDX-License-Identifier: Apache-2.0
"""Point-to-point operations. Both sides use the same dtype and size, as hocket requires."""

from __future__ import annotations

from typing import Any

import torch.distributed as dist

from differential import values
from differential.call import Call
from differential.operations.objects import random_object
from differential.registry import operation

# An any-source receive could match a send of another step, so each gets a tag of its own.
ANY_SOURCE_TAGS = 1000


def _pairs(c: Call) -> list[list[int]]:
    """Returns the source and destination of each message. A pair may occur more than once."""
    return [c.shared_rng.sample(range(c.size), 2) for _ in range(c.shared_rng.randint(1, 5))]


@operation("dist method", point_to_point=True)
def send_recv(c: Call) -> Any:
    send, recv = (dist.isend, dist.irecv) if c.async_op else (dist.send, dist.recv)
    works = []
    for source, destination in _pairs(c):
        if c.rank not in (source, destination):
            continue
        sends = c.rank == source
        peer, tensor = (destination, c.input(c.shape)) if sends else (source, c.output(c.shape))
        if c.form == "method":
            works.append((c.group.send if sends else c.group.recv)([tensor], peer, c.step.tag))
            continue
        result = (send if sends else recv)(tensor, c.global_rank(peer), c.group, c.step.tag)
        if c.async_op:
            works.append(result)
        else:
            c.observed.setdefault("returned", []).append(result)
    return works


@operation("dist", point_to_point=True)
def batch_isend_irecv(c: Call) -> Any:
    """Posts the messages in an order of each rank's own, so only the tags match them."""
    batch = []
    for number, (source, destination) in enumerate(_pairs(c)):
        tag = c.step.tag ^ number
        if c.rank == source:
            peer = c.global_rank(destination)
            batch.append(dist.P2POp(dist.isend, c.input(c.shape), peer, c.group, tag))
        elif c.rank == destination:
            peer = c.global_rank(source)
            batch.append(dist.P2POp(dist.irecv, c.output(c.shape), peer, c.group, tag))
    c.local_rng.shuffle(batch)
    return dist.batch_isend_irecv(batch) if batch else None


@operation("dist", point_to_point=True)
def recv_any_source(c: Call) -> Any:
    """Sends from all ranks to the root. Arrival order varies, so results are keyed by source."""
    tag = ANY_SOURCE_TAGS + c.index
    if c.rank != c.root:
        send = dist.isend if c.async_op else dist.send
        return send(c.input(c.shape), c.global_root, c.group, tag)
    tensors = c.outputs(c.size - 1)
    recv = dist.irecv if c.async_op else dist.recv
    results = [recv(tensor, None, c.group, tag) for tensor in tensors]

    def record() -> None:
        for index, result in enumerate(results):
            source = result._source_rank() if c.async_op else result
            c.observed[f"from {source}"] = values.digest(tensors[index])

    c.on_completion.append(record)
    for tensor in tensors:
        c.discard(tensor)
    return results if c.async_op else None


@operation("dist", blocking=True, point_to_point=True)
def send_recv_objects(c: Call) -> None:
    for number, (source, destination) in enumerate(_pairs(c)):
        items = c.observed[f"objects {number}"] = [random_object(c) for _ in range(2)]
        if c.rank == source:
            dist.send_object_list(items, c.global_rank(destination), c.group)
        elif c.rank == destination:
            sender = dist.recv_object_list(items, c.global_rank(source), c.group)
            c.observed[f"sender {number}"] = sender
