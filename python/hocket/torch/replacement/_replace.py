# SPDX-License-Identifier: Apache-2.0
"""In gloo's place: a program that says "gloo", or names no backend, runs on hocket unchanged.

To Python the group is called gloo, since programs compare the name. C++ hears hocket: DDP treats a
group that says gloo there as an object of gloo's own class.

torch asks a BackendConfig which backend serves a device; ours answers with a plugin that stands in
for gloo.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import torch.distributed as dist

from ... import _values
from . import _standalone
from .. import _patches
from ..backend import _gpu
from ..base._behavior import GLOO
from .._create import create, is_idle_nccl
from .._errors import Invalid
from ..backend._registry import is_cuda_build, register

VARIABLE = "HOCKET_REPLACE"
_CPU_ONLY = "gloo:cpu"
_STAND_IN = "hocket-as-gloo"  # the plugin's name
_c10d: Any = dist.distributed_c10d
_original = False  # inside original()


def replace(name: str) -> None:
    """From here on hocket takes the place of Gloo. ``name`` is "gloo", or "gloo:cpu" to leave CUDA
    tensors to Gloo. HOCKET_REPLACE=gloo:cpu takes precedence over "gloo".

    It holds for groups that this process makes later, and for processes that it starts later:
    it sets HOCKET_REPLACE, which does the same from outside. Raises Invalid for another name.
    """
    choice = _check(name)
    os.environ[VARIABLE] = _CPU_ONLY if _is_cpu_only() else choice
    install()


@contextmanager
def original() -> Iterator[None]:
    """Groups made inside this ``with`` block have the backend that they name, gloo itself too."""
    global _original
    before, _original = _original, True
    try:
        yield
    finally:
        _original = before


def _check(name: str) -> str:
    choice = name if name == "gloo" else _values.choice(VARIABLE, str(name))
    if choice is None or choice == "off":
        raise Invalid(
            f"{VARIABLE}={name}: hocket can take the place of gloo only: "
            f"set {VARIABLE}=gloo, or unset it. {_CPU_ONLY} leaves CUDA tensors to Gloo"
        )
    return choice


def _is_cpu_only() -> bool:
    return VARIABLE in os.environ and _values.choice(VARIABLE) == _CPU_ONLY


def _wanted(backends: dict[str, str]) -> bool:
    """Is hocket to serve the CPU in a group of these backends, by device?

    Asked when a group is made, so that a wrong value is an error there and not of ``import torch``.
    """
    name = _values.getenv(VARIABLE)
    if _original or not name or backends.get("cpu") != "gloo":
        return False
    if _values.choice(VARIABLE) == "off":
        return False
    _check(name)
    return True


@functools.cache
def install() -> None:
    """Puts hocket where torch looks for gloo. What it finds there depends on _wanted()."""
    register(_STAND_IN, _create)
    _patches.apply("backend_config", lambda *_: _Config)
    _standalone.replace_gloo_constructor(lambda: _wanted({"cpu": "gloo"}), _is_cpu_only)
    if "ray" in sys.modules or importlib.util.find_spec("ray"):
        _add_ray_callback()


def _add_ray_callback() -> None:
    """Has Ray Train, if this process starts it, replace Gloo in its workers too."""
    variable, callback = "RAY_TRAIN_CALLBACKS", f"{__package__}._ray_workers.ReplaceGloo"
    callbacks = [name for name in os.environ.get(variable, "").split(",") if name]
    if callback not in callbacks:
        os.environ[variable] = ",".join([*callbacks, callback])


def _create(o: Any, options: Any) -> Any:
    group = create(o, options, GLOO)
    config = _patches.locals_of("new_group").get("backend_config")
    if isinstance(config, _Config):
        config.serves_cuda = is_cuda_build() and getattr(group, "is_native", False)
    if o.group_rank == 0 and not o.global_ranks_in_group:
        setting = f"{VARIABLE}={_values.choice(VARIABLE)}"
        _say(f"hocket is in gloo's place for {o.group_size} ranks ({setting})")
        _confirm()
    return group


@functools.cache
def _confirm() -> None:
    """Prints once, and only for a person: logs and pipes stay as they were on Gloo."""
    if os.isatty(2) and not _values.is_on("HOCKET_QUIET"):
        with contextlib.suppress(OSError):
            os.write(2, b"hocket: running as Gloo's replacement (HOCKET_QUIET=1 hides this line)\n")


def _say(text: str) -> None:
    """A line of the log's level INFO."""
    if _values.choice("HOCKET_DEBUG") in ("INFO", "TRACE"):
        line = f"{os.uname().nodename}:{os.getpid()} [0] hocket INFO {text}\n"
        with contextlib.suppress(OSError):  # the descriptor may be closed
            os.write(2, line.encode())


class _Config(_c10d.BackendConfig):  # type: ignore[misc]
    """Which backend serves which device."""

    # Known only when the ranks have chosen the native or the Python backend. torch asks again after
    # it has created one, and registers it for all devices if no other is named.
    serves_cuda = False

    def get_device_backend_map(self) -> Any:
        backends = super().get_device_backend_map()
        if not _wanted(backends):
            return backends
        if _is_cpu_only():  # also without a GPU: other ranks may have one, and wait in Gloo
            return {
                d: _STAND_IN if d == "cpu" or is_idle_nccl(b) else b for d, b in backends.items()
            }
        # Gloo keeps the GPUs that hocket cannot serve. Without any, no Gloo group is created.
        if not self.serves_cuda and _gpu.has_gpu():
            return {**backends, "cpu": _STAND_IN}
        served = {"cuda", *dist.Backend.backend_capability["hocket"]}
        return {
            d: _STAND_IN if d in served and (b == "gloo" or is_idle_nccl(b)) else b
            for d, b in backends.items()
        }
