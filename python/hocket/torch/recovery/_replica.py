# SPDX-License-Identifier: Apache-2.0
"""One rank's copy of the training state, and its rollback to a snapshot.

Gradients take no time to copy if zero_grad() drops them, which set_to_none=False and
gradient_as_bucket_view prevent.

A snapshot is postponed until an optimizer has made a step and no gradients from no_sync are left,
since a dead rank's share of those would be lost.

A rank receives another's state into its own tensors, and returns to its snapshot if the sender
dies. With a custom load_state_dict or load hooks, it needs memory for one more copy. It keeps what
may differ between ranks:

- Attributes that training has not changed, such as a rank number stored in a module.
- Its random generators, if their seeds differ by rank. A new rank seeds those anew, at random.

Under local SGD, each rank restores its own inner optimizer, unless it receives another's snapshot.
"""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import torch
from torch import Tensor, UntypedStorage, nn
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer
from torch.optim.optimizer import register_optimizer_step_post_hook

from ..._weak import WeakTable
from ..diagnosis._checksums import is_plain
from ..diagnosis._divergence import trains
from ..training._local_sgd import LocalSGD
from . import _ddp_reset, _random_state
from ._snapshot import Snapshot, assign

_STATE_METHODS = ("state_dict", "get_extra_state", "_save_to_state_dict")
_LOAD_METHODS = ("load_state_dict", "_load_from_state_dict", "set_extra_state")
_LOAD_ATTRIBUTES = (
    *_LOAD_METHODS,
    *("_load_state_dict_pre_hooks", "_optimizer_load_state_dict_pre_hooks"),
    *("_load_state_dict_post_hooks", "_optimizer_load_state_dict_post_hooks"),
)
_unsynchronized = WeakTable()  # last trained under no_sync


def _is_optimizer(value: Any) -> bool:
    """Wrappers such as Lookahead need not derive from Optimizer."""
    return isinstance(value, Optimizer) or hasattr(type(value), "param_groups")


def _with_inner_optimizers(values: Iterable[Any], found: list[Any]) -> list[Any]:
    for value in values:
        if isinstance(value, (list, tuple)):
            _with_inner_optimizers(value, found)
        elif _is_optimizer(value) and not any(value is known for known in found):
            found.append(value)
            _with_inner_optimizers(vars(value).values(), found)
    return found


def _has_own_state_dict(value: Any) -> bool:
    """Returns whether its state_dict() may contain more than a snapshot finds by itself."""
    if not isinstance(value, nn.Module):
        return getattr(type(value), "state_dict", None) is not Optimizer.state_dict
    classes = {type(module) for module in value.modules()}
    return any(getattr(c, m) is not getattr(nn.Module, m) for c in classes for m in _STATE_METHODS)


def _has_own_loading(owners: Sequence[Any]) -> bool:
    """Returns whether load_state_dict() of these modules and optimizers runs foreign code."""
    methods = (getattr(c, m, None) for c in set(map(type, owners)) for m in _LOAD_METHODS)
    if any(m and not m.__module__.startswith(("torch.", "hocket.")) for m in methods):
        return True
    return any(vars(owner).get(name) for owner in owners for name in _LOAD_ATTRIBUTES)


def _note_forward(model: Any, _inputs: object) -> None:
    if torch.is_grad_enabled():
        if model.require_backward_grad_sync:
            _unsynchronized.discard(model)
        else:
            _unsynchronized.add(model)


def _is_nonzero(gradient: Tensor | None) -> bool:
    return gradient is not None and (gradient.is_sparse or bool(gradient.any()))


