# SPDX-License-Identifier: Apache-2.0
"""The job identity that launchers offer: see src/bootstrap/launchers/identity.h."""

from __future__ import annotations

import ctypes

from ._library import library

_IDENTITY_BYTES = 392
_CONFLICT_BYTES = 192
NONE = bytes(_IDENTITY_BYTES)


def read(rank: int, ranks: int) -> bytes:
    """Returns the identity of this process, which is ``rank`` of the job's ``ranks``."""
    identity = ctypes.create_string_buffer(_IDENTITY_BYTES)
    library().hold.hki_identity_read(rank, ranks, identity)
    return identity.raw


def conflict(own: bytes, peer: bytes) -> str:
    """Returns "" for ranks of one job, else both identities and the remedy."""
    if len(peer) != _IDENTITY_BYTES:
        return "another version of hocket: use the same release on all ranks"
    text = ctypes.create_string_buffer(_CONFLICT_BYTES)
    library().hold.hki_identity_conflict(own, peer, text)
    return text.value.decode()
