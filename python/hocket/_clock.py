# SPDX-License-Identifier: Apache-2.0
"""The clock of timeouts in Python. Like the library's, it stands still while the process is
suspended: it advances by a bounded step between two readings, so a wait must read it more often.
"""

from __future__ import annotations

import time

_STEP_SECONDS = 0.25
_last = time.monotonic(), 0.0  # a reading of both clocks; one tuple, so threads need no lock


def now() -> float:
    """Returns seconds since an arbitrary start."""
    global _last
    before, seconds = _last
    monotonic = time.monotonic()
    seconds += min(monotonic - before, _STEP_SECONDS)
    _last = monotonic, seconds
    return seconds
