# SPDX-License-Identifier: Apache-2.0
"""scikit-build-core's build backend, and what a wheel with the PyTorch extension adds to it.

The extension fits one Python and one release of PyTorch, so the wheel's tag and metadata name them.
"""

from __future__ import annotations

import base64
import hashlib
import os
import re
import subprocess
import sys
import zipfile
from pathlib import Path

from scikit_build_core import build
from scikit_build_core.build import *  # noqa: F403 (the other hooks)


def _torch_release(python_path: str) -> str:
    """Returns the release of the user's PyTorch, which pip hides from a build."""
    variables = {**os.environ, "PYTHONPATH": python_path, "PYTHONNOUSERSITE": ""}
    command = [sys.executable, "-B", "-c", "import torch; print(torch.__version__)"]
    done = subprocess.run(command, env=variables, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(
            f"HOCKET_TORCH=ON, but {sys.executable} cannot import torch. Install it, and build "
            "with pip, or with scikit-build-core and no isolation."
        )
    return done.stdout.split()[-1].partition("+")[0]


def _digest(data: bytes) -> bytes:
    """Returns a file's hash and size, as a wheel's RECORD has them."""
    encoded = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=")
    return b"sha256=%s,%d" % (encoded, len(data))


def _add_requirement(wheel: Path, requirement: str) -> None:
    with zipfile.ZipFile(wheel) as archive:
        files = {entry: archive.read(entry) for entry in archive.infolist()}
    metadata, record = (
        next(entry for entry in files if entry.filename.endswith(f".dist-info/{name}"))
        for name in ("METADATA", "RECORD")
    )
    old = files[metadata]
    files[metadata] = old.replace(b"\n\n", f"\nRequires-Dist: {requirement}\n\n".encode(), 1)
    files[record] = files[record].replace(_digest(old), _digest(files[metadata]))
    with zipfile.ZipFile(wheel, "w") as archive:
        for entry, data in files.items():
            archive.writestr(entry, data)


def build_wheel(
    wheel_directory: str,
    config_settings: dict[str, str | list[str]] | None = None,
    metadata_directory: str | None = None,
) -> str:
    """Only the finished wheel requires PyTorch, or `pip wheel` would download it."""
    settings = dict(config_settings or {})
    option = str(settings.pop("cmake.define.HOCKET_TORCH", ""))
    if option.upper() not in ("ON", "1", "TRUE", "YES", "Y"):
        return str(build.build_wheel(wheel_directory, settings, metadata_directory))
    python_path = re.sub("[^:]*pip-build-env[^:]*", "", os.environ.get("PYTHONPATH", ""))
    requirement = f"torch=={_torch_release(python_path)}"
    settings["cmake.define.HOCKET_TORCH_PATH"] = f"{Path('python').resolve()}:{python_path}"
    settings["wheel.py-api"] = ""
    name = str(build.build_wheel(wheel_directory, settings))
    _add_requirement(Path(wheel_directory, name), requirement)
    return name
