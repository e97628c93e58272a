# SPDX-License-Identifier: Apache-2.0
"""Selects the support for a trainer, without importing a framework that is not in use."""

from __future__ import annotations

import sys
from typing import Any

from .._errors import Invalid
from . import _lightning, _transformers
from ._run import reject


def checkpoint_on_failure(trainer: Any) -> None:
    """Makes a Transformers or Lightning ``Trainer`` lose at most one step when a rank is lost.

    After a failure or a SIGTERM, the survivors write a checkpoint and exit with code 75, so that
    torchrun restarts them. ``train()`` or ``fit()`` then resumes from it. Those raise Unsupported
    for another backend, for sharded state, and for an output folder that a rank cannot see.
    """
    modules = [base.__module__ for base in type(trainer).__mro__]
    for name in "transformers", "lightning.pytorch", "pytorch_lightning":
        if any(module.startswith(f"{name}.trainer") for module in modules):
            support = _transformers if name == "transformers" else _lightning
            if not vars(trainer).get("_is_protected_by_hocket"):
                support.protect(trainer, sys.modules[name])
                trainer._is_protected_by_hocket = True
            return
    kind = type(trainer).__name__
    reject(f"trainer has type {kind}: pass a Trainer of Transformers or Lightning", Invalid)
