# SPDX-License-Identifier: Apache-2.0
"""Lets a repeated step wait for a Work that a recovery has cancelled.

A loop may keep the Work of one step in a variable, and wait for it in the next. After a rollback
that variable can hold an operation of the failed attempt, whose error was handled already.

A snapshot first waits for pending collectives. If a later step calls wait() on a Work that a
recovery has cancelled, the call raises Invalid. It returns only if the recovery has restored the
output, which must then be a tensor of a module, or in the state_dict() of another argument.
"""

from __future__ import annotations

import functools
from typing import Any

from torch import Tensor
from torch.utils._pytree import tree_leaves

from ..._errors import Broken
from ..backend._group import all_backends
from ..backend.fallback._work import HocketWork
from ..diagnosis._checksums import is_plain
from ..extension import _build
from ._default_group import failure_of
from ._replica import Replica
from ._replica_checks import reject

# For the error of each group that a recovery has destroyed, the storages that it has restored.
_handled: dict[str, set[int]] = {}


def _storages(values: Any) -> set[int]:
    tensors = (value for value in tree_leaves(values) if isinstance(value, Tensor))
    return {t.untyped_storage()._cdata if is_plain(t) else id(t) for t in tensors}


def note_failures(replica: Replica) -> None:
    """Call it before a recovery destroys the groups."""
    tables = (t for module in replica.modules() for t in (vars(module), module._buffers))
    restored = _storages(
        [
            [value for table in tables for value in table.values() if isinstance(value, Tensor)],
            [(p, p.grad) for p in replica.parameters() if p.is_leaf],
            [dict(o.state_dict()) for o in replica.others if o not in replica.local_sgd],
        ]
    )
    for backend in all_backends():
        if failure_of(backend._handle):
            _handled[backend._handle.lib.last_error(backend._handle.at)] = restored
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
            outputs = _storages(work.result())
            if not any(text in str(error) and outputs <= kept for text, kept in _handled.items()):
                reject(
                    "a recovery has cancelled this operation, so its output is undefined: wait in "
                    "the step that starts it, or return the output from the state_dict() of an "
                    "argument"
                )
        return True

    work_class.wait = wait
