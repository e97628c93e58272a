# SPDX-License-Identifier: Apache-2.0
"""Passes the values of variables to a bootstrap, which other threads then do not see."""

from __future__ import annotations

import contextlib
import ctypes
import os
from collections.abc import Iterator, Mapping

from ._library import library


@contextlib.contextmanager
def overriding(variables: Mapping[str, str]) -> Iterator[None]:
    """Calls of the library in this thread read these instead of the environment's."""
    texts = [os.fsencode(text) for pair in variables.items() for text in pair]
    pairs = (ctypes.c_char_p * (len(texts) + 1))(*texts)
    set_variables = library().hold.hki_env_override
    try:
        set_variables(pairs)
        yield
    finally:
        set_variables(None)
