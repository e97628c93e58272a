# SPDX-License-Identifier: Apache-2.0
"""In a conda environment on hosts without OpenSSL, the command uses the ranks' libcrypto."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import job
import pytest
from common import ROOT, conda_tool, virtualenv
from isolation import hosts, isolated, shell

RUN = "run -n 1 --nodes 2 --master 10.77.0.1:29500 --bind none --node"
HANG = """import hocket, time
comm = hocket.init()
comm.barrier()
print("ready", flush=True)
time.sleep(999 * comm.rank)
comm.barrier()"""


def hide_system_libcrypto() -> None:
    for path in re.findall(r"=> (.*/libcrypto\.so.*)", subprocess.getoutput("ldconfig -p")):
        shell(f"mount --bind /dev/null {path}")


@isolated
def test_the_command_finds_the_environments_libcrypto(build: Path, tmp_path: Path) -> None:
    if not conda_tool():
        pytest.skip("needs micromamba or conda")
    python = virtualenv(build / "python3.15", "python=3.15", conda=True) / "bin/python"
    package = shutil.copytree(ROOT / "python/hocket", tmp_path / "hocket")  # as a wheel has it
    (package / "lib").symlink_to(build)
    (package / "bin").symlink_to(build / "bin")
    hocket = [python, "-c", "from hocket._command import main; main()"]
    variables = {"PYTHONPATH": tmp_path, "HOME": tmp_path}
    hosts(2)
    hide_system_libcrypto()
    assert "libcrypto   not found" in job.run([build / "bin/hocket", "info"]).stdout
    assert "libcrypto   OpenSSL" in job.run([*hocket, "info"], variables).stdout

    with job.Job(variables) as ranks:
        for host in range(2):
            command = [*hocket, *RUN.split(), host, "--", build / "bin/all_reduce"]
            ranks.start(command, host=job.emulated(host))
        assert ranks.wait() == [0, 0]

    with job.Job(variables | job.bootstrap_on(0)) as ranks:
        records = [{"HOCKET_FLIGHT_RECORDER": tmp_path / f"records{host}"} for host in range(2)]
        ranks.start_ranks(
            [python, "-c", HANG], [job.emulated(0), job.emulated(1)], records.__getitem__
        )
        job.wait_until(lambda: all("ready" in rank.output for rank in ranks.processes))

        def why(*command: object) -> str:
            return job.run([*command, "why"], variables | records[0], job.emulated(0)).stdout

        job.wait_until(lambda: why(*hocket), lambda answer: "<string>:5" in answer)
        assert "without libcrypto" in why(build / "bin/hocket")
