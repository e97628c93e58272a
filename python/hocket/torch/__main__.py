# SPDX-License-Identifier: Apache-2.0
"""python -m hocket.torch build: compiles the native backend ahead of time, as for an image."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from .._errors import Error
from .extension import _build


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m hocket.torch")
    build = parser.add_subparsers(dest="command", required=True).add_parser(
        "build",
        help="compile the native backend, and print its path",
        description="Compiles the native PyTorch backend into site-packages if that is "
        f"writable, or else into the user's cache. {_build.CACHE_VARIABLE} overrides both.",
    )
    build.add_argument("--output", type=Path, metavar="FOLDER", help="put a copy there instead")
    try:
        print(_build.store(parser.parse_args().output))
    except (_build.BuildError, Error) as error:
        cause = _build.explain(error) if isinstance(error, _build.BuildError) else error
        print(f"hocket: the native backend is unavailable: {cause}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
