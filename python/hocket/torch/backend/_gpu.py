# SPDX-License-Identifier: Apache-2.0
"""Finds out whether torch has a GPU, without initializing CUDA.

After torch.cuda.is_available(), which does, forked children cannot use a GPU.
"""

from __future__ import annotations

import functools
import subprocess
import sys
import warnings

import torch

_PROBE = "import ctypes, sys; sys.exit(ctypes.CDLL('libcuda.so.1').cuInit(0) != 0)"
_PROBE_SECONDS = 20


def is_gpu_build() -> bool:
    """Returns whether torch was built for CUDA or ROCm."""
    return bool(torch.version.cuda or torch.version.hip)


def has_gpu() -> bool:
    return is_gpu_build() and (torch.cuda.is_initialized() or _find_gpu())


@functools.cache
def _find_gpu() -> bool:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # torch warns if the driver is not running
        if torch.version.hip:
            return bool(torch.cuda.device_count())
        # device_count() would initialize CUDA where NVML has no answer, as with MIG.
        count: int = getattr(torch.cuda, "_device_count_nvml", lambda: -1)()
    if count >= 0:
        return count > 0
    try:
        command = [sys.executable, "-I", "-S", "-c", _PROBE]
        return subprocess.call(command, stderr=subprocess.DEVNULL, timeout=_PROBE_SECONDS) == 0
    except (OSError, subprocess.TimeoutExpired):
        return True  # which leaves the GPU's backend as the program named it
