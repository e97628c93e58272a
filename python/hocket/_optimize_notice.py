# SPDX-License-Identifier: Apache-2.0
"""Says at exit that HOCKET_OPTIMIZE had no effect, even if hocket.torch was never imported."""

from __future__ import annotations

import atexit
import multiprocessing
import os
import re
import sys

from . import _values
from ._library import library

_VARIABLE = "HOCKET_OPTIMIZE"
_LAUNCHER_SECONDS = 0.2  # a launcher's children take more CPU time, and tools such as ldconfig less


def _report(was_set: bool, pid: int, earlier_children_seconds: float) -> None:
    """Launchers, workers, PyTorch's own tools, --help and programs that fail stay silent."""
    package = getattr(sys.modules.get("__main__"), "__package__", None) or ""
    if (
        not (text := _values.getenv(_VARIABLE))
        or pid != os.getpid()
        or multiprocessing.parent_process()
        or package.partition(".")[0] in ("torch", "hocket")
        or os.times().children_user - earlier_children_seconds > _LAUNCHER_SECONDS
        or hasattr(sys, "last_value")
        or any(re.fullmatch("-h|--h(e|el|elp.*)?|--version", word) for word in sys.argv[1:])
        or _values.switch(text) is False
        or _values.is_on("HOCKET_QUIET")
    ):
        return
    cause = "it was set after `import torch`"
    if was_set:
        cause = "this process had no process group and no uncompiled optimizer step"
    remedy = "call hocket.torch.optimize() instead"
    line = f"hocket: {_VARIABLE} had no effect, because {cause}: {remedy}\n"
    library().hold.print_on_success(line.encode())


def schedule() -> None:
    atexit.register(_report, bool(_values.getenv(_VARIABLE)), os.getpid(), os.times().children_user)


def cancel() -> None:
    atexit.unregister(_report)
