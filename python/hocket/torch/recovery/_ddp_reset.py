# SPDX-License-Identifier: Apache-2.0
"""Moves a DistributedDataParallel to a new default group."""

from __future__ import annotations

from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._weak import WeakTable
from ..diagnosis._divergence import replicated_parameters
from ..training._wire import WireState

_reduced = WeakTable()  # the parameters of each model's present reducer


def reduced_parameters(model: Any) -> set[Tensor] | None:
    """Returns the parameters that required a gradient when DDP was constructed. None: unknown."""
    try:
        return {p for b in model.reducer._get_zeros_like_grad_buckets() for p in b.parameters()}
    except RuntimeError:  # a sparse bucket has no tensor
        found = set(model._build_params_for_reducer()[0])
        return (
            found if len(found) == model._get_ddp_logging_data()["num_parameter_tensors"] else None
        )


def average_unfrozen(model: Any, reduced: set[Tensor]) -> Any:
    """Makes it average other parameters too while they require a gradient. Returns the hook."""
    frozen = [p for p in replicated_parameters(model).values() if p not in reduced]
    _reduced.add(model, reduced)

    def before_forward(*_: object) -> None:
        present = _reduced.get(model)
        if torch.is_grad_enabled() and any(p.requires_grad != (p in present) for p in frozen):
            reset(model, reduced | {p for p in frozen if p.requires_grad})

    return model.register_forward_pre_hook(before_forward)


def reset(model: Any, reduced: set[Tensor]) -> None:
    """Gives it a new reducer for these parameters, whichever of them are frozen now.

    DDP's _update_process_group keeps the bucket layout, which differs on a new rank and after a
    failure in the bucket rebuild. Gradients of different parameters would be summed.
    """
    _reduced.add(model, reduced)
    model.reducer._remove_autograd_hooks()
    flags = {p: p.requires_grad for p in model.parameters()}
    for parameter in flags:
        parameter.requires_grad_(parameter in reduced)
    model.__setstate__({})
    for parameter, flag in flags.items():
        parameter.requires_grad_(flag)
    model._has_rebuilt_buckets = model._static_graph_delay_allreduce_enqueued = False
    model.require_forward_param_sync = True
    hooks, model._comm_hooks = model._comm_hooks, []
    for hook, state in hooks:
        if isinstance(state, WireState):
            state._unbind()  # its residuals belong to results that were not applied
        is_group = isinstance(state, dist.ProcessGroup)
        model.register_comm_hook(dist.group.WORLD if is_group else state, hook)
