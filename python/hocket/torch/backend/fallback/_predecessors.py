# SPDX-License-Identifier: Apache-2.0
"""Makes an operation follow the earlier ones that _accesses.py has found, without blocking its
call. Work in extension/native/work.hpp does the same.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable, Sequence

import torch

from ...._handle import Handle
from ...._library import Options
from ...._request import Request
from .._background import BackgroundRequest
from ._accesses import Call

_LOCK_SECONDS = 0.001


class Gate:
    """An event that keeps operations from starting."""

    def __init__(self, handle: Handle) -> None:
        self._hold, self._event = handle.lib.hold, ctypes.c_void_p()
        if status := self._hold.hk_event_create(ctypes.addressof(self._event)):
            raise handle.error(status)

    def add_to(self, options: Options) -> None:
        options.after, options.after_count = ctypes.addressof(self._event), 1

    def open(self) -> None:
        self._hold.hk_event_record(self._event.value)

    def __del__(self) -> None:
        self._hold.hk_event_destroy(self._event.value)


def _wait(request: Request) -> None:
    """Unlike Request.wait, it does not count as a thread of the program that is blocked."""
    request.rest()
    if failure := request.failure():
        raise failure


def _note_holding_back(request: Request) -> None:
    """Skips a request in which another thread is blocked."""
    if request._lock.acquire(True, _LOCK_SECONDS):
        try:
            request._handle.lib.hold.hk_tool_request_holds_back(request._frame.slot.value)
        finally:
            request._lock.release()


def follow(
    handle: Handle,
    call: Call,
    gate: Gate | None,
    issued: Request | None,
    post: Callable[[], None] | None,
) -> Request:
    """Returns the request that stands for ``issued``, its inputs' copies and ``post``."""
    predecessors = [p.request if isinstance(p, Call) else p for p in call.predecessors]
    for earlier in predecessors if call.accesses else ():
        _note_holding_back(earlier)

    def steps() -> None:
        try:
            for earlier in predecessors:
                _wait(earlier)
            with torch.inference_mode():
                for copy in call.copies:
                    copy()
        except Exception:
            # Without valid inputs it must not run, and only an abort releases its peers.
            if gate and not (issued and issued.poll()):
                handle.abort()
            if issued:
                issued.rest()
            raise
        if gate:
            gate.open()
        if issued:
            _wait(issued)
        if post:
            with torch.inference_mode():
                post()

    request = BackgroundRequest(handle, steps)
    request.is_collective, request.sends = False, bool(issued and issued.sends)
    return request


def join(handle: Handle, requests: Sequence[Request]) -> Request:
    """Returns a request that is finished when all of these are."""
    call = Call(handle, ())
    call.predecessors += requests
    return requests[0] if len(requests) == 1 else follow(handle, call, None, None, None)
