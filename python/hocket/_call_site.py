# SPDX-License-Identifier: Apache-2.0
"""Finds the line of the user's program that makes a call.

find() does what hk_tool_python_site_add does, without a call of the library for each frame.
"""

from __future__ import annotations

import os
import sys
from types import CodeType, FrameType
from typing import Any

from ._library import library

_PACKAGES = "-packages/"
_SKIPPED, _C10D, _PACKAGE, _USER = range(4)  # hk_python_file
_MAX_LINES = 4096


def set_folders() -> None:
    """Tells the library which files are not the user's."""
    files = os.__file__, __file__, getattr(sys.modules.get("torch"), "__file__", None) or ""
    folders = (os.path.join(os.path.dirname(file), "").encode(errors="replace") for file in files)
    library().hold.hk_tool_python_folders(*folders)


class _Kinds(dict[str, int]):
    def __missing__(self, path: str) -> int:
        kind = library().hold.hk_tool_python_file(path.encode(errors="replace"))
        return self.setdefault(path, kind)


_kinds = _Kinds()
_lines: dict[tuple[int, int], tuple[bytes, CodeType]] = {}  # the code keeps its id in use
_last: object = None


def _frame_text(frame: FrameType, path: str) -> bytes:
    text = f"{path.rpartition(_PACKAGES)[2]}:{frame.f_lineno} in {frame.f_code.co_name}"
    return text.encode(errors="replace")


def find(frame: FrameType | None) -> tuple[str, bytes]:
    """Returns the function of torch.distributed that the program has called, if any, and its line.

    A line in an installed package, such as a trainer, is followed by the user's own.
    """
    function, in_package = "", b""
    while frame is not None:
        code = frame.f_code
        if not (kind := _kinds[code.co_filename]):
            pass
        elif kind == _USER:
            if (known := _lines.get(key := (id(code), frame.f_lasti))) is None:
                if len(_lines) > _MAX_LINES:
                    _lines.clear()
                known = _lines[key] = _frame_text(frame, os.path.basename(code.co_filename)), code
            return function, in_package + b", from " + known[0] if in_package else known[0]
        elif not in_package and kind == _C10D:
            function = code.co_name
        elif not in_package:
            in_package = _frame_text(frame, code.co_filename)
        frame = frame.f_back
    return function, in_package


def record(handle: Any) -> None:
    """Tells the library who has called the calling method of ``handle``."""
    global _last
    try:
        site = find(sys._getframe(2)), handle.identity
    except ValueError:  # native code has called it
        site = ("", b""), handle.identity
    if site != _last or handle.backend is not None:
        _last = site
        handle.lib.hold.hk_tool_call_site(handle.at, site[0][0].encode(), b"", site[0][1])
