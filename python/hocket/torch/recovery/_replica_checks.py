# SPDX-License-Identifier: Apache-2.0
"""Rejects, before the first step, what FaultTolerant could not recover."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import Any, NoReturn

import torch.distributed as dist
from torch import nn

from ... import _values
from .._errors import Invalid, Unsupported
from ..backend._group import backend_of
from ..training._wire import WireState
from ._replica import Replica

_SHARDED_CLASSES = (
    ("torch.distributed.fsdp", "FullyShardedDataParallel"),
    ("torch.distributed.fsdp", "FSDPModule"),
    ("torch.distributed.tensor", "DTensor"),
    ("torch.distributed._shard.sharded_tensor", "ShardedTensor"),
    ("torch.distributed.optim", "ZeroRedundancyOptimizer"),
)


def reject(text: str, error: type[Exception] = Invalid) -> NoReturn:
    rank = f"rank {dist.get_rank()}: " if dist.is_initialized() else ""
    raise error(f"{rank}FaultTolerant: {text}")


def _unsupported(text: str) -> NoReturn:
    reject(
        f"{text}. Save checkpoints with torch.distributed.checkpoint, and restart from them with "
        "torchrun --max-restarts",
        Unsupported,
    )


def check_default_group() -> None:
    if not dist.is_initialized() or backend_of(dist.group.WORLD) is None:
        reject('the default group is not hocket\'s: call dist.init_process_group("hocket") first')
    world = dist.group.WORLD
    if dist.get_debug_level() == dist.DebugLevel.DETAIL:
        reject("TORCH_DISTRIBUTED_DEBUG=DETAIL adds a Gloo group, which cannot shrink: unset it")
    if os.environ.get("TORCH_DIST_INIT_BARRIER") == "1":
        reject("TORCH_DIST_INIT_BARRIER=1 needs a store, which may die with rank 0: unset it")
    if any(world._get_backend(device) is not backend_of(world) for device in world._device_types):
        if _values.choice("HOCKET_REPLACE") == "gloo:cpu" and "hocket" not in dist.get_backend():
            reject(
                "HOCKET_REPLACE=gloo:cpu adds a Gloo group for CUDA tensors, which cannot shrink: "
                "set HOCKET_REPLACE=gloo"
            )
        reject(f'"{dist.get_backend()}" has a backend that cannot shrink: use "hocket"')


def check_objects(objects: Sequence[Any]) -> None:
    parts = list(objects)
    for position, value in enumerate(objects, 1):
        if not (hasattr(value, "state_dict") and hasattr(value, "load_state_dict")):
            reject(
                f"argument {position} has type {type(value).__name__}: pass objects with "
                "state_dict() and load_state_dict()"
            )
        if isinstance(value, nn.Module):
            parts += [*value.modules(), *value.parameters(), *value.buffers()]
    for module, name in _SHARDED_CLASSES:
        sharded = getattr(sys.modules.get(module), name, ())  # not imported means not in use
        if any(isinstance(part, sharded) for part in parts):
            _unsupported(
                f"{name} shards the state, so a rank's shard is lost with that rank. With replicas "
                "of each shard, hocket.torchft recovers it: see docs/guides/torchft.md"
            )


def _check_ddp(model: Any) -> None:
    if model.process_group is not dist.group.WORLD:
        _unsupported("the DDP model is not on the default process group")
    if model.mixed_precision is not None or model._delay_all_reduce_params:
        _unsupported("DDP's mixed_precision and delay_all_reduce_named_params cannot be reset")
    for _, state in model._comm_hooks:
        is_wire = isinstance(state, WireState) and state.group is None
        if not (state is None or state is dist.group.WORLD or is_wire):
            _unsupported(f"the communication hook's {type(state).__name__} cannot be reset")


def check_parameters(replica: Replica) -> None:
    if not set(replica.optimized()) <= set(replica.parameters()):
        reject("an optimizer has parameters that are in no argument: pass each module it trains")


def check_optimizer(replica: Replica, optimizer: Any) -> None:
    """Call it before the optimizer's step."""
    if not any(optimizer is known for known in replica.optimizers):
        trained = (p for group in optimizer.param_groups for p in group["params"])
        if not set(replica.parameters()).isdisjoint(trained):
            reject(
                f"this {type(optimizer).__name__} trains the model but is no argument, so a "
                "recovery would lose its state: create it before the loop, and pass it"
            )


def check_replica(replica: Replica) -> None:
    if not replica.optimizers:
        reject("no argument is a torch.optim.Optimizer: pass the model and its optimizer")
    if any(type(o).__name__ == "PostLocalSGDOptimizer" for o in replica.optimizers):
        reject("PostLocalSGDOptimizer cannot be reset: use hocket.torch.LocalSGD", Unsupported)
    check_parameters(replica)
    if not replica.ddp_models and not replica.local_sgd:
        reject(
            "no argument is a DistributedDataParallel or a hocket.torch.LocalSGD: pass the "
            "wrapper, not its module"
        )
    for model, reduced in replica.ddp_models.items():
        _check_ddp(model)
        if reduced is None:
            reject("requires_grad has changed since DDP was constructed: create this object first")
    if any(outer._group not in (None, dist.group.WORLD) for outer in replica.local_sgd):
        _unsupported("LocalSGD is not on the default process group")
