# SPDX-License-Identifier: Apache-2.0
"""Takes a rank out of the job so that it does not count against the quorum."""

from __future__ import annotations

import os
import signal

from ..backend._group import all_backends
from ._notice import Notice

# What a DataLoader raises when its workers are gone.
WORKER_ERRORS = (RuntimeError, OSError, EOFError)


def leave() -> None:
    """torch keeps its groups, so that the program may still call destroy_process_group."""
    for backend in all_backends():
        backend._lifetime.close(deliver=False)


def _restore_handler() -> None:
    """A forked child has no step to finish, and its parent may end it with SIGTERM."""
    notice = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
    if isinstance(notice, Notice):
        notice.__exit__()


os.register_at_fork(after_in_child=_restore_handler)
