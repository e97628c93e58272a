# SPDX-License-Identifier: Apache-2.0
"""What JAX and the interpreter call because hocket is installed."""

from __future__ import annotations

import importlib
import importlib.util
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

from ._values import getenv


def initialize() -> None:
    """The entry point in the group jax_plugins."""
    is_distributed = getattr(sys.modules["jax"].distributed, "is_initialized", lambda: False)
    if getenv("HOCKET_JAX") or is_distributed():
        importlib.import_module("hocket.jax._plugin").initialize()


class _ImportAfterJax:
    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        if name != "jax":
            return None
        sys.meta_path.remove(self)
        try:
            spec = importlib.util.find_spec(name)
        finally:
            sys.meta_path.insert(0, self)  # the caller may only have asked whether JAX exists
        if spec and spec.loader:
            execute = spec.loader.exec_module

            def execute_and_import(module: ModuleType) -> None:
                execute(module)
                importlib.import_module("hocket.jax")

            spec.loader.exec_module = execute_and_import  # type: ignore[method-assign]
        return spec


def import_with_jax() -> None:
    """For hocket_jax.pth. JAX loads its plugins only after it has looked for a launcher."""
    if not any(isinstance(finder, _ImportAfterJax) for finder in sys.meta_path):
        sys.meta_path.insert(0, _ImportAfterJax())
