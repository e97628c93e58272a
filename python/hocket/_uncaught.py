# SPDX-License-Identifier: Apache-2.0
"""An uncaught exception in one line: the other ranks' errors and `hocket run` give it as the reason
why this rank ended.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import os
import sys
import threading
import traceback
from collections.abc import Callable
from types import TracebackType
from typing import Any, NoReturn

from . import _call_site, _exit
from ._library import library

_LONGEST = 104  # bytes that the library passes on, after "ended with "
_watched_by = 0  # the process that called watch() last
_previous = sys.excepthook
_reason = b""


def watch() -> None:
    """From now on the exception that ends this process is told. Other hooks run as before."""
    global _watched_by, _previous
    if not _watched_by:
        _previous, sys.excepthook = sys.excepthook, _hook
        atexit.register(_tell)
        sys.exit = _recording_exit(sys.exit)
    _watched_by = os.getpid()


def _recording_exit(original: Callable[[Any], NoReturn]) -> Any:
    """No hook sees a SystemExit, and the exit code is known only after the communicators' end."""

    @functools.wraps(original)
    def record_and_exit(status: object = None, /) -> NoReturn:
        is_main = (
            _watched_by == os.getpid() and threading.current_thread() is threading.main_thread()
        )
        if is_main and isinstance(status, (int, str)) and status and sys.exc_info()[0] is None:
            code = int(status) if isinstance(status, int) else 1
            line = _call_site.find(sys._getframe())[1].rpartition(b" in ")[0]
            library().free.hk_tool_flight_exception(b"exit code %d (%s)" % (code, line))
        original(status)

    return record_and_exit


def _hook(kind: type[BaseException], exception: BaseException, trace: TracebackType | None) -> None:
    global _reason
    if not hasattr(sys, "ps1"):  # an interactive interpreter goes on
        try:
            _reason = _line(kind, exception, trace)
        except Exception:  # of its __str__; what follows prints the exception itself
            _reason = kind.__name__.encode()
    _previous(kind, exception, trace)


def _line(
    kind: type[BaseException], exception: BaseException, trace: TracebackType | None
) -> bytes:
    """``ValueError: bad batch (train.py:31)``, with the last place in the program itself."""
    text = str(exception).strip().partition("\n")[0]
    what = f"{kind.__name__}: {text}" if text else kind.__name__
    installed = os.path.dirname(os.__file__), os.path.dirname(__file__)
    places = [
        f" ({os.path.basename(frame.f_code.co_filename)}:{line})"
        for frame, line in traceback.walk_tb(trace)
        if not frame.f_code.co_filename.startswith(installed)
        and "-packages" not in frame.f_code.co_filename
    ]
    where = _truncate(places[-1], _LONGEST // 2) if places else b""
    return _truncate(what, _LONGEST - len(where)) + where


def _truncate(text: str, limit: int) -> bytes:
    """Encodes text as a C string of at most ``limit`` bytes, and marks a cut."""
    encoded = text.replace("\0", "\\x00").encode(errors="backslashreplace")
    cut = encoded[: limit - 3].decode(errors="ignore").encode() + b"..."
    return encoded if len(encoded) <= limit else cut


def note_current() -> None:
    """Writes the exception in flight to the flight record, for calls in ``finally``."""
    kind, exception, trace = sys.exc_info()
    if kind is None or exception is None:
        return
    if isinstance(exception, GeneratorExit) or (kind is SystemExit and not any(exception.args)):
        return
    with contextlib.suppress(Exception):  # of its __str__
        library().free.hk_tool_flight_exception(_line(kind, exception, trace))


def _tell() -> None:
    # Only now is it certain that the process ends. A forked child has no part in the job.
    if _reason and _watched_by == os.getpid():
        _exit.prepare_abrupt_exit()
        library().free.hk_fail(_reason)
