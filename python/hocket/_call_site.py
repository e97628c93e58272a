# SPDX-License-Identifier: Apache-2.0
"""Tells the library the stack with which the user's program makes a call.

A Python without the GIL records no stacks, since that of a running thread cannot be read safely.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
import sys
import traceback
from collections.abc import Iterable

from ._library import library

_MAX_SITES = 512
_ENTRY_POINT = rb"from ([\w.]+) import \w+\s+(?:if __name__|sys\.exit\()"
_sites: dict[int, tuple[bytearray, object]] = {}  # with their code, whose addresses are in the key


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
    library().hold.hki_python_set_folders(*folders, _installed_program())


def _site_of(frames: Iterable[tuple[str, int, str]]) -> bytearray:
    site = bytearray(library().binding.SITE_BYTES)
    add = functools.partial(library().hold.hk_python_site_add, site)
    for path, line, function in frames:
        add(path.encode(errors="replace"), line or 0, function.encode(errors="replace"))
    add(None, 0, None)
    return site


def user_line(frames: Iterable[tuple[str, int]]) -> str:
    """Returns "train.py:31", or "". Takes files and lines, innermost first."""
    set_folders()
    site = _site_of((path, number, "") for path, number in frames)
    line = site[library().binding.SITE_LINE_OFFSET :].partition(b"\0")[0]
    return line.decode(errors="replace").rpartition(", from ")[2].removesuffix(" in ")


def site(key: int) -> tuple[bytearray, object]:
    """Returns the caller's hk_call_site, whose stack has this key, and that stack's code."""
    if known := _sites.get(key):
        return known
    frames = [(f.f_code, line) for f, line in traceback.walk_stack(sys._getframe(1)) if key]
    new = _site_of((code.co_filename, line, code.co_name) for code, line in frames)
    if len(_sites) > _MAX_SITES:
        _sites.clear()
    return _sites.setdefault(key, (new, frames))
