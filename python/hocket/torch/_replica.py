# SPDX-License-Identifier: Apache-2.0
"""One rank's copy of the training state: its rollback, and its transfer to other ranks.

Parameters and optimizer state are too large to copy in each step. They change only in
optimizer.step(), which does not communicate, so they are never rolled back. Instead a repeated
step skips the updates that were applied before the failure. All else is rolled back to a snapshot.
"""

from __future__ import annotations

import copy
from collections.abc import Sequence
from typing import Any

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer

from ._wire import WireState


def _clone(value: Any) -> Any:
    return value.detach().clone() if isinstance(value, torch.Tensor) else value


def _clone_values(values: dict[str, Any]) -> dict[str, Any]:
    return {name: _clone(value) for name, value in values.items()}


class Replica:
    """``models``: the modules that are trained. ``others``: further objects with a state_dict."""

    def __init__(self, objects: Sequence[Any]) -> None:
        self._objects = objects
        self.optimizers = [o for o in objects if isinstance(o, Optimizer)]
        self.trained = {p for o in self.optimizers for g in o.param_groups for p in g["params"]}
        self.models = [
            o
            for o in objects
            if isinstance(o, nn.Module) and not self.trained.isdisjoint(o.parameters())
        ]
        self.others = [o for o in objects if o not in (*self.optimizers, *self.models)]
        modules = [module for model in self.models for module in model.modules()]
        self.ddp_models = [m for m in modules if isinstance(m, DistributedDataParallel)]
        self._buffers = [module._buffers for module in modules if module._buffers]
        self.applied_updates = 0  # optimizer steps since the snapshot
        self._requested_updates = 0  # calls of optimizer.step() since the snapshot or rollback
        self._hidden_params: list[tuple[dict[str, Any], Any]] = []
        self._step_depth = 0  # a subclass's step() may call its base's, and both run the hooks

    # ---- Optimizer steps

    def add_hooks(self) -> list[Any]:
        """Returns torch's removable handles."""
        before = [o.register_step_pre_hook(self._before_update) for o in self.optimizers]
        return before + [o.register_step_post_hook(self._after_update) for o in self.optimizers]

    def _before_update(self, optimizer: Optimizer, *_: object) -> None:
        self._step_depth += 1
        if self._step_depth == 1 and self._requested_updates < self.applied_updates:
            self._hidden_params = [(group, group["params"]) for group in optimizer.param_groups]
            for group in optimizer.param_groups:
                group["params"] = []

    def _after_update(self, *_: object) -> None:
        self._step_depth -= 1
        if self._step_depth == 0:
            self._restore_params()
            self._requested_updates += 1
            self.applied_updates = max(self.applied_updates, self._requested_updates)

    def _restore_params(self) -> None:
        while self._hidden_params:
            group, params = self._hidden_params.pop()
            group["params"] = params

    def is_updated(self) -> bool:
        """Returns whether there was an optimizer step, and none remains to be skipped."""
        return self._requested_updates == self.applied_updates > 0

    # ---- Rollback

    def snapshot(self, applied_updates: int = 0) -> None:
        self.applied_updates, self._requested_updates = applied_updates, 0
        self._saved_buffers = [_clone_values(buffers) for buffers in self._buffers]
        self._saved_groups = [[_clone_values(g) for g in o.param_groups] for o in self.optimizers]
        self._saved_others = [copy.deepcopy(other.state_dict()) for other in self.others]

    def roll_back(self) -> None:
        """Call it when no operation is in flight. Also clears the gradients."""
        self._restore_params()
        self._requested_updates = self._step_depth = 0
        self._load_buffers(self._saved_buffers)
        for optimizer, groups in zip(self.optimizers, self._saved_groups):
            for group, saved in zip(optimizer.param_groups, groups):
                group.update(_clone_values(saved))
        for other, state in zip(self.others, self._saved_others):
            other.load_state_dict(copy.deepcopy(state))
        for model in self.models:
            model.zero_grad()

    def _load_buffers(self, saved: list[dict[str, Any]]) -> None:
        for buffers, values in zip(self._buffers, saved):
            for name, value in values.items():
                buffer = buffers.get(name)
                if buffer is None or value is None or buffer.shape != value.shape:
                    buffers[name] = _clone(value)
                else:
                    buffer.detach().copy_(value)  # in place, as the program may refer to it

    # ---- Transfer

    def state_dict(self) -> dict[str, Any]:
        return {
            "objects": [o.state_dict() for o in self._objects],
            "buffers": self._buffers,  # a module's state_dict omits the non-persistent ones
            "applied_updates": self.applied_updates,
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self._load_buffers(state["buffers"])
        for target, values in zip(self._objects, state["objects"]):
            target.load_state_dict(values)
        self.snapshot(state["applied_updates"])

    def reset_ddp(self) -> None:
        """Gives each DDP model a new reducer on the default group.

        DDP's _update_process_group keeps the bucket layout, which differs on a new rank and after a
        failure in the bucket rebuild. Gradients of different parameters would be summed.
        """
        for model in self.ddp_models:
            model.reducer._remove_autograd_hooks()
            model.__setstate__({})
            model._has_rebuilt_buckets = model._static_graph_delay_allreduce_enqueued = False
            model.require_forward_param_sync = True
            hooks, model._comm_hooks = model._comm_hooks, []
            for hook, state in hooks:
                if isinstance(state, WireState):
                    state._unbind()  # its residuals belong to results that were not applied
                is_group = isinstance(state, dist.ProcessGroup)
                model.register_comm_hook(dist.group.WORLD if is_group else state, hook)
