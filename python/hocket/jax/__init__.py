# SPDX-License-Identifier: Apache-2.0
"""Runs JAX's collectives between CPU devices on hocket: see docs/guides/jax.md.

HOCKET_JAX=1 hocket run -n 4 -- python train.py

Calls match only if they are the same instruction of functions with the same name. Main threads that
call different functions on one group of devices get an error after about 5 seconds. A worker waits
until the timeout instead, since a slow thread may still match its call. For `hocket why`, a process
that exits early is late while it waits in JAX's shutdown barrier.
"""

from __future__ import annotations

import contextlib
import os

from . import _plugin, _private

__all__ = ["enable", "module_counts"]


def enable(force: bool = False) -> None:
    """Does what HOCKET_JAX=1 does. All processes call it, before JAX first uses a device.

    If JAX is too old or fails the self-test, it only warns. ``force`` skips both checks.
    """
    _plugin.enable(force)


def module_counts() -> dict[str, int]:
    """Returns how many compiled modules communicate by "hocket", and how many stayed on "gloo".

    Modules from the persistent compilation cache are not counted.
    """
    return dict(_plugin.module_counts)


if "HOCKET_LAUNCH" in os.environ:
    # On a release without these names, JAX asks for the arguments as usual.
    with contextlib.suppress(ImportError, AttributeError):
        _private.register_launcher()
