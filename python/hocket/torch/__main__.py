# SPDX-License-Identifier: Apache-2.0
"""python -m hocket.torch build: compiles the native backend ahead of time, as for an image."""

from __future__ import annotations

import argparse
import sys

from .._errors import Error
from .extension import _build


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m hocket.torch")
    parser.add_subparsers(dest="command", required=True).add_parser(
        "build",
        help="compile the native backend, and print its path",
        description="Compiles the native PyTorch backend into the Python environment if that is "
        f"writable, or else into the user's cache. {_build.CACHE_VARIABLE} overrides both.",
    )
    parser.parse_args()
    try:
        print(_build.build(for_environment=True).__file__)
    except (_build.BuildError, Error) as error:
        print(f"hocket: the native backend is unavailable: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
