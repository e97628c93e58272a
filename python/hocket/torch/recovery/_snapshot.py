# SPDX-License-Identifier: Apache-2.0
"""A copy of containers and tensors that is restored in place, so references to them stay valid."""

from __future__ import annotations

import copy
from collections import defaultdict, deque
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn

from ..diagnosis._checksums import is_plain

_SEQUENCES = (list, tuple, deque)


def leaves(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yields what nested dictionaries and sequences contain, with paths such as ``.a.0``."""
    if isinstance(value, (dict, *_SEQUENCES)):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(item, f"{path}.{key}")
    else:
        yield path, value


def assign(current: Any, value: Tensor | None) -> Tensor | None:
    """Returns ``current`` with the contents of ``value``, or a copy if those do not fit."""
    if value is None:
        return None
    if not isinstance(current, Tensor):
        return value.detach().clone()
    if not _fits(current, value):
        return value.detach().to(current.device, copy=True)
    with torch.inference_mode(current.is_inference()):
        current.detach().copy_(value)
    return current


def _fits(target: Tensor, value: Tensor) -> bool:
    if not (is_plain(target) and is_plain(value)):
        return False
    is_expanded = any(n > 1 and not step for n, step in zip(target.shape, target.stride()))
    return (target.shape, target.dtype) == (value.shape, value.dtype) and not is_expanded


class Snapshot:
    """Allocates nothing for a tensor whose shape and type the ``previous`` snapshot had.

    That one is invalid afterwards. Use it under no_grad, and call end() after the last addition.
    """

    def __init__(self, previous: Snapshot | None = None) -> None:
        self._containers: list[tuple[Any, Any]] = []
        self._tensors: list[tuple[Tensor, int, Tensor]] = []  # with its address and its copy
        self._copies: dict[Any, tuple[Tensor, Tensor]] = {}  # by memory: the original, the copy
        self._buffers: list[Tensor] = []
        self._seen: set[int] = set()
        self._free: dict[Any, list[Tensor]] = defaultdict(list)
        for buffer in previous._buffers if previous else ():
            self._free[buffer.shape, buffer.dtype, buffer.device].append(buffer)

    def end(self) -> None:
        self._free.clear()
        self._copies.clear()

    def copy_of(self, tensor: Tensor) -> Tensor:
        if not is_plain(tensor):
            return tensor.detach().clone()
        kind = tensor.shape, tensor.dtype, tensor.device
        memory = tensor.data_ptr(), tensor.stride(), kind
        if memory not in self._copies:
            free = self._free[kind]
            self._buffers.append(free.pop().copy_(tensor) if free else _new_buffer(tensor))
            self._copies[memory] = tensor, self._buffers[-1]
        return self._copies[memory][1]

    def deep_copy_of(self, value: Any) -> Any:
        tensors = (leaf for _, leaf in leaves(value) if isinstance(leaf, Tensor))
        return copy.deepcopy(value, {id(t): self.copy_of(t) for t in tensors})

    def add_container(self, container: Any) -> None:
        """Adds which objects a dictionary, list, set or deque refers to."""
        items = list(container.items() if isinstance(container, dict) else container)
        self._containers.append((container, items))

    def add(self, value: Any, with_objects: bool = False) -> None:
        """Adds a tensor, or containers with all their tensors; ``with_objects`` also attributes."""
        if id(value) in self._seen:
            return
        if isinstance(value, Tensor):
            self._seen.add(id(value))
            if value.grad_fn is None and not nn.parameter.is_lazy(value):
                address = value.data_ptr() if is_plain(value) else 0
                self._tensors.append((value, address, self.copy_of(value)))
        elif isinstance(value, (dict, set, *_SEQUENCES)):
            self._seen.add(id(value))
            if not isinstance(value, tuple):
                self.add_container(value)
            for item in value.values() if isinstance(value, dict) else value:
                self.add(item, with_objects)
        elif with_objects and hasattr(value, "__dict__") and not callable(value):
            self.add(vars(value), with_objects)

    @torch.no_grad()  # type: ignore[untyped-decorator]
    def restore(self) -> None:
        for container, items in self._containers:
            container.clear()
            if isinstance(container, dict):
                for key, item in items:
                    container[key] = item
            elif isinstance(container, set):
                container.update(items)
            else:
                container.extend(items)
        for tensor, address, saved in self._tensors:
            if is_plain(tensor) and tensor.data_ptr() == address and _fits(tensor, saved):
                assign(tensor, saved)
            elif is_plain(tensor) or tensor.layout != torch.strided:
                tensor.data = saved.clone()  # after `p.data = average`, its memory is another's
            else:
                tensor.copy_(saved)


def _new_buffer(tensor: Tensor) -> Tensor:
    with torch.inference_mode(False):
        return tensor.detach().clone()
