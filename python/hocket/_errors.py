# SPDX-License-Identifier: Apache-2.0
"""Failures as exceptions: one class a status of hocket.h, all of them :class:`Error`.

Two branches matter to a caller. Below :class:`Broken` the communicator is unusable from then on, on
every rank, and every later call raises the first cause again: destroy it. All others broke nothing:
communicator and peers are as they were.

The text is the library's own sentence: rank, operation, cause, remedy.
"""

from __future__ import annotations

# As is_control in src/base/escape.c, and the surrogates that stand for invalid bytes in a name.
_CONTROLS = [(0, 0x1F), (0x7F, 0x9F), (0x2028, 0x202E), (0x2066, 0x2069), (0xDC80, 0xDCFF)]
_CONTROLS += [(0xFEFF, 0xFEFF), (0xFFFE, 0xFFFF)]
_ESCAPES = {c: ascii(chr(c))[1:-1] for first, last in _CONTROLS for c in range(first, last + 1)}


def escaped(text: object) -> str:
    """Returns the text with escape sequences for the characters that control a terminal."""
    return str(text).translate(_ESCAPES)


class Error(RuntimeError):
    """Any failure of hocket. ``status`` is the number in hocket.h (negative)."""

    status: int = 0

    def __init__(self, *args: object) -> None:
        super().__init__(*(escaped(a) if isinstance(a, str) else a for a in args))


class Invalid(Error, ValueError):
    """An argument is wrong; the text names it."""

    status = -1


class Unsupported(Error):
    """A right call that this build or the forced algorithm cannot do."""

    status = -2


class OutOfMemory(Error, MemoryError):
    """An allocation failed before the operation started."""

    status = -3


class WaitExpired(Error, TimeoutError):
    """The limit given to ``wait`` passed. The operation goes on, and so does the communicator."""

    status = -4


class Forked(Error):
    """A communicator of the parent was used in a child of ``fork``."""

    status = -5


class SystemFailure(Error):
    """A system call failed before the operation started, or the library cannot be loaded here."""

    status = -6


class BootFailed(Error):
    """Ranks could not meet: no communicator was made."""

    status = -7


class Broken(Error):
    """The communicator is broken, for good and on all ranks."""


class Timeout(Broken, TimeoutError):
    """The time limit of an operation passed."""

    status = -20


class Mismatch(Broken):
    """Ranks called different operations; the text has both calls."""

    status = -21


class PeerLost(Broken):
    """A rank died, or was silent beyond the heartbeat timeout."""

    status = -22


class PeerLeft(PeerLost):
    """A rank destroyed its communicator while others still needed it."""

    status = -23


class Aborted(Broken):
    """``abort`` was called on some rank."""

    status = -24


class Corrupt(Broken):
    """A peer sent bytes that cannot be right."""

    status = -25


class NoQuorum(Broken):
    """``shrink`` reached too few ranks, or the others have excluded this one."""

    status = -26


BY_STATUS: dict[int, type[Error]] = {
    c.status: c for base in (Error, Broken, PeerLost) for c in base.__subclasses__() if c.status
}
