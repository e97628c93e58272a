# SPDX-License-Identifier: Apache-2.0
"""Runs the tests of this folder on two releases of Transformers, Lightning and Accelerate.

    scripts/with_torch BUILD tests/frameworks/main.py [newest] [older] [PYTEST_ARGUMENT...]

Each set has its own environment in BUILD/frameworks, which shares the PyTorch of BUILD/venv.
"""

from __future__ import annotations

import os
import subprocess
import sys
import sysconfig
from importlib.metadata import version
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.append(str(ROOT / "bench"))

from common import virtualenv  # noqa: E402

RELEASES = {
    "newest": "transformers==5.27.1 accelerate==1.16.0 lightning==2.6.6 pytorch-lightning==2.6.6",
    "older": "transformers==4.57.6 accelerate==1.12.0 lightning==2.5.6 pytorch-lightning==2.5.6",
}


def run_tests(name: str, arguments: list[str]) -> int:
    build, shared = Path(os.environ["HOCKET_LIBRARY"]).parent, sysconfig.get_path("platlib")
    packages = [f"torch=={version('torch')}", *RELEASES[name].split()]
    folder = virtualenv(build / "frameworks" / name, *packages, shared=[shared])
    print(f"{name}: {RELEASES[name]}", flush=True)
    variables = {
        "HOCKET_TORCH_CACHE": f"{shared}/hocket.extension",
        **os.environ,
        "HOCKET_TEST_PYTHON": str(folder / "bin/python"),
        "HF_HUB_DISABLE_TELEMETRY": "1",
    }
    command = [str(ROOT / "tests/run_python.sh"), str(build), str(HERE), *arguments]
    return subprocess.call(command, env=variables)


if __name__ == "__main__":
    names = [word for word in sys.argv[1:] if word in RELEASES] or list(RELEASES)
    rest = [word for word in sys.argv[1:] if word not in RELEASES]
    sys.exit(any([run_tests(name, rest) for name in names]))
