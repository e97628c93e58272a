# SPDX-License-Identifier: Apache-2.0
"""A copy of containers and tensors that is restored in place, so references to them stay valid."""

from __future__ import annotations

import contextlib
import copy
from collections import defaultdict, deque
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, UntypedStorage, nn
from torch.utils.weak import TensorWeakRef

from ..._library import library
from ..diagnosis._checksums import is_plain

_SEQUENCES = (list, tuple, deque)
_ATOMS = frozenset((bool, float, int, str, type(None)))
_MIN_LAZY_BYTES = 64 << 10  # a smaller tensor is copied as fast
_MAX_STREAMING_THREADS = 2  # more of PyTorch's threads copy faster than one that streams
_HAS_LAZY_CLONE = all(hasattr(Tensor, name) for name in ("_lazy_clone", "_use_count")) and all(
    hasattr(torch._C, name) for name in ("_data_address", "_is_cow_tensor", "_storage_Use_Count")
)


def leaves(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yields what nested dictionaries and sequences contain, with paths such as ``.a.0``."""
    if isinstance(value, (dict, *_SEQUENCES)):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(item, f"{path}.{key}")
    else:
        yield path, value


def read_address(storage: UntypedStorage) -> int:
    """Unlike data_ptr(), it leaves copy-on-write memory shared."""
    if not _HAS_LAZY_CLONE:
        return int(storage.data_ptr())
    view = torch.empty(0, dtype=torch.uint8, device=storage.device).set_(storage)
    return int(torch._C._data_address(view))


def assign(current: Any, value: Tensor | None) -> Tensor | None:
    """Returns ``current`` with the contents of ``value``, or a copy if those do not fit."""
    if value is None:
        return None
    if not isinstance(current, Tensor):
        return value.detach().clone()
    if not _fits(current, value):
        return value.detach().to(current.device, copy=True)
    if _is_lazy_copy(current) and _view_of(current) == _view_of(value):
        return current
    with torch.inference_mode(current.is_inference()):
        current.detach().copy_(value)
    return current


def _fits(target: Tensor, value: Tensor) -> bool:
    if not (is_plain(target) and is_plain(value)):
        return False
    is_expanded = any(n > 1 and not step for n, step in zip(target.shape, target.stride()))
    return (target.shape, target.dtype) == (value.shape, value.dtype) and not is_expanded


def _is_lazy_copy(tensor: Tensor) -> bool:
    """Returns whether nothing has written to it since a copy-on-write clone."""
    return _HAS_LAZY_CLONE and bool(torch._C._is_cow_tensor(tensor))


def _view_of(tensor: Tensor) -> tuple[Any, ...]:
    address = read_address(tensor.untyped_storage())
    return address, tensor.storage_offset(), tensor.stride(), tensor.is_conj(), tensor.is_neg()


def _is_private(gradient: Tensor) -> bool:
    """Returns whether no view, NumPy array or pending operation can reach its memory.

    Its references are its parameter and its Python object, and the storage has two likewise.
    """
    storage = gradient.untyped_storage()
    references = gradient._use_count(), torch._C._storage_Use_Count(storage._cdata)
    is_whole = storage.resizable() and storage.nbytes() == gradient.nbytes
    return bool(is_whole and max(references) <= 2)


def _can_stream(tensor: Tensor) -> bool:
    """Non-temporal stores do not read the old copy, and leave the weights in the cache."""
    is_large = tensor.is_cpu and tensor.nbytes >= _MIN_LAZY_BYTES
    return is_large and tensor.is_contiguous() and not (tensor.is_conj() or tensor.is_neg())


class Snapshot:
    """Allocates nothing for a tensor whose shape and type the ``previous`` snapshot had.

    That one is invalid afterwards. Use it under no_grad, call flush() before any code that may
    change an added tensor, and end() after the last addition.
    """

    def __init__(self, previous: Snapshot | None = None) -> None:
        self._containers: list[tuple[Any, Any]] = []
        self._tensors: list[tuple[Tensor, int, Tensor]] = []  # with its address and its copy
        self._copies: dict[Any, tuple[Tensor, Tensor]] = {}  # by memory: the original, the copy
        self._buffers: list[Tensor] = []
        self._pending: list[tuple[Tensor, Tensor]] = []  # a buffer, and what to copy to it
        self._gradients: dict[int, TensorWeakRef] = {}
        self._old_gradients = previous._gradients if previous else None
        self._seen: set[int] = set()
        self._free: dict[Any, list[Tensor]] = defaultdict(list)
        for buffer in previous._buffers if previous else ():
            self._free[buffer.shape, buffer.dtype, buffer.device].append(buffer)

    def flush(self) -> None:
        """Copies in one go, since each copy evicts the interpreter from the cache.

        What the optimizer has written last comes first, as it may still be cached.
        """
        stream = library().free.hki_copy_streaming
        is_serial = torch.get_num_threads() <= _MAX_STREAMING_THREADS
        while self._pending:
            buffer, tensor = self._pending.pop()
            if is_serial and _can_stream(tensor) and _can_stream(buffer):
                stream(buffer.data_ptr(), tensor.data_ptr(), tensor.nbytes)
            else:
                buffer.copy_(tensor)

    def end(self) -> None:
        self.flush()
        self._free.clear()
        self._copies.clear()

    def _copy_of(self, tensor: Tensor) -> tuple[int, Tensor]:
        """Returns its address, or 0 if it has none, and its copy."""
        if not is_plain(tensor):
            return 0, tensor.detach().clone()
        address, kind = tensor.data_ptr(), (tensor.shape, tensor.dtype, tensor.device)
        memory = address, tensor.stride(), kind
        if known := self._copies.get(memory):
            return address, known[1]
        if free := self._free[kind]:
            buffer = free.pop()
            self._pending.append((buffer, tensor))
        else:
            buffer = _new_buffer(tensor)
        self._buffers.append(buffer)
        self._copies[memory] = tensor, buffer
        return address, buffer

    def copy_of_gradient(self, gradient: Tensor) -> Tensor:
        """Shares its memory until either is written to, since zero_grad() only drops it.

        A gradient that has survived a step is likely to be overwritten, and is copied at once.
        """
        if _HAS_LAZY_CLONE and is_plain(gradient) and gradient.is_cpu:
            if gradient.nbytes >= _MIN_LAZY_BYTES:
                self._gradients[id(gradient)] = TensorWeakRef(gradient)
                if self._is_transient(gradient) and _is_private(gradient):
                    with contextlib.suppress(RuntimeError):  # as for shared or pinned memory
                        return torch._lazy_clone(gradient)
        return self._copy_of(gradient)[1]

    def _is_transient(self, gradient: Tensor) -> bool:
        if self._old_gradients is None:
            return False
        old = self._old_gradients.get(id(gradient))
        return old is None or old() is not gradient or _is_lazy_copy(gradient)

    def deep_copy_of(self, value: Any) -> Any:
        tensors = (leaf for _, leaf in leaves(value) if isinstance(leaf, Tensor))
        copies = {id(t): self._copy_of(t)[1] for t in tensors}
        self.flush()
        return copy.deepcopy(value, copies)

    def add_container(self, container: Any) -> None:
        """Adds which objects a dictionary, list, set or deque refers to."""
        items = list(container.items() if isinstance(container, dict) else container)
        self._containers.append((container, items))

    def add(self, value: Any, with_objects: bool = False) -> None:
        """Adds a tensor, or containers with all their tensors; ``with_objects`` also attributes."""
        if type(value) in _ATOMS or id(value) in self._seen:
            return
        if isinstance(value, Tensor):
            self._seen.add(id(value))
            if value.grad_fn is None and not nn.parameter.is_lazy(value):
                self._tensors.append((value, *self._copy_of(value)))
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
