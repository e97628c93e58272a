# SPDX-License-Identifier: Apache-2.0
"""Gives Ray Train's workers the settings of the driver, whose environment they do not inherit.

Ray Train imports this module for programs that only set HOCKET_REPLACE. It is outside hocket.ray,
so that those programs do not need the newer Ray that the collective backend needs.
"""

from __future__ import annotations

import os
import time
from typing import Any

import ray
import torch.distributed as dist
from ray.exceptions import RayActorError
from ray.train.v2._internal.execution.callback import WorkerGroupCallback

from ... import _values
from .._errors import Unsupported
from ..backend._group import backend_of
from ._replace import VARIABLE, replace

# Variables that describe the driver's own process, launch or installation.
_LOCAL = frozenset(
    f"HOCKET_{name}"
    for name in (
        "ACTIVITY_FD ACTIVITY_SLOT ADDR HEADS_FD HOST_KEY JOB JOIN JOIN_DIR LAUNCH LIBRARY PORT "
        "RANK RANKS STATUS_FILE"
    ).split()
)
_REPORT_SECONDS = 2  # twice the time in which ranks detect a death
_REPLY_SECONDS = 5  # a frozen worker never replies


def driver_settings() -> dict[str, str]:
    """Returns the variables of this process that apply to workers."""
    names = (name for name in os.environ if name.startswith("HOCKET_") and name not in _LOCAL)
    return {name: os.environ[name] for name in names}


def configure_worker(settings: dict[str, str]) -> None:
    """Applies the settings that this worker lacks, and replaces Gloo in its later groups."""
    for name, value in settings.items():
        os.environ.setdefault(name, value)
    replace("gloo")


def check_worker() -> None:
    """Raises Unsupported if this worker's default group runs on Gloo and not on hocket."""
    if dist.is_initialized() and "gloo" in dist.get_backend() and not backend_of(dist.group.WORLD):
        raise Unsupported(
            f"rank {dist.get_rank()}: this Ray Train worker runs on Gloo, which hocket could not "
            'replace: use hocket.ray.TorchConfig(backend="hocket")'
        )


def await_failure_reports(worker_group: Any) -> None:
    """Waits briefly if a worker has died. Ray would kill the others before they can name it."""
    calls = worker_group.execute_async(dist.is_initialized)
    finished, _ = ray.wait(calls, num_returns=len(calls), timeout=_REPLY_SECONDS)
    try:
        ray.get(finished)
    except RayActorError:
        time.sleep(_REPORT_SECONDS)


class ReplaceGloo(WorkerGroupCallback):  # type: ignore[misc]
    """Created by fit() in the driver. The controller calls it before the backend's callback."""

    def __init__(self) -> None:
        self._settings = driver_settings()
        self._is_wanted = _values.choice(VARIABLE) != "off"

    def after_worker_group_start(self, worker_group: Any) -> None:
        if self._is_wanted:
            worker_group.execute(configure_worker, self._settings)

    def after_worker_group_training_start(self, worker_group: Any) -> None:
        if self._is_wanted:
            worker_group.execute(check_worker)

    def before_worker_group_shutdown(self, worker_group: Any) -> None:
        if self._is_wanted:
            await_failure_reports(worker_group)
