# SPDX-License-Identifier: Apache-2.0
"""Tracks whether backward has reached a parameter. DDP does not tell its communication hooks."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

from torch import Tensor


def on_backward(parameter: Any, owner: Any, call: Callable[[Any, Tensor | None], None]) -> None:
    """Calls ``call(owner, gradient)`` in each backward pass, without keeping ``owner`` alive."""
    reference = weakref.ref(owner)

    def hook(gradient: Tensor | None) -> None:
        if (alive := reference()) is not None:
            call(alive, gradient)

    # Without this attribute, torch.save warns that it drops the hook.
    vars(hook)["__torch_unserializable__"] = True
    # A view, such as DTensor.to_local(), may refuse hooks once it has been written to.
    if parameter.requires_grad and not parameter._is_view():
        weakref.finalize(owner, parameter.register_hook(hook).remove)


class Usage:
    """Whether one parameter has received a gradient on this rank since its last reduction."""

    def __init__(self, parameter: Tensor) -> None:
        self._parameter = parameter
        self._reached = True  # possibly: the object is created during a backward pass
        self._has_gradient = False
        on_backward(parameter, self, Usage._record)

    def _record(self, gradient: Tensor | None) -> None:
        self._reached = True
        self._has_gradient |= gradient is not None

    def take(self, contribution: Tensor) -> bool:
        """Returns and clears the flag. ``contribution`` is the parameter's part of its bucket."""
        # For an unused parameter, DDP fills in the gradient of an earlier step if there is one.
        stale = not self._reached and self._parameter.grad is not None
        used = self._has_gradient or (not stale and bool(contribution.any()))
        self._reached = self._has_gradient = False
        return used
