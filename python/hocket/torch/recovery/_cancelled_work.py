# SPDX-License-Identifier: Apache-2.0
"""Lets a repeated step wait for a Work that a recovery has cancelled.

A loop may keep the Work of one step in a variable, and wait for it in the next. After a rollback
that variable can hold an operation of the failed attempt, whose error was handled already.
"""

from __future__ import annotations

import functools
import warnings
from typing import Any

from ..._errors import Broken
from ..backend._group import all_backends
from ..backend.fallback._work import HocketWork
from ..extension import _build
from ._default_group import failure_of

_handled: set[str] = set()  # the errors of groups that a recovery has destroyed


def note_failures() -> None:
    """Call it before a recovery destroys the groups."""
    for backend in all_backends():
        if failure_of(backend._handle):
            _handled.add(backend._handle.lib.last_error(backend._handle.at))
            extension: Any = _build.load_cached() if backend.is_native else None
            _wrap_wait(extension.Work if extension else HocketWork)


def is_handled(error: BaseException) -> bool:
    """A new group can fail with the same text, so none may be broken."""
    is_known = any(text in str(error) for text in _handled)
    return is_known and not any(failure_of(backend._handle) for backend in all_backends())


@functools.cache
def _wrap_wait(work_class: Any) -> None:
    original = work_class.wait

    def wait(work: Any, *arguments: Any, **keywords: Any) -> bool:
        try:
            return bool(original(work, *arguments, **keywords))
        except Broken as error:
            if not is_handled(error):
                raise
        warnings.warn(
            "FaultTolerant: a recovery has cancelled this operation, so its output is undefined. "
            "To have the output restored, keep it in the state_dict() of an argument",
            stacklevel=2,
        )
        return True

    work_class.wait = wait
