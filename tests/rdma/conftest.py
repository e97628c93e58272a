# SPDX-License-Identifier: Apache-2.0
"""The options that tests/rdma/check passes on, and the hosts that they describe."""

import os
import platform
import secrets
import shlex

import pytest
from hosts import Cluster, Host


def pytest_addoption(parser):
    for name in "--only", "--remote", "--address":
        parser.addoption(name, default="")
    parser.addoption("--in-vm", action="store_true")


def pytest_configure(config):
    config.addinivalue_line("markers", "changes_network: runs only in the virtual machines")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    items[:] = [item for item in items if config.option.only in item.callspec.id]
    if not config.option.in_vm:
        items[:] = [item for item in items if not item.get_closest_marker("changes_network")]


@pytest.fixture(scope="session")
def cluster(pytestconfig, build):
    """Also describes the hosts, and gives them one secret: they may share no home folder."""
    option = pytestconfig.option
    second = Host(tuple(shlex.split(option.remote))) if option.remote else Host()
    cluster = Cluster((Host(), second), option.address or "127.0.0.1", build)
    hocket = cluster.program("bin/hocket")
    where = "two hosts" if option.remote else "one host, by loopback"
    print(f"\nRDMA check on {'Soft-RoCE in two emulated hosts' if option.in_vm else where}")
    print(f"Linux {platform.release()}, {platform.machine()}")
    file = os.environ["HOCKET_SECRET_FILE"] = f"/tmp/hocket-rdma-{secrets.token_hex(8)}"
    write_secret = f"umask 077 && set -C && echo {secrets.token_hex(32)} > {file}"
    for host in cluster.machines:
        host.run(write_secret).expect()
        facts = f"{hocket} info | head -n 3; echo ulimit -l $(ulimit -l); {hocket} info rdma"
        print(host.run(f"{facts}; grep -sH . /sys/class/infiniband/*/fw_ver").output, flush=True)
    yield cluster
    for host in cluster.machines:
        host.run(f"rm {file}")
