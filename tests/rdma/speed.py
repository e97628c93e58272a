# SPDX-License-Identifier: Apache-2.0
"""Measures one-way bandwidth between the two hosts in interleaved runs. It judges nothing."""

from __future__ import annotations

import re
import shlex
import shutil
import statistics
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from hosts import Cluster, free_port

MESSAGE_BYTES = 1 << 20
ROUNDS = 5
REFERENCE = "ib_write_bw"
MPI_PROGRAM = "bin/rdma_stream_mpi"


def mb_per_s(output: str) -> float:
    return float(re.findall(r"([\d.]+) MB/s", output)[-1])


def perftest(cluster: Cluster, messages: int) -> float:
    """Runs on the ports and GIDs that hocket selects."""
    ranks = cluster.job(f"{cluster.program('bin/rdma_rank')} 0", (0, 1), {"HOCKET_DEBUG": "INFO"})
    options = f"-F -s {MESSAGE_BYTES} -n {messages} -p {free_port()} --report_gbits"
    server, client = (
        "ib_write_bw -d {} -i {} -x {} ".format(*port[0]) + options
        for port in (re.findall(r"RDMA port (\S+):(\d+):.* GID (\d+)", r.expect()) for r in ranks)
    )
    with ThreadPoolExecutor() as pool:
        serving = pool.submit(cluster.hosts[0].run, server)
        retrying = f"until {client} {cluster.address}; do sleep 1; done"
        output = cluster.hosts[1].run(retrying).expect()
        serving.result().expect()
    # Of the columns, only Mpps has enough digits for a slow link.
    return float(re.findall(rf"^ *{MESSAGE_BYTES} .* ([\d.]+) *$", output, re.M)[0]) * MESSAGE_BYTES


def hocket(cluster: Cluster, messages: int, memory: str) -> float:
    command = f"{cluster.program('bin/rdma_stream')} {MESSAGE_BYTES} {messages} {memory}"
    return mb_per_s("".join(result.expect() for result in cluster.job(command, (0, 1))))


def open_mpi(cluster: Cluster, messages: int) -> float:
    *agent, peer = cluster.hosts[1].shell
    if len(cluster.machines) == 1:
        placement = "-n 2 --oversubscribe"
    else:
        placement = f"-H localhost,{peer} --mca plm_rsh_agent {shlex.quote(' '.join(agent))}"
    command = (
        f"mpirun.openmpi --allow-run-as-root {placement} --mca plm_rsh_no_tree_spawn 1 "
        "--mca pml ucx --mca pml_ucx_tls any --mca pml_ucx_devices any --mca btl self "
        "-x UCX_TLS=rc,self -x UCX_UD_VERBS_ETH_DGID_CHECK=n "
        f"{cluster.program(MPI_PROGRAM)} {MESSAGE_BYTES} {messages} malloc"
    )
    return mb_per_s(cluster.hosts[0].run(command).expect())


def bandwidth(cluster: Cluster) -> str:
    runs: dict[str, Callable[[int], float]] = {
        REFERENCE: partial(perftest, cluster),
        "hocket, hk_mem_alloc": partial(hocket, cluster, memory="alloc"),
        "hocket, malloc": partial(hocket, cluster, memory="malloc"),
    }
    if (cluster.build / MPI_PROGRAM).exists() and shutil.which("mpirun.openmpi"):
        runs["Open MPI over UCX"] = partial(open_mpi, cluster)
    messages = max(16, int(3 * runs[REFERENCE](16)))  # about 3 s
    rounds = [{name: run(messages) for name, run in runs.items()} for _ in range(ROUNDS)]
    lines = [f"{messages} messages of 1 MiB, mean of {ROUNDS} interleaved rounds (range):"]
    for name in runs:
        rates = [measured[name] for measured in rounds]
        ratio = statistics.mean(rates) / statistics.mean(measured[REFERENCE] for measured in rounds)
        spread = f"({min(rates):.1f}-{max(rates):.1f})"
        lines.append(f"{name:<21} {statistics.mean(rates):7.1f} MB/s {spread:<15} {ratio:.2f}x")
    return "\n".join(lines)
