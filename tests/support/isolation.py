# SPDX-License-Identifier: Apache-2.0
"""Runs pytest cases that change their mounts, network or environment."""

from __future__ import annotations

import functools
import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

import job
import pytest
import testbed

CLONE_NEWUSER = 0x10000000
PROGRAMS = Path(os.environ["HOCKET_LIBRARY"]).parent / "bin"


def become_root() -> None:
    """Enters a user and a network namespace, where this machine allows it."""
    uid, gid = os.getuid(), os.getgid()
    command = ["unshare", "--map-root-user", "--net", "ip", "link", "set", "lo", "up"]
    if uid == 0 or subprocess.call(command, stderr=subprocess.DEVNULL):
        return
    assert testbed.libc.unshare(CLONE_NEWUSER | testbed.CLONE_NEWNET) == 0
    for name, text in ("setgroups", "deny"), ("uid_map", f"0 {uid} 1"), ("gid_map", f"0 {gid} 1"):
        Path("/proc/self", name).write_text(text)
    shell("ip link set lo up")


def isolate() -> None:
    """Leaves the cases a clean environment and two CPUs, on different cores if possible."""
    for name in list(os.environ):
        if re.match(r"HOCKET_|OMP_|OMPI_|PMI|SLURM_|MASTER_|(LOCAL_)?(RANK|WORLD_SIZE)$", name):
            del os.environ[name]
    os.environ["PATH"] = f"{PROGRAMS}:{os.environ['PATH']}:/usr/sbin:/sbin"
    os.environ["HOCKET_LIBIBVERBS"] = "off"
    os.environ["FAKE_CPUS"] = "0"  # see many_cpus.c
    become_root()
    if testbed.libc.unshare(testbed.CLONE_NEWNS) == 0:  # hides the load of other tests from doctor
        shell("mount --make-rprivate /; mount --bind /dev/null /proc/stat")
    cpus = sorted(os.sched_getaffinity(0))
    cores: dict[str, int] = {}
    for cpu in cpus:
        siblings = Path(f"/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list")
        cores.setdefault(siblings.read_text() if siblings.exists() else str(cpu), cpu)
    os.sched_setaffinity(0, (list(cores.values()) if len(cores) > 1 else cpus)[:2])


def isolated(case: Callable[..., None]) -> Callable[..., None]:
    """Runs a case in a process of its own, as cases change their mounts and environment."""

    @functools.wraps(case)
    def run_forked(**fixtures: object) -> None:
        def child() -> None:
            isolate()
            try:
                case(**fixtures)
            except pytest.skip.Exception as reason:
                (forked.folder / "skip").write_text(str(reason))

        with job.Job() as forked:
            process = forked.fork(child)
            code = process.wait(10 * job.TIMEOUT_S)
            if (forked.folder / "skip").exists():
                pytest.skip((forked.folder / "skip").read_text())
            if code:
                error = job.last_error(process.output).removeprefix("AssertionError: ")
                raise AssertionError(f"{error} (exit code {code})")

    return run_forked


def shell(command: str) -> None:
    subprocess.run(["bash", "-ec", command], check=True)


def second_network() -> None:
    """Connects hosts 0 and 1 directly, as 10.88.0.0/24 on eth1."""
    shell("ip -n host0 link add eth1 type veth peer name eth1 netns host1")
    for host in range(2):
        shell(f"ip -n host{host} addr add 10.88.0.{host + 1}/24 dev eth1")
        shell(f"ip -n host{host} link set eth1 up")


def need(command: str, what: str) -> None:
    if subprocess.run(["bash", "-ec", command], capture_output=True, check=False).returncode:
        pytest.skip(f"needs {what}")


def hosts(n: int, rate: str | None = None) -> None:
    need("unshare --net --mount ip link add type veth; command -v tc", "emulated hosts")
    testbed.create(n)
    for host in range(n if rate else 0):
        testbed.shape(host, str(rate), burst="32k")


def block(host: int, rule: str) -> None:
    need("command -v iptables", "iptables")
    subprocess.run(testbed.on(host, "iptables", "-A", "INPUT", *rule.split()), check=True)


def block_reverse_connections(host: int) -> None:
    """Drops their hellos, by the ranks, channel and index in them."""
    fields = "00" * 8 + "feffffff" + "00" * 4
    block(host, f"-p tcp -m string --algo kmp --hex-string |{fields}| -j DROP")
