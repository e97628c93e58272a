# SPDX-License-Identifier: Apache-2.0
"""Runs the calls that end communicators in threads, so that Ctrl-C works while they block.

Each communicator ends with a barrier. On a link with a high latency, those of many groups overlap.
The process waits for them when it destroys its last communicator, and before it exits.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from . import _exit, _threads

_MAX_THREADS = 64
_NAME = "teardown"
_unfinished: set[_threads.Event] = set()


def _in_thread(call: Callable[[], object]) -> _threads.Event:
    try:
        return _threads.start(call, _NAME)
    except RuntimeError:  # late in the end of an interpreter there are no more threads
        call()
        (ended := _threads.Event()).set()
        return ended


def run(call: Callable[[], object]) -> None:
    _in_thread(call).wait()


def start(call: Callable[[], object]) -> None:
    """Like run(), but wait() awaits its end."""
    if len(_unfinished) >= _MAX_THREADS:
        wait()
    _unfinished.add(_in_thread(call))


def wait() -> None:
    if _threads.current_name() == _NAME:  # a finalizer, which would wait for its own thread
        return
    for ended in _unfinished.copy():
        ended.wait()
        _unfinished.discard(ended)


os.register_at_fork(after_in_child=_unfinished.clear)
_exit.before_abrupt_exit.append(wait)
