# SPDX-License-Identifier: Apache-2.0
"""Registers backends with torch.distributed, without changing anything for other backends."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist

from .. import _patches

_registered: set[str] = set()


class _Plugins(dict[str, Any]):
    """torch's table of backends, whose keys() leaves out hocket's.

    Up to 2.13, torch gives a group such as "cpu:gloo" its default backend only if keys() is empty.
    """

    def keys(self) -> Any:
        return {name: None for name in self if name not in _registered}.keys()


def is_own(name: str) -> bool:
    """Returns whether a backend of this name is hocket's."""
    return name.upper() in _registered


def is_cuda_build() -> bool:
    """Returns whether torch's "cuda" devices are NVIDIA's. ROCm has the same device type."""
    return torch.version.cuda is not None


def device_types() -> list[str]:
    """Returns those that the native backend serves."""
    return ["cpu", "cuda"] if is_cuda_build() else ["cpu"]


def register(name: str, create: Callable[..., Any]) -> None:
    """Registers a backend for the CPU and NVIDIA GPUs, once. It becomes the default for neither."""
    backend = dist.Backend
    if name.upper() in backend._plugins:
        return
    if not _registered and not hasattr(backend, "_ensure_backend_registered"):
        _patches.apply("plugins", lambda plugins, _: _Plugins(plugins))
    _registered.add(name.upper())
    _patches.apply("self_recording", lambda names, _: names | {name})
    backend.register_backend(name, create, extended_api=True, devices=device_types())
