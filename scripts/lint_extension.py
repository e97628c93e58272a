# SPDX-License-Identifier: Apache-2.0
"""Runs clang-tidy on the PyTorch extension. It needs torch: `make suite NAME=lint-extension`."""

import subprocess
import sys
import tempfile
from pathlib import Path

from hocket.torch.extension._build import compile_flags

ROOT = Path(__file__).resolve().parent.parent
SOURCES = ROOT / "python/hocket/torch/extension/native"


def main() -> int:
    # One translation unit, as in the build: most of the time goes into torch's headers.
    with tempfile.NamedTemporaryFile("w", suffix=".cpp") as unit:
        unit.writelines(f'#include "{file}" // NOLINT\n' for file in sorted(SOURCES.glob("*.cpp")))
        unit.flush()
        options = ["--quiet", f"--config-file={ROOT}/.clang-tidy", "--header-filter=/native/"]
        warnings = ["-Wall", "-Wextra", "-Wno-missing-field-initializers", "-Werror"]
        return subprocess.call(
            ["clang-tidy-14", *options, unit.name, "--", *compile_flags(), *warnings]
        )


if __name__ == "__main__":
    sys.exit(main())
