# SPDX-License-Identifier: Apache-2.0
"""A stream for each GPU, on which gradients are reduced beside the backward pass."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import torch


class SideStream:
    def __init__(self) -> None:
        self._streams: dict[torch.device, Any] = {}

    @contextmanager
    def enter(self, device: torch.device, *, after_current: bool) -> Iterator[Any]:
        """Makes the device's stream the current one, and yields it. The CPU has none."""
        if device.type == "cpu":
            yield None
            return
        if device not in self._streams:
            self._streams[device] = torch.Stream(device, priority=-1)
        stream = self._streams[device]
        if after_current:
            stream.wait_stream(torch.accelerator.current_stream(device))
        with stream:
            yield stream
