# SPDX-License-Identifier: Apache-2.0
"""Keeps collectives that are issued from futures' callbacks from matching the wrong ones.

A callback may run at once or later in another thread, so ranks can issue the same collectives in
different orders. Each collective therefore gets a key, which sorts it as if every callback ran
when it was attached. Its tag is the number of earlier collectives of its group with a higher key.
That sequence of tags identifies the order, and the library compares tags between ranks: equal
orders pass, and different ones raise Mismatch.

Those tags differ only at the later of two swapped calls. So that the earlier one fails too, a tag
also has the call's origin: its callback, and whether another is still to come. See HK_TOOL_ORIGINS.

So a collective from a callback may match one that another rank issues from elsewhere, but only if
that rank has no other callback pending.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import threading
import zlib
from collections import Counter, deque
from collections.abc import Callable
from typing import Any

from ... import _threads
from ..._errors import Mismatch
from ..._handle import Handle
from ..._library import ORIGIN_SHIFT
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
# Their callbacks never communicate. Calls with origins are slower, so these do not count.
_SILENT_MODULES = ("hocket.", "torch.distributed.algorithms.ddp_comm_hooks.default_hooks")
_IDS = 255


class _Thread(threading.local):
    callback_key = 0  # 0 outside of callbacks
    callback_id = 0  # likewise, and in those of _SILENT_MODULES
    collectives = 0  # of the Python backend, once there are callbacks
    # The callbacks that were attached at this many collectives, by function.
    attached: tuple[int, Counter[str]] | None = None


_thread = _Thread()
_attached = itertools.count(1)
_unfinished: set[int] = set()  # the keys of callbacks with an id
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
        origin = _thread.callback_id << 1 | (len(_unfinished) > bool(_thread.callback_id))
        if key or origin:
            self._handle.error_suffixes[Mismatch.status] = _HINT
        self._keys.append(key or program_key)
        _thread.collectives += bool(program_key)
        return origin << ORIGIN_SHIFT | tag


class _Unfinished:
    """Counts a callback until it has run, or its future is gone."""

    def __init__(self, key: int) -> None:
        self._key, self._keys, self._extension = key, _unfinished, _build.loaded()
        self._keys.add(key)
        if self._extension:
            self._extension.count_callbacks(1)

    def end(self) -> None:
        self._keys.discard(self._key)
        extension, self._extension = self._extension, None
        if extension:
            extension.count_callbacks(-1)

    __del__ = end


def _collectives() -> int:
    """Counts this thread's collectives, without those of callbacks that have ended."""
    extension = _build.loaded()
    return int(_thread.collectives + (extension.collectives_of_thread() if extension else 0))


def _new_id(callback: Any) -> int:
    """Returns a number that all ranks give this callback, whichever others only some attach."""
    while isinstance(callback, functools.partial):
        callback = callback.func
    if str(getattr(callback, "__module__", "")).startswith(_SILENT_MODULES):
        return 0
    code = getattr(callback, "__code__", None)
    name = f"{code.co_name}:{code.co_firstlineno}" if code else type(callback).__name__
    collectives = _collectives()
    if not _thread.attached or _thread.attached[0] != collectives:
        _thread.attached = collectives, Counter()
    counts = _thread.attached[1]
    counts[name] += 1
    return (zlib.crc32(name.encode(), _thread.callback_id) + counts[name]) % _IDS + 1


def _set_callback(key: int, callback_id: int) -> None:
    _thread.callback_key, _thread.callback_id = key, callback_id
    if extension := _build.loaded():
        extension.set_callback(key, callback_id)


def _reserve_key() -> int:
    """Returns a key between this thread's earlier and later collectives."""
    global program_key
    if own := _thread.callback_key:
        _set_callback(own + 2, _thread.callback_id)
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
        key, callback_id = _reserve_key(), _new_id(callback)
        unfinished = _Unfinished(key) if callback_id else None

        def run(completed: Any) -> Any:
            outer, attached = (_thread.callback_key, _thread.callback_id), _thread.attached
            _set_callback(key, callback_id)
            _thread.attached, collectives = None, _collectives()
            try:
                return callback(completed)
            finally:
                _set_callback(*outer)
                _thread.attached = attached
                # On other ranks, it may run in another thread.
                _thread.collectives -= _collectives() - collectives
                if unfinished:
                    unfinished.end()

        return original(future, run)

    return attach


@functools.cache
def install() -> None:
    _patches.apply("callbacks", _with_keys)
