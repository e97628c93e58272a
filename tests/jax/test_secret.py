# SPDX-License-Identifier: Apache-2.0
"""JAX jobs with default settings refuse a stranger and encrypt, and need nothing on one host."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import job
import pytest
from nodes import Nodes

PAYLOAD = "the-weights-of-the-model"
HERE = Path(__file__).parent
VARIABLES = {"HOCKET_JAX": "1", "JAX_ENABLE_PREEMPTION_SERVICE": "0", "PYTHONPATH": str(HERE)} | {
    name: os.environ[name] for name in ("JAX_PLATFORMS", "XDG_CACHE_HOME", "PYTHONPYCACHEPREFIX")
}
EXCHANGE = [sys.executable, str(HERE / "scenarios.py"), "exchange", PAYLOAD]
# Process 1 first gives the id from the coordinator to a process with another home folder.
WITH_STRANGER = f"""
import os, subprocess, sys, jax, scenarios
from hocket import _bootstrap, _identity
from hocket.jax import _private

STRANGER = '''
import sys
from hocket._bootstrap import config, create, without_secret
create(1, 2, without_secret(sys.stdin.buffer.read()), config(None, None, None, None, None))'''

def after_stranger(*arguments, create_at=_bootstrap.create_at):
    made = _private.coordinator()[0].blocking_key_value_get_bytes("hocket/id", 1000)
    made = made[len(_identity.NONE) :]
    variables = os.environ | dict(HOME="/run")
    assert subprocess.run([sys.executable, "-c", STRANGER], input=made, env=variables).returncode
    return create_at(*arguments)

jax.distributed.initialize()
if os.uname().nodename == "host1":
    _bootstrap.create_at = after_stranger
scenarios.exchange("{PAYLOAD}")
"""


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    with Nodes(2) as nodes:
        nodes.environment |= VARIABLES
        yield nodes


def launch(nodes: Nodes, command: list[str], **variables: str) -> str:
    start = "hocket run -n 1 --nodes 2 --master host0:29500 --bind none --node".split()
    with job.Job() as hosts:
        for node in range(2):
            hosts.start(nodes.on(node, *start, str(node), "--", *command, **variables))
        assert hosts.wait(600) == [0, 0]
        output = "".join(process.output for process in hosts.processes)
    assert output.count(": right") == 2, output
    return output


def test_a_stranger_is_refused_and_sees_no_payload(nodes: Nodes) -> None:
    packets = nodes.watch_for(PAYLOAD)
    output = launch(nodes, [sys.executable, "-c", WITH_STRANGER])
    assert "has another secret" in output and "refused a process at 10.77.0.2" in output, output
    assert packets() == [0, 0]
    launch(nodes, EXCHANGE, HOCKET_SECURITY="secret")
    assert all(packets())


def test_one_host_needs_nothing(nodes: Nodes, tmp_path: Path) -> None:
    for libcrypto in "on", "off":
        variables = {"HOME": str(tmp_path), "HOCKET_LIBCRYPTO": libcrypto, "HOCKET_STATS": "1"}
        done = nodes.run(0, "hocket", "run", "-n", "2", "--", *EXCHANGE, **variables)
        assert done.stdout.count(": right") == 2 and "all_gather" in done.stdout, done.stdout
        assert not list(tmp_path.iterdir())
