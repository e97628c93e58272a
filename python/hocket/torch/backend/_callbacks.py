# SPDX-License-Identifier: Apache-2.0
"""Keeps collectives that are issued from futures' callbacks from matching the wrong ones.

A callback may run at once or later in another thread, so ranks can issue the same collectives in
different orders. Each collective therefore gets a key, which sorts it as if every callback ran
when it was attached. Its tag is the number of earlier collectives of its group with a higher key.
That sequence of tags identifies the order, and the library compares tags between ranks: equal
orders pass, and different ones raise Mismatch.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import threading
from collections import deque
from collections.abc import Callable
from typing import Any

from ... import _threads
from ..._errors import Mismatch
from ..._handle import Handle
from .. import _patches
from ..extension import _build

_KEYS_PER_CALLBACK = 1 << 20  # for the callbacks that it attaches
_HISTORY = 256  # as in extension/native/issue_order.hpp
_HINT = (
    ". Collectives in a future's callback race with the others of their group: wait for the future "
    "first"
)
# Their callbacks always communicate. DDP's hooks may block, so these run in the program's order.
_BLOCKING_MODULES = (
    "torch.distributed.algorithms.ddp_comm_hooks.powerSGD_hook",
    "torch.distributed.algorithms.ddp_comm_hooks.quantization_hooks",
)


class _Thread(threading.local):
    callback_key = 0  # 0 outside of callbacks


_thread = _Thread()
_attached = itertools.count(1)
program_key = 0  # of collectives outside of callbacks; 0 until one is attached


class IssueOrder:
    """The keys of a Python backend's latest collectives."""

    def __init__(self, handle: Handle) -> None:
        self._handle = handle
        self.lock = _threads.RLock()  # held from next_tag() until the collective is issued
        self._keys: deque[int] = deque(maxlen=_HISTORY)

    def next_tag(self) -> int:
        key = _thread.callback_key
        tag = sum(other > key for other in self._keys) if key else 0
        if key:
            self._handle.error_suffixes[Mismatch.status] = _HINT
        self._keys.append(key or program_key)
        return tag


def _set_callback_key(key: int) -> None:
    _thread.callback_key = key
    if extension := _build.loaded():
        extension.set_callback_key(key)


def _reserve_key() -> int:
    """Returns a key between this thread's earlier and later collectives."""
    global program_key
    if own := _thread.callback_key:
        _set_callback_key(own + 2)
        return own + 1
    key = next(_attached) * _KEYS_PER_CALLBACK
    program_key = key + _KEYS_PER_CALLBACK - 1
    if extension := _build.loaded():
        extension.set_program_key(program_key)
    return key


def _with_keys(original: Callable[[Any, Any], Any], _name: str) -> Callable[[Any, Any], Any]:
    def attach(future: Any, callback: Callable[[Any], Any]) -> Any:
        if getattr(callback, "__module__", None) in _BLOCKING_MODULES and not future.done():
            with contextlib.suppress(RuntimeError):  # the callback gets the error
                future.wait()
        key = _reserve_key()

        def run(completed: Any) -> Any:
            outer = _thread.callback_key
            _set_callback_key(key)
            try:
                return callback(completed)
            finally:
                _set_callback_key(outer)

        return original(future, run)

    return attach


@functools.cache
def install() -> None:
    _patches.apply("callbacks", _with_keys)
