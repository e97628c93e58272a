# SPDX-License-Identifier: Apache-2.0
"""Selects the support for a trainer, without importing a framework that is not in use."""

from __future__ import annotations

import sys
from typing import Any

from .._errors import Invalid
from . import _lightning, _record, _transformers
from ._refusal import reject


def checkpoint_on_failure(trainer: Any, name: str | None = None) -> None:
    """Makes a Transformers or Lightning ``Trainer`` lose at most one step when a rank is lost.

    After a failure or a SIGTERM, the survivors write a checkpoint, and `hocket run` or torchrun
    restarts them. ``train()`` or ``fit()`` then resumes from it. A later launch resumes only a run
    that has a ``name``, and a script with several runs must name each. Those methods raise
    Unsupported for another backend and for sharded state. See docs/guides/spot-hosts.md.
    """
    if name is not None:
        _record.check_name("name", name)
    modules = [base.__module__ for base in type(trainer).__mro__]
    for package in "transformers", "lightning.pytorch", "pytorch_lightning":
        if any(module.startswith(f"{package}.trainer") for module in modules):
            support = _transformers if package == "transformers" else _lightning
            if "_hocket_run_name" not in vars(trainer):
                support.protect(trainer, sys.modules[package])
            trainer._hocket_run_name = name
            return
    kind = type(trainer).__name__
    reject(f"trainer has type {kind}: pass a Trainer of Transformers or Lightning", Invalid)
