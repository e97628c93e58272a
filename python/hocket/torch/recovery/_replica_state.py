# SPDX-License-Identifier: Apache-2.0
"""The state of a replica as data for another rank, and the part that all ranks must share."""

from __future__ import annotations

from collections.abc import Iterator
from numbers import Number
from typing import Any

import torch
from torch import Tensor
from torch.nn import Module
from torch.nn.parallel import DistributedDataParallel
from torch.utils._pytree import tree_map_only

from ..diagnosis._checksums import SCALARS
from ..diagnosis._divergence import replicated_parameters
from ..training._wire import WireState
from ._random_state import SharedGenerators
from ._replica import Replica
from ._snapshot import assign, leaves
from ._stream import Stream


def _is_scalar(value: Any) -> bool:
    return type(value) in SCALARS or (
        type(value).__module__ == "numpy" and isinstance(value, Number)
    )


def _scalars(owner: Any) -> dict[str, Any]:
    if isinstance(owner, DistributedDataParallel):
        return {"require_backward_grad_sync": owner.require_backward_grad_sync}
    return {name: value for name, value in vars(owner).items() if _is_scalar(value)}


def _tensors(table: Any) -> dict[str, Tensor]:
    return {name: t.detach() for name, t in table.items() if type(t) is Tensor and not t.grad_fn}


def _load_tensors(table: Any, values: dict[str, Tensor | None]) -> None:
    current = dict(table.items())
    for name, value in values.items():
        table[name] = assign(current.get(name), value)


class ReplicaState:
    """Adds what state_dict() omits: gradients, flags, attributes and the random generators.

    An attribute may be meant for one rank, so it is sent only if training has changed it.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._initial = {id(owner): _scalars(owner) for owner in self._owners()}
        self._gpu = next((p.device for p in replica.optimized() if not p.is_cpu), None)
        self.generators = SharedGenerators(replica.cuda_device())

    def _owners(self) -> list[Any]:
        return [*self._replica.modules(), *self._replica.optimizers]

    def _changed(self, owner: Any) -> dict[str, Any]:
        initial = self._initial.get(id(owner), {})
        return {k: v for k, v in _scalars(owner).items() if k not in initial or initial[k] != v}

    def save(self) -> dict[str, Any]:
        """A transfer sends a tensor once, however often it appears."""
        replica, parameters = self._replica, self._replica.parameters()
        index = {p: i for i, p in enumerate(parameters)}
        state: dict[str, Any] = {
            "objects": [o.state_dict() for o in replica.objects],
            "modules": [(m.training, dict(m._buffers.items())) for m in replica.modules()],
            "attributes": [(self._changed(o), _tensors(vars(o))) for o in self._owners()],
            "parameters": [(p.requires_grad, p.grad) for p in parameters],
            "optimizers": [_save_optimizer(o, index) for o in replica.optimizers],
            "random": self.generators.save(),
        }
        # All tensors arrive on the CPU. Models copy theirs, but other owners may keep them.
        others = [s for o, s in zip(replica.objects, state["objects"]) if not isinstance(o, Module)]
        kept = others, state["modules"], state["attributes"], state["optimizers"]
        values = leaves(kept) if self._gpu else ()
        return {**state, "on_gpu": [t for _, t in values if type(t) is Tensor and not t.is_cpu]}

    @torch.no_grad()  # type: ignore[untyped-decorator]
    def load(self, state: dict[str, Any], with_gradients: bool = True) -> None:
        """Takes the gradients out of ``state``: a snapshot must copy one that has an alias."""
        replica, parameters = self._replica, self._replica.parameters()
        for t in state.pop("on_gpu"):
            if self._gpu and t.is_cpu:  # in place, as the state refers to it
                torch.utils.swap_tensors(t, t.to(self._gpu).requires_grad_(t.requires_grad))
        for module, (training, buffers) in zip(replica.modules(), state["modules"]):
            module.training = training
            _load_tensors(module._buffers, buffers)
        for optimizer, saved in zip(replica.optimizers, state["optimizers"]):
            _load_groups(optimizer, saved, parameters)  # load_state_dict needs the same groups
        with replica.keeping_groups():
            for target, values in zip(replica.objects, state["objects"]):
                target.load_state_dict(values)
        for optimizer, saved in zip(replica.optimizers, state["optimizers"]):
            _load_entries(optimizer, saved, parameters)
        for owner, (scalars, tensors) in zip(self._owners(), state["attributes"]):
            initial, changed = self._initial.get(id(owner), {}), self._changed(owner)
            vars(owner).update({k: v for k, v in initial.items() if k in changed}, **scalars)
            _load_tensors(vars(owner), tensors)
        for p, (requires_grad, gradient) in zip(parameters, state.pop("parameters")):
            p.requires_grad_(requires_grad)
            if with_gradients:
                moved = None if gradient is None else gradient.detach().to(p.device)
                p.grad = moved if p.grad is None else assign(p.grad, moved)
        self.generators.load(state["random"])

    def replicated(self, with_others: bool = True) -> Iterator[tuple[str, Any]]:
        """Yields the values that are equal on all ranks, by name.

        Buffers and gradients are not, and with local SGD only what the outer optimizer holds.
        ``with_others`` adds the modules and objects that DDP does not train.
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
            trained = {p for m in replica.ddp_models for p in replicated_parameters(m).values()}
            wrapped = {p for m in replica.ddp_models for p in m.parameters()}
            local = (wrapped if with_others else set(names)) - trained
            yield from ((name, p) for p, name in names.items() if p not in local)
            for optimizer in replica.optimizers:
                yield from _replicated_of(optimizer, names, local)
        for other in replica.local_sgd or (replica.others if with_others else []):
            if not isinstance(other, (WireState, Stream)):
                for path, value in leaves(other.state_dict()):
                    yield f"{path[1:]} of {labels[id(other)]}", value


