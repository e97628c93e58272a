# SPDX-License-Identifier: Apache-2.0
"""The PyTorch part of `make gpu-check`: runs test_torch_gpu*.py, and says on which device."""

import argparse
import os
import sys
from pathlib import Path

import pytest
from gpu_device import MOCK, device_type


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mock", action="store_true", help="use the mock even if there is a GPU")
    if parser.parse_args().mock:
        os.environ["HOCKET_TEST_GPU"] = "mock"
    files = sorted(map(str, Path(__file__).parent.glob("test_torch_gpu*.py")))
    failed = pytest.main(["-p", "no:cacheprovider", "-ra", *files])
    where = "on the mock driver, not on a GPU" if device_type() == MOCK else "on a real GPU"
    print(f"gpu-check: PyTorch {'FAILED' if failed else 'passed'} {where}")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
