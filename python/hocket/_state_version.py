# SPDX-License-Identifier: Apache-2.0
"""Version check for stored training state. A state without a version has version 1."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ._errors import Invalid


def check_version(owner: str, state: Mapping[str, Any], newest: int) -> None:
    """Raises Invalid unless the version of ``state`` is between 1 and ``newest``."""
    version = state.get("version", getattr(state, "_metadata", {}).get("version", 1))
    if version not in range(1, newest + 1):
        raise Invalid(
            f"{owner}: the state has format version {version!r}, and this hocket reads versions up "
            f"to {newest}: upgrade hocket"
        )
