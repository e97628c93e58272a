# SPDX-License-Identifier: Apache-2.0
"""The table of operations that programs are made of."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from differential.call import Call

# Starts an operation. Returns None, or what to wait for: a Work, a Future or a list of them.
Start = Callable[[Call], Any]


@dataclass(frozen=True)
class Operation:
    start: Start
    reduces: bool
    blocking: bool  # has no asynchronous variant
    point_to_point: bool
    replacement_only: bool  # under its own name, hocket need not behave like Gloo


OPERATIONS: dict[str, Operation] = {}


def operation(
    forms: str,
    *,
    reduces: bool = False,
    blocking: bool = False,
    point_to_point: bool = False,
    replacement_only: bool = False,
) -> Callable[[Start], Start]:
    """Registers a function as "NAME.FORM" for each of the space-separated forms.

    Common forms: "dist" is the function of torch.distributed, "method" the ProcessGroup method with
    options, "short" its overload without options, and "multi" the method with two tensors per rank.
    """

    def register(start: Start) -> Start:
        for form in forms.split():
            entry = Operation(start, reduces, blocking, point_to_point, replacement_only)
            OPERATIONS[f"{start.__name__}.{form}"] = entry
        return start

    return register
