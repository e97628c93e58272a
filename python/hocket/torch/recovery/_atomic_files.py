# SPDX-License-Identifier: Apache-2.0
"""Atomic writes: a file is complete or absent, whenever the process or its host dies."""

from __future__ import annotations

import os
import shutil
from pathlib import Path


def _flush(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def publish(partial: Path, path: Path) -> None:
    """Gives a completely written file or folder its final name."""
    for part in *partial.rglob("*"), partial:
        _flush(part)
    replaced = partial.with_name(f"{partial.name}.replaced")
    if path.is_dir():
        path.rename(replaced)
    partial.replace(path)
    _flush(path.parent)  # before the caller deletes an older one
    shutil.rmtree(replaced, ignore_errors=True)
