# SPDX-License-Identifier: Apache-2.0
"""A thread that writes the program's stack to the flight record while it makes no calls."""

from __future__ import annotations

import contextlib
import gc
import os
import signal
import sys
import threading
import traceback

from . import _call_site
from ._library import library

_INTERVAL_SECONDS = 0.25
_INNER_FRAMES, _OUTER_FRAMES = 12, 6
_running: list[tuple[threading.Thread, threading.Event]] = []


def _describe(native_id: int) -> tuple[bytes, bytes, bytes]:
    """Returns a thread's activity if the stack shows it, the user's line, and the stack."""
    ident = next((t.ident for t in threading.enumerate() if t.native_id == native_id), None)
    # No variable holds the result: it contains this frame, and would keep all others alive.
    if (top := sys._current_frames().get(ident or 0)) is None:
        return b"", b"", b""
    lines = [_call_site.frame_text(f, f.f_code.co_filename) for f, _ in traceback.walk_stack(top)]
    is_loading = any(b"/dataloader.py:" in text and b"_get_data" in text for text in lines)
    activity = b"waiting for a DataLoader worker" if is_loading else b""
    if any(b"/pdb.py:" in text for text in lines):
        activity = b"in the debugger"
    if len(lines) > _INNER_FRAMES + _OUTER_FRAMES + 1:
        lines[_INNER_FRAMES:-_OUTER_FRAMES] = [b"..."]
    return activity, _call_site.find(top)[1], b"\n".join(lines)


def _record_stack(native_id: int) -> None:
    if all(thread.native_id != native_id for thread in threading.enumerate()):
        native_id = threading.main_thread().native_id or 0
    # Before Python 3.12 a collection can start inside these functions, and deadlock there.
    if pauses := sys.version_info < (3, 12) and gc.isenabled():
        gc.disable()
    try:
        activity, line, stack = _describe(native_id)
    finally:
        if pauses:
            gc.enable()
    # A worker of multiprocessing has no other line while it cleans up, as after Ctrl-C.
    if line and not stack.endswith(b" in spawn_main\n" + line):
        is_main = native_id == threading.main_thread().native_id  # its id is stale after a fork
        library().free.hk_tool_monitor_stack(
            os.getpid() if is_main else native_id, activity, line, stack
        )


def _run(stopped: threading.Event) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        while not stopped.wait(_INTERVAL_SECONDS):
            if native_id := library().free.hk_tool_monitor():
                _record_stack(native_id)
    finally:
        library().free.hk_tool_monitor_stop()


def start() -> None:
    if not library().free.hk_tool_monitor_start() or _running:
        return
    stopped = threading.Event()
    thread = threading.Thread(target=_run, args=[stopped], name="hocket-monitor", daemon=True)
    _running.append((thread, stopped))
    try:
        thread.start()
    except RuntimeError:  # the process may start no thread
        library().free.hk_tool_monitor_stop()


def stop() -> None:
    with contextlib.suppress(IndexError, RuntimeError):  # there is none, or it is this thread
        thread, stopped = _running.pop()
        stopped.set()
        thread.join(1.0)


os.register_at_fork(after_in_child=_running.clear)
