# SPDX-License-Identifier: Apache-2.0
"""The ``hocket`` command that came with the package: run, perf, plan, trace, info."""

from __future__ import annotations

import os
import sys

from ._library import packaged
from ._values import getenv


def _conda_libcrypto() -> str | None:
    """Returns the libcrypto that conda's Python finds by its RPATH, which the command lacks."""
    paths = (f"{sys.base_prefix}/lib/libcrypto.so.{version}" for version in ("3", "4", "1.1"))
    is_conda = os.path.isdir(f"{sys.base_prefix}/conda-meta")
    return next(filter(os.path.exists, paths), None) if is_conda else None


def main() -> None:
    """Becomes the command; returns only if it is not there, with exit code 127."""
    path = packaged().parent.parent / "bin" / "hocket"
    defaults = {"HOCKET_PYTHON": sys.executable, "HOCKET_LIBCRYPTO": _conda_libcrypto()}
    added = {name: value for name, value in defaults.items() if value and not getenv(name)}
    try:
        os.execve(path, ["hocket", *sys.argv[1:]], {**os.environ, **added})
    except OSError as e:
        print(f"hocket: {path}: {e.strerror}", file=sys.stderr)
        sys.exit(127)
