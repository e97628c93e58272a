# SPDX-License-Identifier: Apache-2.0
"""Runs torchft's lighthouse on loopback, in its own process: a fork would lose its threads."""

from __future__ import annotations

import os
import signal

import job
from torchft.coordination import LighthouseServer

HEARTBEAT_TIMEOUT_MS = 2000  # how long the survivors wait for a dead replica


def start_lighthouse(owner: job.Job, min_replicas: int) -> str:
    """Returns its address."""
    port = owner.reserve_port()

    def serve() -> None:
        server = LighthouseServer(
            bind=f"127.0.0.1:{port}",
            min_replicas=min_replicas,
            join_timeout_ms=600_000,  # no quorum leaves out a replica that is only slow
            heartbeat_timeout_ms=HEARTBEAT_TIMEOUT_MS,
        )
        os.write(1, f"serving {server.address()}\n".encode())
        signal.pause()

    process = owner.fork(serve)
    job.wait_until(lambda: process.output, lambda text: "serving" in text, what="the lighthouse")
    return f"http://127.0.0.1:{port}"
