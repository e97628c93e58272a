# SPDX-License-Identifier: Apache-2.0
"""Tracks whether backward has reached a parameter. DDP does not tell its communication hooks."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

from torch import Tensor


def on_backward(parameter: Any, owner: Any, call: Callable[[Any, Tensor | None], None]) -> bool:
    """Calls ``call(owner, gradient)`` in each backward pass, without keeping ``owner`` alive.

    Returns whether the parameter allows that.
    """
    reference = weakref.ref(owner)

    def hook(gradient: Tensor | None) -> None:
        if (alive := reference()) is not None:
            call(alive, gradient)

    # Without this attribute, torch.save warns that it drops the hook.
    vars(hook)["__torch_unserializable__"] = True
    # A view, such as DTensor.to_local(), may refuse hooks once it has been written to.
    if is_hooked := bool(parameter.requires_grad and not parameter._is_view()):
        weakref.finalize(owner, parameter.register_hook(hook).remove)
    return is_hooked


class Usage:
    """Whether one parameter has received a gradient on this rank since its last reduction."""

    def __init__(self, parameter: Tensor) -> None:
        self._parameter = parameter
        self._reached = True  # possibly: the object is created during a backward pass
        self._has_gradient = False
        self._is_hooked = on_backward(parameter, self, Usage._record)

    def _record(self, gradient: Tensor | None) -> None:
        self._reached = True
        self._has_gradient |= gradient is not None

    def take(self, contribution: Tensor) -> bool:
        """Returns and clears the flag. ``contribution`` is the parameter's part of its bucket."""
        # For an unused parameter, DDP fills in the gradient of an earlier step if there is one.
        # Reading the contribution would wait for a GPU.
        unused = not self._reached and (self._is_hooked or self._parameter.grad is not None)
        used = self._has_gradient or (not unused and bool(contribution.any()))
        self._reached = self._has_gradient = False
        return used
