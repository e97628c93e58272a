# SPDX-License-Identifier: Apache-2.0
"""An uncaught exception in one line: the other ranks' errors and `hocket run` give it as the reason
why this rank ended.

Limit: hocket why often lacks the line of a sys.exit. It also lacks an exception that the program,
or Hydra, has caught before that.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import pickle
import re
import sys
import traceback
from collections.abc import Callable
from types import TracebackType

from . import _call_site, _exit
from ._library import library

_LONGEST = 104  # bytes that the library passes on, after "ended with "
_LONGEST_RECORDED = 287  # hk_flight_history.message
_watched_by = 0  # the process that called watch() last
_previous_hook = sys.excepthook
_from_runner: BaseException | None = None
# Set by _handle. While it returns true, the report is left to the last exit handler.
must_defer: Callable[[], object] = bool
deferred: list[bytes] = []
_error_file = ""  # where torch.multiprocessing.spawn puts the exception of this process


def watch() -> None:
    """From now on the exception that ends this process is told."""
    global _watched_by, _previous_hook, _error_file
    if not _watched_by:
        _previous_hook, sys.excepthook = sys.excepthook, _hook
        atexit.register(_tell)
        _exit.before_error_exit.append(_note_spawned)
    _watched_by = os.getpid()
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_globals.get("__name__") == "torch.multiprocessing.spawn":
            _error_file = frame.f_locals.get("error_file", "")
            break


def _hook(kind: type[BaseException], exception: BaseException, trace: TracebackType | None) -> None:
    """A runner such as `coverage run` catches the script's exception, and only calls this hook."""
    global _from_runner
    if isinstance(exception, KeyboardInterrupt):
        library().hold.hk_python_interrupt()
    running = {id(frame) for frame, _ in traceback.walk_stack(sys._getframe())}
    for frame, _ in traceback.walk_tb(trace):
        code, is_main = frame.f_code, frame.f_globals.get("__name__") == "__main__"
        is_script = is_main and code.co_name == "<module>" and not code.co_filename.startswith("<")
        if is_script and id(frame) not in running:
            _from_runner = exception
    _previous_hook(kind, exception, trace)


def _summary(message: str) -> str:
    """Returns the first line, or all if it only introduces the others."""
    first = message.strip().partition("\n")[0]
    return " ".join(message.split()) if first.rstrip().endswith(":") else first


def _line(exception: BaseException) -> bytes:
    """``ValueError: bad batch (train.py:31)``, with the last place in the program itself."""
    kind, trace = type(exception), exception.__traceback__
    try:
        text = _summary(str(exception))
    except Exception:  # of its __str__
        text = ""
    what = f"{kind.__name__}: {text}" if text else kind.__name__
    return _with_place(what, [(f.f_code.co_filename, n) for f, n in traceback.walk_tb(trace)])


def _with_place(what: str, frames: list[tuple[str, int]]) -> bytes:
    """Takes the files and lines of a traceback, outermost first. Records what it cuts off."""
    line = _call_site.user_line(frames[::-1])
    where = _truncate(f" ({line})", _LONGEST // 2) if line else b""
    short, whole = _truncate(what, _LONGEST - len(where)), _truncate(what, _LONGEST_RECORDED)
    if short != whole:
        library().free.flight_message(whole)
    return short + where


def _truncate(text: str, limit: int) -> bytes:
    """Encodes text as a C string of at most ``limit`` bytes. Cuts out the middle, because the end
    often has the cause.
    """
    encoded = text.replace("\0", "\\x00").encode(errors="backslashreplace")
    if len(encoded) <= limit:
        return encoded
    head, tail = encoded[: limit - 3 - limit // 3], encoded[-(limit // 3) :]
    return f"{head.decode(errors='ignore')}...{tail.decode(errors='ignore')}".encode()


def _note_spawned() -> None:
    """No hook sees a worker's exception. PyTorch saves its text for the parent, and exits."""
    if not _error_file or _watched_by != os.getpid():
        return
    with contextlib.suppress(Exception), open(_error_file, "rb") as file:
        if os.fstat(file.fileno()).st_uid != os.geteuid():  # its folder is open to all users
            return
        text = re.split(r"(?:\A|\n\n)Traceback .*\n", pickle.load(file))[-1]
        stack, kind, message = re.split(r"(?m)^([^\s:]+)", text, maxsplit=1)
        frames = [(p, int(n)) for p, n in re.findall(r'(?m)^  File "(.*)", line (\d+)', stack)]
        what = _summary(kind.rpartition(".")[2] + message)
        library().free.flight_exception(_with_place(what, frames))


def note_current() -> None:
    """Writes the exception in flight to the flight record, for calls in ``finally``."""
    kind, exception, _ = sys.exc_info()
    if exception is None:
        return
    library().hold.hk_python_check_interrupt(False)
    if isinstance(exception, GeneratorExit) or (kind is SystemExit and not any(exception.args)):
        return
    library().free.flight_exception(_line(exception))


def report(exception: BaseException) -> None:
    """Tells the other ranks that this exception ends the process."""
    _exit.prepare_abrupt_exit()
    if must_defer():
        deferred.append(_line(exception))
    else:
        library().free.hk_fail(_line(exception))


def _tell() -> None:
    # An interactive interpreter has gone on. A forked child has no part in the job.
    if hasattr(sys, "ps1") or _watched_by != os.getpid():
        return
    _note_spawned()
    if _from_runner is not None:
        return report(_from_runner)
    # Python keeps the uncaught exception here. pytest and IPython put caught ones there too.
    trace, exception = getattr(sys, "last_traceback", None), getattr(sys, "last_value", None)
    if trace and exception is not None and trace.tb_frame.f_back is None:
        if trace.tb_frame.f_code.co_name in ("<module>", "_run_module_as_main"):
            report(exception)
