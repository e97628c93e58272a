# SPDX-License-Identifier: Apache-2.0
"""Point-to-point operations."""

from __future__ import annotations

import math
from typing import Any

import torch
import torch.distributed as dist

from differential import gloo_limits, tensors, values
from differential.call import Call
from differential.operations.objects import random_object
from differential.registry import operation

# An any-source receive could match a send of another step, so each gets a tag of its own.
ANY_SOURCE_TAGS = 1000
# The sizes at which hocket changes the protocol of a message.
PROTOCOL_LIMITS_BYTES = (48, 2 << 10, 64 << 10, 256 << 10)


def _pairs(c: Call) -> list[list[int]]:
    """Returns the source and destination of each message. A pair may occur more than once."""
    return [c.shared_rng.sample(c.survivors, 2) for _ in range(c.shared_rng.randint(1, 5))]


def _message(c: Call) -> torch.Tensor:
    """Returns a tensor to send to a receive of the step's shape and dtype."""
    if not c.step.short:
        return c.input(c.shape)
    capacity = math.prod(c.shape) * c.dtype.itemsize
    dtype = getattr(torch, c.local_rng.choice(gloo_limits.message_dtypes(c.step.dtype)))
    limits = [limit for limit in PROTOCOL_LIMITS_BYTES if limit < capacity][-2:]
    size = c.local_rng.choice([0, 1, capacity, c.local_rng.randint(0, capacity), *limits])
    count = size // dtype.itemsize + (c.local_rng.randint(-1, 1) if size else 0)
    count = max(0, min(count, capacity // dtype.itemsize))
    size = count * dtype.itemsize
    if size < capacity:
        bound = next((f"<= {limit}" for limit in (0, *PROTOCOL_LIMITS_BYTES) if size <= limit), "")
        c.features |= {("kind", "short message"), ("short message bytes", bound or "more")}
    if dtype != c.dtype:
        c.features.add(("kind", "message of another dtype"))
    return c.input_of(dtype, (count,))


@operation("dist method", point_to_point=True)
def send_recv(c: Call) -> Any:
    send, recv = (dist.isend, dist.irecv) if c.async_op else (dist.send, dist.recv)
    works = []
    for source, destination in _pairs(c):
        if c.rank not in (source, destination):
            continue
        sends = c.rank == source
        peer, tensor = (destination, _message(c)) if sends else (source, c.output(c.shape))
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
            batch.append(dist.P2POp(dist.isend, _message(c), peer, c.group, tag))
        elif c.rank == destination:
            peer = c.global_rank(source)
            batch.append(dist.P2POp(dist.irecv, c.output(c.shape), peer, c.group, tag))
    c.local_rng.shuffle(batch)
    return dist.batch_isend_irecv(batch) if batch else None


@operation("dist method", point_to_point=True)
def recv_any_source(c: Call) -> Any:
    """Sends from all ranks to the root. Arrival order varies, so results are keyed by source."""
    tag = ANY_SOURCE_TAGS + c.index
    if c.rank != c.root:
        if c.form == "method":
            return c.group.send([_message(c)], c.root, tag)
        send = dist.isend if c.async_op else dist.send
        return send(_message(c), c.global_root, c.group, tag)
    outputs = c.outputs(len(c.survivors) - 1)
    if c.step.short:  # the bytes after a message must not depend on the receive that it matches
        content = c.content(c.shape)
        for output in outputs:
            tensors.unwrap(output).copy_(content)
        c.features.add(("kind", "short message from any source"))
    if len(c.survivors) < c.size:
        c.features.add(("kind", "any source after a rank left"))
    if c.form == "method":
        results = [c.group.recv_anysource([output], tag) for output in outputs]
    else:
        recv = dist.irecv if c.async_op else dist.recv
        results = [recv(output, None, c.group, tag) for output in outputs]
    has_works = c.async_op or c.form == "method"

    def record() -> None:
        for index, result in enumerate(results):
            source = result._source_rank() if has_works else result
            c.observed[f"from {source}"] = values.digest(outputs[index])

    c.on_completion.append(record)
    for output in outputs:
        c.discard(output)
    return results if has_works else None


@operation("send recv", point_to_point=True, replacement_only=True)
def departed_peer(c: Call) -> Any:
    """Sends to, or receives from, the root, which has left."""
    if c.form == "send":
        send = dist.isend if c.async_op else dist.send
        result = send(c.input(c.shape), c.global_root, c.group, c.step.tag)
    else:
        recv = dist.irecv if c.async_op else dist.recv
        result = recv(c.output(c.shape), c.global_root, c.group, c.step.tag)
    return result if c.async_op else None


@operation("dist", blocking=True, point_to_point=True)
def send_recv_objects(c: Call) -> None:
    for number, (source, destination) in enumerate(_pairs(c)):
        items = c.observed[f"objects {number}"] = [random_object(c) for _ in range(2)]
        if c.rank == source:
            dist.send_object_list(items, c.global_rank(destination), c.group)
        elif c.rank == destination:
            sender = dist.recv_object_list(items, c.global_rank(source), c.group)
            c.observed[f"sender {number}"] = sender
