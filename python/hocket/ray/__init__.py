# SPDX-License-Identifier: Apache-2.0
"""hocket under Ray. Importing this registers the backend "hocket" of ray.util.collective.

    collective.init_collective_group(world_size, rank, hocket.ray.BACKEND)    # in an actor
    TorchTrainer(train, torch_config=hocket.ray.TorchConfig())                # Ray Train

See docs/guides/ray.md.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

try:
    from ray.util.collective import register_collective_backend
except ImportError as error:
    raise ImportError(
        f"hocket.ray needs Ray 2.61+ and Python 3.11+: pip install 'hocket[ray]' ({error})"
    ) from error

from ._collective import BACKEND, Group, set_group_options

if TYPE_CHECKING:
    from ._train import TorchConfig

__all__ = ["BACKEND", "TorchConfig", "set_group_options"]

register_collective_backend(BACKEND, Group)


def __getattr__(name: str) -> object:
    """Imports TorchConfig on first use, because only it needs PyTorch and Ray Train."""
    if name != "TorchConfig":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from ._train import TorchConfig

    return TorchConfig