def hyperparameters(group: dict[str, Any]) -> dict[str, Any]:
    """load_state_dict adds "differentiable" to later groups, so only some ranks have it."""
    return {name: v for name, v in group.items() if name not in ("params", "differentiable")}


def _replicated_of(
    optimizer: Any, names: dict[Any, str], local: set[Any]
) -> Iterator[tuple[str, Any]]:
    owner = type(optimizer).__name__
    for i, group in enumerate(optimizer.param_groups):
        if local.issuperset(group["params"]):
            continue
        for path, value in leaves({**hyperparameters(group), "params": len(group["params"])}):
            yield f"{owner}'s param_groups.{i}{path}", value
    for key, entry in getattr(optimizer, "state", {}).items():
        for path, value in leaves(entry) if key not in local else ():
            yield f"{owner}'s state{path} for {names.get(key, key)}", value


def _save_optimizer(optimizer: Any, index: dict[Any, int]) -> dict[str, Any]:
    state = getattr(optimizer, "state", {})
    return {
        "groups": [
            {**g, "params": [index[p] for p in g["params"]]} for g in optimizer.param_groups
        ],
        "by_parameter": {index[key]: entry for key, entry in state.items() if key in index},
        "by_name": {key: entry for key, entry in state.items() if isinstance(key, str)},
    }


def _load_groups(optimizer: Any, saved: dict[str, Any], parameters: list[Any]) -> None:
    """Also repeats the sender's calls of add_param_group."""
    del optimizer.param_groups[len(saved["groups"]) :]
    for i, settings in enumerate(saved["groups"]):
        group = {**settings, "params": [parameters[k] for k in settings["params"]]}
        if i == len(optimizer.param_groups):
            optimizer.add_param_group({"params": group["params"]})
        optimizer.param_groups[i].update(group)


def _load_entries(optimizer: Any, saved: dict[str, Any], parameters: list[Any]) -> None:
    """load_state_dict misses inner optimizers, and converts tensors to their parameter's type."""
    state = getattr(optimizer, "state", {})
    state.update(saved["by_name"])
    for i, parameter in enumerate(parameters):
        if i in saved["by_parameter"]:
            state[parameter] = _moved(saved["by_parameter"][i], parameter.device)
        else:
            state.pop(parameter, None)


def _moved(entry: Any, device: torch.device) -> Any:
    """Step counts stay on the CPU, if the sender had them there."""
    if device.type == "cpu":
        return entry
    return tree_map_only(Tensor, lambda t: t.to(device) if t.dim() or not t.is_cpu else t, entry)