class Replica:
    """``objects`` are the arguments of FaultTolerant."""

    def __init__(self, objects: Sequence[Any]) -> None:
        self.objects = objects
        self.models = [o for o in objects if isinstance(o, nn.Module)]
        self.optimizers = _with_inner_optimizers(objects, [])
        self.local_sgd = [o for o in objects if isinstance(o, LocalSGD)]
        self.others = [o for o in objects if not (isinstance(o, nn.Module) or _is_optimizer(o))]
        self.ddp_models = {
            m: _ddp_reset.reduced_parameters(m)
            for m in self.modules()
            if isinstance(m, DistributedDataParallel)
        }
        self._with_state_dict = list(filter(_has_own_state_dict, objects))
        self._snapshot: Snapshot | None = None
        self._is_updated = False  # an optimizer has made a step since the snapshot
        self.has_local_updates = False  # one has used gradients from no_sync, as local SGD does

    def modules(self) -> list[nn.Module]:
        return list(dict.fromkeys(m for model in self.models for m in model.modules()))

    def parameters(self) -> list[nn.Parameter]:
        return list(dict.fromkeys(p for model in self.models for p in model.parameters()))

    def cuda_device(self) -> Any:
        models = self.models if torch.cuda.is_initialized() else []
        return next((p.device for model in models for p in model.parameters() if p.is_cuda), None)

    def optimized(self) -> list[Tensor]:
        return [p for o in self.optimizers for group in o.param_groups for p in group["params"]]

    def storages_by_role(self, with_gradients: bool) -> dict[str, UntypedStorage]:
        """Returns the CPU storages that loading a state replaces entirely, and a rollback restores.

        A role means the same tensor, with the same layout, on all ranks. There are none if the
        program takes part in loading, as it may reset a tensor before it reads the new value.
        """
        modules, parameters = self.modules(), list(enumerate(self.parameters()))
        if _has_own_loading([*modules, *self.optimizers]):
            return {}
        tensors = {f"parameter {i}": p for i, p in parameters}
        for i, module in enumerate(modules):
            tensors.update({f"buffer {i} {name}": b for name, b in module._buffers.items()})
        tensors.update({f"gradient {i}": p.grad for i, p in parameters})
        for k, state in enumerate(vars(o).get("state", {}) for o in self.optimizers):
            for i, p in parameters:
                if isinstance(entry := state.get(p), dict):
                    tensors.update({f"state {k} {i} {name}": v for name, v in entry.items()})
        found, seen = {}, set()
        for role, t in tensors.items():
            if isinstance(t, Tensor) and is_plain(t) and t.is_cpu and t.grad_fn is None:
                storage = t.untyped_storage()
                is_wanted = with_gradients or not role.startswith("gradient")
                if is_wanted and storage._cdata not in seen and storage.nbytes() == t.nbytes:
                    found[f"{role} {t.dtype} {tuple(t.shape)} {t.stride()}"] = storage
                seen.add(storage._cdata)
        return found

    # ---- When a snapshot is possible

    def add_hooks(self) -> list[Any]:
        """Returns torch's removable handles."""
        handles = [model.register_forward_pre_hook(_note_forward) for model in self.ddp_models]
        return [*handles, register_optimizer_step_post_hook(self._note_update)]

    def _note_update(self, optimizer: Optimizer, *_: object) -> None:
        if any(optimizer is known for known in self.optimizers):
            self._is_updated = True
            if not self.local_sgd:
                self.has_local_updates |= any(trains(optimizer, m) for m in _unsynchronized)

    def is_in_interval(self) -> bool:
        """Returns whether local SGD has made steps since its last synchronization."""
        return any(outer._since for outer in self.local_sgd)

    def is_replicated(self) -> bool:
        """Returns whether there was an update, and no rank holds work that would die with it."""
        if not self._is_updated or self.is_in_interval():
            return False
        models = (model for model in self.ddp_models if model in _unsynchronized)
        return not any(_is_nonzero(p.grad) for model in models for p in model.parameters())

    # ---- Rollback

    def snapshot(self) -> None:
        """Call it when no collective is in flight."""
        self._is_grad_enabled = torch.is_grad_enabled()
        with torch.no_grad():
            self._take_snapshot()

    def _take_snapshot(self) -> None:
        snapshot = self._snapshot = Snapshot(self._snapshot)
        self._flags: list[tuple[Any, str, bool]] = []
        self._gradients: dict[Tensor, Tensor | None] = {}
        for module in self.modules():
            self._add_module(snapshot, module)
        for optimizer in self.optimizers:
            snapshot.add(vars(optimizer).get("state"), with_objects=True)
            snapshot.add(vars(optimizer))
        snapshot.flush()
        self._states = [snapshot.deep_copy_of(o.state_dict()) for o in self._with_state_dict]
        self._random = _random_state.save(self.cuda_device())
        self._is_updated = False
        snapshot.end()

    def _add_module(self, snapshot: Snapshot, module: nn.Module) -> None:
        self._flags.append((module, "training", module.training))
        if isinstance(module, DistributedDataParallel):  # the rest belongs to its reducer
            name = "require_backward_grad_sync"
            self._flags.append((module, name, getattr(module, name)))
            return
        snapshot.add_container(module._forward_pre_hooks)  # pruning adds one with its buffers
        for table in (vars(module), module._parameters, module._buffers, module._modules):
            if isinstance(table, dict):  # those of a ScriptModule are not
                snapshot.add_container(table)
            for value in table.values():
                if isinstance(value, Tensor):
                    snapshot.add(value)
        for p in module._parameters.values():
            if p is not None and p.is_leaf:
                self._flags.append((p, "requires_grad", p.requires_grad))
                grad = p.grad
                self._gradients[p] = None if grad is None else snapshot.copy_of_gradient(grad)

    def roll_back(self) -> None:
        """Call it when no operation is in flight."""
        assert self._snapshot is not None
        self._snapshot.restore()
        with self.keeping_groups():
            for target, state in zip(self._with_state_dict, self._states):
                target.load_state_dict(copy.deepcopy(state))
        for owner, name, value in self._flags:
            if getattr(owner, name) != value:
                setattr(owner, name, value)
        for parameter, gradient in self._gradients.items():
            parameter.grad = assign(parameter.grad, gradient)
        for other in self.others:
            if hasattr(other, "_per_optimizer_states"):  # a GradScaler within a step
                other._per_optimizer_states.clear()
        _random_state.restore(self._random, self.cuda_device())
        torch.set_grad_enabled(self._is_grad_enabled)
        _unsynchronized.clear()
        self._is_updated = False

    @contextlib.contextmanager
    def keeping_groups(self) -> Iterator[None]:
        """load_state_dict replaces param_groups, but programs may refer to the old ones."""
        owners = [o for o in self.optimizers if "param_groups" in vars(o)]
        originals = [o.param_groups for o in owners]
        yield
        loaded = [[dict(group) for group in o.param_groups] for o in owners]
        for optimizer, groups, settings in zip(owners, originals, loaded):
            optimizer.param_groups = groups
            for group, values in zip(groups, settings):
                group.update(values)

    def use_default_group(self) -> None:
        for model, reduced in self.ddp_models.items():
            assert reduced is not None
            _ddp_reset.reset(model, reduced)
        for outer in self.local_sgd:
            outer._group = None
