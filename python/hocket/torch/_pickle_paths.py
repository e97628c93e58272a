# SPDX-License-Identifier: Apache-2.0
"""Keeps the module paths by which stored pickles name this package's classes and functions.

They must also stay in ``__module__``, by which torch.load looks up the objects that a program has
allowed with add_safe_globals.
"""

from __future__ import annotations

import sys

# The path in pickles, and the subpackage that has the module.
_SUBPACKAGES = {
    "_divergence": "diagnosis",
    "_hierarchical": "training",
    "_local_sgd": "training",
    "_memory": "training",
    "_saved_group": "training",
    "_wire": "training",
    "_fault_tolerant": "recovery",
    "_sampler": "recovery",
    "_replace": "replacement",
    "_standalone": "replacement",
    "_group": "backend",
}


def install() -> None:
    """Follows the import of these modules, and leave_alone, which goes by ``__module__``."""
    for name, subpackage in _SUBPACKAGES.items():
        path = f"hocket.torch.{name}"
        module = sys.modules[path] = sys.modules[f"hocket.torch.{subpackage}.{name}"]
        setattr(sys.modules["hocket.torch"], name, module)
        for value in vars(module).values():
            if callable(value) and getattr(value, "__module__", None) == module.__name__:
                line = getattr(value, "__firstlineno__", None)
                value.__module__ = path
                if line:  # Python 3.13 has just deleted it, and inspect.getsource needs it
                    value.__firstlineno__ = line
