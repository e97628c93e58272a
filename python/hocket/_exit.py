# SPDX-License-Identifier: Apache-2.0
"""Announces ``os._exit(0)`` to the other ranks.

Forked workers of multiprocessing end that way. It runs no exit handler and raises no audit event,
and on another host it would look like SIGKILL. So the function is wrapped.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Callable
from typing import NoReturn

from ._library import library

# Run before os._exit(0), and before an uncaught exception is reported to the other ranks.
before_abrupt_exit: list[Callable[[], None]] = []


def prepare_abrupt_exit() -> None:
    for hook in before_abrupt_exit:
        hook()


@functools.cache
def install() -> None:
    """Wraps os._exit, once. In a process without communicators the wrapper changes nothing."""
    original, announce = os._exit, library().hold.hk_announce_exit

    def announce_and_exit(status: int) -> NoReturn:
        try:
            if status == 0:
                prepare_abrupt_exit()
                announce()
        finally:
            original(status)

    # Pickle finds a function by these names.
    announce_and_exit.__module__, announce_and_exit.__qualname__ = "os", "_exit"
    os._exit = announce_and_exit
