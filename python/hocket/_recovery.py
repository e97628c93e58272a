# SPDX-License-Identifier: Apache-2.0
"""Shrinks and grows a Handle, for Comm and for hocket.torch. The caller destroys the old one."""

from __future__ import annotations

import ctypes
import operator
import os
from collections.abc import Callable
from typing import NamedTuple

from . import _errors, _threads, _variables
from ._handle import Handle
from ._library import Config, Id, check

_POLL_SECONDS = 0.05
_INT_BITS = 31


class Agreement(NamedTuple):
    """What the ranks of a shrunk communicator have agreed on."""

    least: int  # the lowest step
    most: int  # the highest step
    newest: int  # the first rank of the new communicator whose step is `most`
    old_ranks: tuple[int, ...]  # each new rank's rank in the old communicator


class _CAgreement(ctypes.Structure):
    """hk_agreement."""

    _fields_ = (
        ("size", ctypes.c_size_t),
        ("least", ctypes.c_uint64),
        ("most", ctypes.c_uint64),
        ("newest", ctypes.c_int),
        ("old_ranks", ctypes.c_void_p),
    )


def check_unsigned(what: str, value: int, bits: int = _INT_BITS) -> None:
    """Raises Invalid for a value that ctypes would truncate."""
    if not hasattr(value, "__index__") or not 0 <= operator.index(value) < 2**bits:
        raise _errors.Invalid(f"{what} is {value!r}: pass an integer from 0 to 2**{bits} - 1")


def parse_id(what: str, data: bytes) -> Id:
    if not isinstance(data, (bytes, bytearray)) or len(data) != ctypes.sizeof(Id):
        raise _errors.Invalid(f"{what} is not 128 bytes: pass a result of hocket.create_id()")
    return Id.from_buffer_copy(data)


def _replace(old: Handle, call: Callable[[int], int]) -> Handle | None:
    """Runs ``call(address of an hk_comm *)`` in a thread, so that Ctrl-C can abort ``old``."""
    new = ctypes.c_void_p()
    errors: list[BaseException] = []

    def body() -> None:
        try:
            with old._lock:  # keeps destroy() out
                if not old.at:
                    raise old.gone()
                check(call(ctypes.addressof(new)), old.errors)
        except BaseException as e:  # raised again by the caller
            errors.append(e)

    done = _threads.start(body)
    try:
        done.wait()
    except BaseException:
        while not done.is_set:
            old.abort()  # repeated, because a shrink ignores those from before its start
            done.wait(_POLL_SECONDS)
        if new.value:
            Handle(new.value).destroy(0.0)
        raise
    if errors:
        raise errors.pop()
    return Handle(new.value, old.errors) if new.value else None


def shrink(old: Handle, step: int) -> tuple[Handle, Agreement]:
    check_unsigned(f"rank {old.rank}: shrink: step", step, 64)
    ranks = (ctypes.c_int * old.ranks)()
    out = _CAgreement(ctypes.sizeof(_CAgreement), old_ranks=ctypes.addressof(ranks))
    new = _replace(old, lambda at: old.lib.free.hk_comm_shrink(old.at, step, at, out))
    assert new is not None
    return new, Agreement(out.least, out.most, out.newest, tuple(ranks[: new.ranks]))


def grow(old: Handle, ranks: int, comm_id: bytes | None, init_timeout: float | None) -> Handle:
    check_unsigned(f"rank {old.rank}: grow: ranks", ranks)
    what = f"rank {old.rank}: grow: id"
    given = None if comm_id is None else parse_id(what, comm_id)
    timeout_us = 0 if init_timeout is None else max(int(min(init_timeout * 1e6, 2**64 - 1)), 1)
    config = Config(ctypes.sizeof(Config), init_timeout_us=timeout_us)
    new = _replace(old, lambda at: old.lib.free.hk_comm_grow(old.at, ranks, given, -1, at, config))
    assert new is not None
    return new


def admit(old: Handle, max_ranks: int, variables: dict[str, str] | None = None) -> Handle | None:
    check_unsigned(f"rank {old.rank}: admit: max_ranks", max_ranks)
    if max_ranks and (old.ranks >= max_ranks or "HOCKET_JOIN_DIR" not in os.environ):
        with old._lock:  # the call sends nothing, so it needs no thread
            if old.at:
                at = ctypes.c_void_p()
                check(old.lib.free.hk_comm_admit(old.at, old.ranks, at), old.errors)
                return None
    call = _variables.overriding(variables or {})(old.lib.free.hk_comm_admit)
    return _replace(old, lambda at: call(old.at, max_ranks, at))
