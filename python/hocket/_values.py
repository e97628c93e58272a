# SPDX-License-Identifier: Apache-2.0
"""Parses what users type with the library's parsers, so that C and Python accept the same."""

from __future__ import annotations

import ctypes
import functools
import math
import os
from collections.abc import Iterable

from ._library import library, unquote


def getenv(variable: str) -> str:
    """Returns the value that the library sees, or "" if the variable is unset."""
    return unquote(os.environ.get(variable, ""))


def _encode(text: str) -> bytes:
    return unquote(text).replace("\0", "?").encode(errors="replace")


def name_among(text: str, names: Iterable[str]) -> str:
    """Returns the name that ``text`` spells, or else ``text``."""
    spells = library().hold.hki_name_is
    return next((name for name in names if spells(_encode(text), name.encode())), text)


def size(text: str) -> int:
    """Returns the bytes of a size such as "1.5 MiB". Raises ValueError."""
    value = ctypes.c_uint64()
    if not library().hold.hki_parse_size(_encode(text), value):
        raise ValueError(f"{text!r} is not a size such as 64, 4K, 16M or 1G")
    return value.value


def switch(text: str) -> bool | None:
    """Returns whether the text says on or off, or None if it says neither."""
    hold, encoded = library().hold, _encode(text)
    return True if hold.hki_is_on(encoded) else False if hold.hki_is_off(encoded) else None


def is_on(variable: str) -> bool:
    """Returns whether a switch in the environment is on."""
    text = os.environ.get(variable)
    return bool(text and switch(text))


def seconds(variable: str) -> float | None:
    """Returns the timeout that a variable sets, infinite for "off"; None if unset or invalid."""
    text, us = os.environ.get(variable, ""), ctypes.c_uint64()
    if name_among(text, ["off"]) == "off":
        return math.inf
    return us.value / 1e6 if library().hold.hki_parse_time(_encode(text), us) else None


def choice(variable: str, text: str | None = None) -> str | None:
    """Returns the choice that ``text``, or else the environment, makes; None if it is invalid."""
    if text is None:
        text = getenv(variable) or "default"
    found: bytes | None = library().hold.setting_choice(variable.encode(), _encode(text))
    return found.decode() if found else None


@functools.lru_cache
def wire_name(text: str) -> str:
    """Returns the canonical name of a wire format, or else ``text``."""
    found: bytes | None = library().hold.hki_wire_name(_encode(text))
    return found.decode() if found else text
