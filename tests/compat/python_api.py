# SPDX-License-Identifier: Apache-2.0
"""Prints the public Python API, one fact per line. A release may only add lines."""

from __future__ import annotations

import importlib
import inspect
from typing import Any


def describe(name: str, value: Any) -> None:
    print(name)
    try:
        parameters = inspect.signature(value).parameters.values()
    except (TypeError, ValueError):
        return
    for i, p in enumerate(parameters):
        print(f"{name}({p.name})")
        if p.kind < p.KEYWORD_ONLY:
            print(f"{name}({p.name}) at position {i}")
        if p.default is not p.empty:
            print(f"{name}({p.name}) is optional")
        if type(p.default) in (bool, int, float, str):
            print(f"{name}({p.name}={p.default!r})")


for module in map(importlib.import_module, ("hocket", "hocket.torch")):
    for export in module.__all__:
        path, exported = f"{module.__name__}.{export}", getattr(module, export)
        describe(path, exported)
        if isinstance(exported, int):
            print(f"{path} == {int(exported)}")
        if inspect.isclass(exported):
            for base in exported.__mro__:
                print(f"{path} is a {base.__name__}")
            for member in dir(exported):
                if not member.startswith("_"):
                    describe(f"{path}.{member}", getattr(exported, member, None))
