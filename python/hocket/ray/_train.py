# SPDX-License-Identifier: Apache-2.0
"""The process group configuration for Ray Train's TorchTrainer.

When a worker dies, Ray waits 2 s for the others to raise before it ends them. A worker's exception
appears in the error of fit(). At shutdown, hocket waits 5 s for a frozen worker, and then Ray's
timeouts apply.

Under Ray Tune or Train V1, HOCKET_REPLACE also works from the job's runtime_env.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from ray.train import torch as ray_torch

from ..torch.replacement._ray_workers import (
    await_failure_reports,
    check_worker,
    configure_worker,
    driver_settings,
)


@dataclass
class TorchConfig(ray_torch.TorchConfig):  # type: ignore[misc]
    """Ray's TorchConfig, with hocket as the backend and in place of Gloo in all other groups.

    ``settings``: the workers' HOCKET_ variables, by default those of this process. A variable that
    a worker already has keeps its value.
    """

    backend: str | None = "hocket"
    settings: dict[str, str] = field(default_factory=driver_settings)

    @property
    def backend_cls(self) -> type:
        return _Backend


class _Backend(ray_torch.TorchConfig().backend_cls):  # type: ignore[misc]
    def on_start(self, worker_group: Any, backend_config: TorchConfig) -> None:
        worker_group.execute(configure_worker, backend_config.settings)
        super().on_start(worker_group, backend_config)
        worker_group.execute(check_worker)

    def on_shutdown(self, worker_group: Any, backend_config: TorchConfig) -> None:
        await_failure_reports(worker_group)
        super().on_shutdown(worker_group, backend_config)
