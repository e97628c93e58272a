# SPDX-License-Identifier: Apache-2.0
"""Installs Ray and starts it on two nodes, with all of its outbound requests turned off.

Before changing its version, check in the new source that OFFLINE still covers them.
"""

from __future__ import annotations

import sys
from importlib.metadata import version
from pathlib import Path

import testbed
from common import site_packages, virtualenv
from nodes import Nodes

ROOT = Path(__file__).resolve().parents[2]
HEAD = f"{testbed.address(0)}:6379"
OFFLINE = {
    # Otherwise a process finds its own address by connecting to a public name server.
    "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",
    "RAY_USAGE_STATS_ENABLED": "0",
    # `ray start` still reports that statistics are off. An empty URL fails before any lookup.
    "RAY_USAGE_STATS_REPORT_URL": "",
    # A node with TPUs would query the cloud's metadata service.
    "TPU_VISIBLE_CHIPS": "",
}
# Without this file the dashboard queries three metadata services, even with statistics off.
BOOTSTRAP_CONFIG = "provider: {type: local}\n"
# With the first variable at 0, `ray start` does not join a cluster. With 1, it and Ray's agents
# look up their address, even when it is given. So only this process gets 1, with a fixed answer.
START = """
import sys
from ray._private import ray_constants, services
from ray.scripts.scripts import main

address = sys.argv.pop(1)
services.node_ip_address_from_perspective = lambda peer=None: address
ray_constants.ENABLE_RAY_CLUSTER = True
sys.argv.append(f"--node-ip-address={address}")
main()
"""
# Nodes have no DNS, so a request by name would fail unseen. This makes it count as having no route.
UNROUTED_NAMES = "10.77.255.1 usage-stats.ray.io metadata.google.internal\n"


def install(build: Path) -> Path:
    """Returns a folder with Ray, for the PYTHONPATH of this interpreter, which has PyTorch."""
    packages = "ray[train]", f"numpy=={version('numpy')}"
    return site_packages(virtualenv(build / "ray", "--no-compile", *packages))


def start(nodes: Nodes, build: Path, packages: Path) -> None:
    """Starts the head on node 0 and a worker node on node 1. Each has a resource of its name."""
    (nodes.folder / "home/ray_bootstrap_config.yaml").write_text(BOOTSTRAP_CONFIG)
    with nodes.hosts_file.open("a") as hosts:
        hosts.write(UNROUTED_NAMES)
    nodes.environment |= OFFLINE | {
        "PATH": f"{Path(sys.executable).parent}:{nodes.environment['PATH']}",
        "PYTHONPATH": f"{ROOT}/python:{ROOT}/tests/clusters:{ROOT}/tests/support:{packages}",
        "HOCKET_LIBRARY": str(build / "libhocket.so"),
        "OMP_NUM_THREADS": "1",
        "RAY_ADDRESS": HEAD,  # so that no driver starts a cluster of its own
        "RAY_TMPDIR": "/run",  # unlike /tmp, it belongs to the node
        "RAY_DEDUP_LOGS": "0",
        # By default, a busy machine gets workers killed or starves them.
        "RAY_memory_monitor_refresh_ms": "0",
        "RAY_worker_niceness": "0",
        "RAY_TRAIN_WORKER_GROUP_START_TIMEOUT_S": "300",
    }
    # The token goes to the home folder, which the nodes share.
    nodes.run(0, "python", "-m", "ray.scripts.scripts", "get-auth-token", "--generate")
    roles = [["--head", "--port=6379", "--include-dashboard=false"], [f"--address={HEAD}"]]
    for node, role in enumerate(roles):
        resources = f'--resources={{"{nodes.names[node]}": 8}}'
        options = [*role, resources, "--num-cpus=2", "--object-store-memory=100000000"]
        result = nodes.run(node, "python", "-c", START, testbed.address(node), "start", *options)
        if result.returncode:
            raise RuntimeError(f"Ray did not start on node {node}:\n{result.stdout}")


def unrouted_attempts(nodes: Nodes, node: int) -> int:
    """Returns how often the node has tried to reach an address outside the testbed."""
    lines = nodes.run(node, "cat", "/proc/net/snmp", "/proc/net/snmp6").stdout.splitlines()
    names, values = (line.split() for line in lines if line.startswith("Ip:"))
    ipv6 = [line.split()[1] for line in lines if line.startswith("Ip6OutNoRoutes")]
    return sum(map(int, [values[names.index("OutNoRoutes")], *ipv6]))
