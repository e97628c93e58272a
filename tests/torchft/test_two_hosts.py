# SPDX-License-Identifier: Apache-2.0
"""Runs the commands of the guide for two hosts, on emulated ones."""

from __future__ import annotations

import os
import re
from pathlib import Path

import job
import testbed
from isolation import hosts, isolated, shell

ROOT = Path(__file__).resolve().parents[2]
LIMIT_S = 240
INSTALLATION = {name: os.environ[name] for name in ("HOCKET_LIBRARY", "HOCKET_TORCH_CACHE")}


def commands_by_host() -> list[str]:
    guide = (ROOT / "docs/guides/torchft.md").read_text()
    block = re.search(r"```sh\n# On host0\n(.*?)# On host1\n(.*?)```", guide, re.DOTALL)
    assert block is not None
    return list(block.groups())


@isolated
def test_the_guide_trains_on_two_hosts(tmp_path: Path) -> None:
    """Both replicas must take each step, so that neither can finish alone."""
    hosts(2)
    names = "".join(f"{testbed.address(host)} host{host}\n" for host in range(2))
    (tmp_path / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
    shell(f"mount --bind {tmp_path}/hosts /etc/hosts")
    with job.Job({**INSTALLATION, "HOME": tmp_path}) as replicas:
        for host, commands in enumerate(commands_by_host()):
            script = f"cd {ROOT}\n{commands.strip()} --min-replicas 2 --steps 200"
            replicas.start(["bash", "-ec", script], host=job.emulated(host))
        assert replicas.wait(LIMIT_S) == [0, 0]
        outputs = [process.output for process in replicas.processes]
        assert all("step 200  replicas 2" in output for output in outputs)
        first, second = (float(re.findall(r"accuracy (\S+)", output)[0]) for output in outputs)
        assert first == second > 0.8
