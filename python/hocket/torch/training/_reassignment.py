# SPDX-License-Identifier: Apache-2.0
"""Detects that a module has dropped parameters for new ones, as ``assign=True`` makes it do.

Parameters do not know their modules, so this uses PyTorch's global registration hooks.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Iterable

from torch import Tensor
from torch.nn.modules import module as modules

_trackers: weakref.WeakSet[ReassignmentTracker] = weakref.WeakSet()


class ReassignmentTracker:
    """Tracks parameters that the caller keeps alive."""

    def __init__(self, parameters: Iterable[Tensor]) -> None:
        self._ids = {id(p) for p in parameters}
        self._dropped: dict[int, weakref.ref[modules.Module]] = {}
        _install_hooks()
        _trackers.add(self)

    def record(self, module: modules.Module, dropped: Iterable[Tensor | None]) -> None:
        """Notes that ``module`` is about to overwrite its reference to these parameters."""
        for key in self._ids.intersection(map(id, dropped)):
            self._dropped[key] = weakref.ref(module)

    def reassigned(self) -> bool:
        """Returns whether a module trains an unknown parameter in place of a tracked one."""
        for key, reference in self._dropped.items():
            module = reference()
            current = {} if module is None else {id(p): p for p in module.parameters()}
            unknown = (current[k] for k in current.keys() - self._ids)
            if key not in current and any(p.requires_grad for p in unknown):
                return True
        return False


def _on_parameter(module: modules.Module, name: str, _new: object) -> None:
    for tracker in _trackers:
        tracker.record(module, [module._parameters.get(name)])


def _on_module(module: modules.Module, name: str, _new: object) -> None:
    for tracker in _trackers:
        if name in module._modules and (old := module._modules[name]) is not None:
            tracker.record(module, old.parameters())


@functools.cache
def _install_hooks() -> None:
    modules.register_module_parameter_registration_hook(_on_parameter)
    modules.register_module_module_registration_hook(_on_module)
