# SPDX-License-Identifier: Apache-2.0
"""The state of a replica as data for another rank, and the part that all ranks must share."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel

from . import _random_state
from ._replica import Replica
from ._snapshot import assign, leaves
from ._wire import WireState

SCALARS = (bool, int, float, complex, str, bytes, type(None))


def _scalars(owner: Any) -> dict[str, Any]:
    if isinstance(owner, DistributedDataParallel):
        return {"require_backward_grad_sync": owner.require_backward_grad_sync}
    return {name: value for name, value in vars(owner).items() if type(value) in SCALARS}


def _tensors(table: Any) -> dict[str, Tensor]:
    return {name: t.detach() for name, t in table.items() if type(t) is Tensor and not t.grad_fn}


def _load_tensors(table: Any, values: dict[str, Tensor | None]) -> None:
    current = dict(table.items())
    for name, value in values.items():
        table[name] = assign(current.get(name), value)


class ReplicaState:
    """Adds what state_dict() omits: gradients, flags, attributes and the random generators.

    Attributes and seeds may be meant for one rank. So an attribute is sent only if training has
    changed it, and a generator is loaded only if both ranks began with the same state.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._initial = {id(owner): _scalars(owner) for owner in self._owners()}
        self._seeds = _random_state.digests()

    def _owners(self) -> list[Any]:
        return [*self._replica.modules(), *self._replica.optimizers]

    def _changed(self, owner: Any) -> dict[str, Any]:
        initial = self._initial.get(id(owner), {})
        return {k: v for k, v in _scalars(owner).items() if k not in initial or initial[k] != v}

    def save(self) -> dict[str, Any]:
        """torch.save stores a tensor once, however often it appears."""
        replica, parameters = self._replica, self._replica.parameters()
        index = {p: i for i, p in enumerate(parameters)}
        return {
            "objects": [o.state_dict() for o in replica.objects],
            "modules": [(m.training, dict(m._buffers.items())) for m in replica.modules()],
            "attributes": [(self._changed(o), _tensors(vars(o))) for o in self._owners()],
            "parameters": [(p.requires_grad, p.grad) for p in parameters],
            "optimizers": [_save_optimizer(o, index) for o in replica.optimizers],
            "random": (self._seeds, _random_state.save()),
        }

    @torch.no_grad()  # type: ignore[untyped-decorator]
    def load(self, state: dict[str, Any]) -> None:
        replica, parameters = self._replica, self._replica.parameters()
        for module, (training, buffers) in zip(replica.modules(), state["modules"]):
            module.training = training
            _load_tensors(module._buffers, buffers)
        for optimizer, (groups, _) in zip(replica.optimizers, state["optimizers"]):
            _load_groups(optimizer, groups, parameters)  # load_state_dict needs the same groups
        for target, values in zip(replica.objects, state["objects"]):
            target.load_state_dict(values)
        for optimizer, (_, entries) in zip(replica.optimizers, state["optimizers"]):
            _restore_dtypes(optimizer, entries, parameters)
        for owner, (scalars, tensors) in zip(self._owners(), state["attributes"]):
            initial, changed = self._initial.get(id(owner), {}), self._changed(owner)
            vars(owner).update({k: v for k, v in initial.items() if k in changed}, **scalars)
            _load_tensors(vars(owner), tensors)
        for p, (requires_grad, gradient) in zip(parameters, state["parameters"]):
            p.requires_grad_(requires_grad)
            p.grad = assign(p.grad, None if gradient is None else gradient.to(p.device))
        seeds, states = state["random"]
        shared = [name for name, seed in seeds.items() if self._seeds.get(name) == seed]
        _random_state.restore({name: states[name] for name in shared})

    def replicated(self) -> Iterator[tuple[str, Any]]:
        """Yields the values that are equal on all ranks, by name.

        Buffers and gradients are not, and with local SGD only what the outer optimizer holds.
        """
        replica = self._replica
        labels = {
            id(o): f"{type(o).__name__} (argument {i})" for i, o in enumerate(replica.objects, 1)
        }
        names: dict[Any, str] = {}
        for model in replica.models:
            for name, parameter in model.named_parameters():
                names.setdefault(parameter, f"{name} of {labels[id(model)]}")
        if not replica.local_sgd:
            local = {p for m in replica.ddp_models for p in _ignored_by(m)}
            yield from ((name, p) for p, name in names.items() if p not in local)
            for optimizer in replica.optimizers:
                yield from _replicated_of(optimizer, names, local)
        for other in replica.local_sgd or replica.others:
            if not isinstance(other, WireState):
                for path, value in leaves(other.state_dict()):
                    yield f"{path[1:]} of {labels[id(other)]}", value


def _ignored_by(model: Any) -> list[nn.Parameter]:
    return [p for name, p in model.module.named_parameters() if name in model.parameters_to_ignore]


def _replicated_of(
    optimizer: Any, names: dict[Any, str], local: set[Any]
) -> Iterator[tuple[str, Any]]:
    owner = type(optimizer).__name__
    for i, group in enumerate(optimizer.param_groups):
        for path, value in leaves({**group, "params": len(group["params"])}):
            yield f"{owner}'s param_groups.{i}{path}", value
    for key, entry in getattr(optimizer, "state", {}).items():
        for path, value in leaves(entry) if key not in local else ():
            yield f"{owner}'s state{path} for {names.get(key, key)}", value


def _save_optimizer(optimizer: Any, index: dict[Any, int]) -> tuple[Any, Any]:
    groups = [[index[p] for p in group["params"]] for group in optimizer.param_groups]
    state = getattr(optimizer, "state", {}).items()
    return groups, {index[p]: _tensors(x) for p, x in state if p in index and isinstance(x, dict)}


def _load_groups(optimizer: Any, groups: list[list[int]], parameters: list[Any]) -> None:
    """Repeats the sender's calls of add_param_group. load_state_dict brings the settings."""
    del optimizer.param_groups[len(groups) :]
    for i, members in enumerate(groups):
        params = [parameters[k] for k in members]
        if i < len(optimizer.param_groups):
            optimizer.param_groups[i]["params"][:] = params
        else:
            optimizer.add_param_group({"params": params})


def _restore_dtypes(optimizer: Any, entries: dict[int, Any], parameters: list[Any]) -> None:
    """load_state_dict converts all state to the parameter's type, even a master copy in f32."""
    for i, tensors in entries.items():
        entry = optimizer.state[parameters[i]]
        for name, tensor in tensors.items():
            if isinstance(entry.get(name), Tensor) and entry[name].dtype != tensor.dtype:
                entry[name] = tensor.to(entry[name].device)
