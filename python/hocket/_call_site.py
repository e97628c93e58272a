# SPDX-License-Identifier: Apache-2.0
"""Tells the library the stack with which the user's program makes a call.

A Python without the GIL records no stacks, since that of a running thread cannot be read safely.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import os
import re
import sys
import traceback
from collections.abc import Iterable
from typing import Any

from ._library import library

_MAX_SITES = 512
_ENTRY_POINT = rb"from ([\w.]+) import \w+\s+(?:if __name__|sys\.exit\()"
_sites: dict[int, tuple[int, object]] = {}  # with their code, whose addresses are in the key


class _Site(ctypes.Structure):
    """hk_python_site"""

    _fields_ = (
        ("function", ctypes.c_char * 32),
        ("line", ctypes.c_char * 160),
        ("rest", ctypes.c_uint64 * 501),
    )


def _file_of(module: str) -> bytes:
    return os.fsencode(getattr(sys.modules.get(module), "__file__", None) or "")


@functools.cache
def _installed_program() -> bytes:
    """Returns "app/" under `python -m app.train`, or under a console script of that package."""
    path = _file_of("__main__")
    if not path.endswith(b".py"):
        with contextlib.suppress(OSError), open(path, "rb") as file:
            if found := re.search(_ENTRY_POINT, file.read(1024)):
                path = _file_of(found[1].decode())
    return found[1] if (found := re.match(rb".*-packages/([^/]+/?)", path)) else b""


def set_folders() -> None:
    """Tells the library which files are not the user's."""
    files = os.__file__, __file__, getattr(sys.modules.get("torch"), "__file__", None) or ""
    folders = (os.path.join(os.path.dirname(file), "").encode(errors="replace") for file in files)
    library().hold.hk_tool_python_folders(*folders, _installed_program())


def _site_of(frames: Iterable[tuple[str, int, str]]) -> Any:
    site = _Site()
    add = functools.partial(library().hold.hk_tool_python_site_add, ctypes.byref(site))
    for path, line, function in frames:
        add(path.encode(errors="replace"), line or 0, function.encode(errors="replace"))
    add(None, 0, None)
    return site


def user_line(frames: Iterable[tuple[str, int]]) -> str:
    """Returns "train.py:31", or "". Takes files and lines, innermost first."""
    set_folders()
    line: bytes = _site_of((path, number, "") for path, number in frames).line
    return line.decode(errors="replace").rpartition(", from ")[2].removesuffix(" in ")


def site(key: int) -> tuple[int, object]:
    """Returns the address and the owner of the caller's site, whose stack has this key."""
    if known := _sites.get(key):
        return known
    frames = [(f.f_code, line) for f, line in traceback.walk_stack(sys._getframe(1)) if key]
    new = _site_of((code.co_filename, line, code.co_name) for code, line in frames)
    if len(_sites) > _MAX_SITES:
        _sites.clear()
    return _sites.setdefault(key, (ctypes.addressof(new), (new, frames)))
