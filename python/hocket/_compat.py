# SPDX-License-Identifier: Apache-2.0
"""Keeps the exception handlers of programs written for release 0.1 working."""

from __future__ import annotations

import functools

from ._errors import Error, PeerLeft, PeerLost


def exception(errors: dict[int, type[Error]], status: int, text: str) -> Error:
    """Returns the exception for a failed call. ``errors`` maps a status to its class.

    An uncaught exception on another rank raised PeerLeft in 0.1 and PeerLost in 0.2, so it is both.
    The library tells it from a crash only by the message.
    """
    if status == PeerLost.status and ") ended with " in text:
        return _peer_failed(errors[PeerLeft.status], errors[status], text)
    return errors.get(status, Error)(text)


def _peer_failed(left: type, lost: type, *args: object) -> Error:
    return _combined_class(left, lost)(*args)


@functools.cache
def _combined_class(left: type[Error], lost: type[Error]) -> type[Error]:
    def reduce(self: Error) -> tuple[object, ...]:  # pickle cannot find the class by its name
        return _peer_failed, (left, lost, *self.args), self.__dict__

    members = {"status": lost.status, "__module__": lost.__module__, "__reduce__": reduce}
    return type(lost.__name__, (left, lost), members)
