# SPDX-License-Identifier: Apache-2.0
"""Announces ``os._exit(0)`` to the other ranks, and records any other exit code.

Forked workers of multiprocessing end that way. It runs no exit handler and raises no audit event,
and on another host it would look like SIGKILL. So the function is wrapped.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Callable
from typing import NoReturn

from ._library import library

before_clean_exit: list[Callable[[], None]] = []  # before os._exit(0) alone, and first
# Run before os._exit(0), and before an uncaught exception is reported to the other ranks.
before_abrupt_exit: list[Callable[[], None]] = []
before_error_exit: list[Callable[[], None]] = []  # before os._exit with another code


def prepare_abrupt_exit() -> None:
    for hook in before_abrupt_exit:
        hook()


class _Exit:
    """Unlike a Python function, and like the original, it does not bind as a class attribute."""

    def __init__(self, original: Callable[[int], NoReturn]) -> None:
        functools.update_wrapper(self, original)
        self._original, self.__module__ = original, "os"

    def __call__(self, status: int) -> NoReturn:
        try:
            if status == 0:
                for hook in before_clean_exit:
                    hook()
                prepare_abrupt_exit()
                library().hold.hk_announce_exit()
            else:
                for hook in before_error_exit:
                    hook()
                library().hold.hki_flight_files_exit(status)
        finally:
            self._original(status)

    def __reduce__(self) -> str:
        return "_exit"


@functools.cache
def install() -> None:
    """Wraps os._exit, once. In a process without communicators the wrapper changes nothing."""
    os._exit = _Exit(os._exit)
