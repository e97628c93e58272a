# SPDX-License-Identifier: Apache-2.0
"""Measures one-way bandwidth between the two hosts in interleaved runs. It judges nothing."""

from __future__ import annotations

import re
import shlex
import shutil
import statistics
from collections.abc import Callable
from functools import partial

from hosts import MPI_PROGRAM, Cluster, result_of
from job import Job

MIB = 1 << 20
SIZES = (MIB, 16 * MIB)
ROUNDS = 5
SECONDS = 2  # of each run
REFERENCE = "ib_write_bw"


def mb_per_s(output: str) -> float:
    return float(re.findall(r"([\d.]+) MB/s", output)[-1])


def perftest(cluster: Cluster, size: int, messages: int) -> float:
    """Runs on the ports and GIDs that hocket selects."""
    ranks = cluster.job(f"{cluster.program('tests/rdma_rank')} 0", (0, 1), {"HOCKET_DEBUG": "INFO"})
    with Job() as job:
        options = f"-F -s {size} -n {messages} -p {job.reserve_port()} --report_gbits"
        ports = (re.findall(r"RDMA port (\S+):(\d+):.* GID (\d+)", r.expect()) for r in ranks)
        server, client = ("ib_write_bw -d {} -i {} -x {} ".format(*p[0]) + options for p in ports)
        serving = cluster.hosts[0].start(job, server, {})
        retry = "do [ $((n += 1)) -lt 9 ] || exit; sleep 1; done"  # until the server listens
        output = cluster.hosts[1].run(f"until {client} {cluster.address}; {retry}").expect()
        result_of(serving).expect()
    # Of the columns, only Mpps has enough digits for a slow link.
    return float(re.findall(rf"^ *{size} .* ([\d.]+) *$", output, re.M)[0]) * size


def hocket(cluster: Cluster, size: int, messages: int, memory: str) -> float:
    command = f"{cluster.program('tests/rdma_stream')} {size} {messages} {memory}"
    return mb_per_s("".join(result.expect() for result in cluster.job(command, (0, 1))))


def open_mpi(cluster: Cluster, size: int, messages: int) -> float:
    *agent, peer = cluster.hosts[1].shell
    if len(cluster.machines) == 1:
        placement = "-n 2 --oversubscribe"
    else:
        placement = f"-H localhost,{peer} --mca plm_rsh_agent {shlex.quote(' '.join(agent))}"
    command = (
        f"mpirun.openmpi --allow-run-as-root {placement} --mca plm_rsh_no_tree_spawn 1 "
        "--mca pml ucx --mca pml_ucx_tls any --mca pml_ucx_devices any --mca btl self "
        "-x UCX_TLS=rc,self -x UCX_UD_VERBS_ETH_DGID_CHECK=n "
        f"{cluster.program(MPI_PROGRAM)} {size} {messages} malloc"
    )
    return mb_per_s(cluster.hosts[0].run(command).expect())


def table(runs: dict[str, Callable[[int, int], float]], size: int, total_bytes: float) -> str:
    messages = max(5, int(total_bytes / size))  # perftest needs 5
    rounds = [{name: run(size, messages) for name, run in runs.items()} for _ in range(ROUNDS)]
    reference = statistics.mean(measured[REFERENCE] for measured in rounds)
    lines = [f"{messages} x {size // MIB} MiB; mean (range) of {ROUNDS} interleaved rounds:"]
    for name in runs:
        rates = [measured[name] for measured in rounds]
        mean, spread = statistics.mean(rates), f"({min(rates):.1f}-{max(rates):.1f})"
        lines.append(f"  {name:<21} {mean:7.1f} MB/s {spread:<15} {mean / reference:.2f}x")
    return "\n".join(lines)


def bandwidth(cluster: Cluster) -> str:
    runs: dict[str, Callable[[int, int], float]] = {
        REFERENCE: partial(perftest, cluster),
        "hocket, hk_mem_alloc": partial(hocket, cluster, memory="alloc"),
        "hocket, malloc": partial(hocket, cluster, memory="malloc"),
    }
    has_mpi = (cluster.build / MPI_PROGRAM).exists() and shutil.which("mpirun.openmpi")
    if has_mpi:
        runs["Open MPI over UCX"] = partial(open_mpi, cluster)
    total_bytes = SECONDS * 1e6 * perftest(cluster, MIB, 16)
    tables = [table(runs, size, total_bytes) for size in SIZES]
    return "\n".join(tables + ["Not run: Open MPI, which needs Debian's build"] * (not has_mpi))
