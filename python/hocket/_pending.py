# SPDX-License-Identifier: Apache-2.0
"""Tells a thread's own pending calls from those of other threads, for which no teardown waits.

A server's thread may wait for its next command for ever, and a watchdog ends a group because the
main thread hangs in it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from . import _threads


class Call(NamedTuple):
    """The native backend returns tuples of this form. Threads are given by their identifiers."""

    is_send: bool
    is_collective: bool
    issuer: int
    waiter: int  # a thread that is blocked in it, or 0


def own(calls: Iterable[Call]) -> list[Call]:
    """The main thread also owns those of threads that have ended, or that run no Python code."""
    this, inherits = _threads.get_ident(), _threads.is_main()
    running = set(_threads.frames())  # a frame that refers to itself would keep its callers'
    return [
        call
        for call in calls
        if not call.waiter and (call.issuer == this or (inherits and call.issuer not in running))
    ]
