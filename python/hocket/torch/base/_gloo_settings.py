# SPDX-License-Identifier: Apache-2.0
"""Gloo's environment variables, which apply where hocket replaces it."""

from __future__ import annotations

import contextlib
import socket
import warnings
from collections.abc import Iterator

from ... import _values
from ..._errors import Error, escaped
from .._errors import Invalid
from ._behavior import Behavior

_IFNAME, _GLOO_IFNAME = "HOCKET_SOCKET_IFNAME", "GLOO_SOCKET_IFNAME"
_SECURITY = "HOCKET_SECURITY"
_TLS = "GLOO_DEVICE_TRANSPORT=TCP_TLS"


def check_tls(rank: int) -> bool:
    """Returns whether the program asks Gloo for TLS. Raises Invalid if hocket would not encrypt."""
    if _values.getenv("GLOO_DEVICE_TRANSPORT") != "TCP_TLS":
        return False
    if (level := _values.choice(_SECURITY)) in ("secret", "off"):
        raise Invalid(
            f"rank {rank}: {_TLS} asks for encryption, but {_SECURITY}={level} has none: "
            f"set {_SECURITY}=private, or unset one of them"
        )
    return True


def connects_lazily() -> bool:
    """Returns whether Gloo would create a group without waiting for its other ranks."""
    return _values.getenv("TORCH_GLOO_LAZY_INIT").lower() in ("1", "y", "yes", "t", "true")


@contextlib.contextmanager
def translated(behavior: Behavior, rank: int) -> Iterator[dict[str, str]]:
    """Gives hocket's variables that stand for Gloo's, if those apply. Raises Invalid.

    Errors of the block then name Gloo's.
    """
    variables = {**_interfaces(rank), **_encryption(rank)} if behavior.reads_gloo_variables else {}
    try:
        yield variables
    except Error as error:
        if _IFNAME in variables:
            error.args = (str(error).replace(f"{_IFNAME}==", f"{_GLOO_IFNAME}="),)
        if _SECURITY in variables and _SECURITY in str(error):
            error.args = (f"{error} ({_TLS} means {_SECURITY}=private)",)
        raise


def _interfaces(rank: int) -> dict[str, str]:
    names = _values.getenv(_GLOO_IFNAME)
    if len(names) < 2 or _values.getenv(_IFNAME):  # Gloo ignores short ones
        return {}
    known = [name for _, name in socket.if_nameindex()]
    if missing := [name for name in names.split(",") if name.partition(":")[0] not in known]:
        raise Invalid(
            f"rank {rank}: {_GLOO_IFNAME}={names}: there is no interface {missing[0]}: "
            f"choose from {', '.join(known)}, or unset it"
        )
    return {_IFNAME: f"={names}"}


def _encryption(rank: int) -> dict[str, str]:
    if (name := _values.getenv("GLOO_DEVICE_TRANSPORT") or "TCP") not in ("TCP", "TCP_TLS"):
        text = f"hocket ignores GLOO_DEVICE_TRANSPORT={name}: for encryption, set it to TCP_TLS"
        warnings.warn(escaped(text), stacklevel=1)
    return {_SECURITY: "private"} if check_tls(rank) else {}
