# SPDX-License-Identifier: Apache-2.0
# /// script
# dependencies = ["torchft==0.2.0", "opentelemetry-sdk==1.45.3", "parameterized==0.9.0"]
# [tool.client.run]
# ///
"""Runs the tests of this folder as a client of tests/python/clients is run: in an environment of
its own, without telemetry, and with no network but loopback.

    main.py BUILD [--quick] [PYTEST_ARGUMENT...]
"""

from __future__ import annotations

import os
import re
import sys
import sysconfig
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "python" / "clients"))

from clients import BLOCK, Client, isolation  # noqa: E402


def main() -> None:
    block = re.search(BLOCK, Path(__file__).read_text(), re.MULTILINE)
    assert block is not None
    client = Client(HERE / "torchft", block[1], Path(sys.argv[1]).resolve())
    client.install()
    variables = {
        "HOCKET_TORCH_CACHE": f"{sysconfig.get_path('platlib')}/hocket.extension",
        **client.environment(),
        "TORCHFT_USE_OTEL": "false",
    }
    arguments = [argument for argument in sys.argv[2:] if argument != "--quick"]
    pytest = ["pytest", "-p", "no:cacheprovider", "-ra", "--color=no", str(HERE), *arguments]
    os.execvpe("env", ["env", *isolation(), *pytest], variables)


if __name__ == "__main__":
    main()
