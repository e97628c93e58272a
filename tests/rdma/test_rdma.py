# SPDX-License-Identifier: Apache-2.0
"""The cases of `make rdma-check`. Each returns a line for the report."""

from __future__ import annotations

import os
import re
import shlex
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest
import speed
from hosts import TRAINING, Cluster, Host, Result, python_command
from sample import FULL

MTU = 4096
ERROR = 3  # the exit code of rdma_rank after an error of hocket
# Ranks 0 and 1 share memory. Only the network can tell them what happens to rank 2.
TWO_AND_ONE = (0, 0, 1)


@contextmanager
def counting(hosts: Sequence[Host]) -> Iterator[Counter[str]]:
    """Yields the growth of the devices' counters, which is filled in at the end."""
    growth: Counter[str] = Counter()
    before = [host.counters() for host in hosts]
    yield growth
    for host, old in zip(hosts, before):
        growth.update({name: value - old[name] for name, value in host.counters().items()})


def confirm_rdma(growth: Counter[str], messages: int, payload: int) -> str:
    """Checks that the device has carried at least this much, and never lacked a receive."""
    assert messages and payload, "nothing was sent by ib"
    assert not growth["rcvd_rnr_err"], "a write found no receive"
    minimums = {"sent_pkts": max(messages, payload // MTU), "rx_write_requests": messages}
    for name, least in minimums.items():
        if name in growth:
            assert growth[name] >= least, f"{name} grew by {growth[name]}, less than {least}"
            return f"{payload / 1e6:.1f} MB, {name} +{growth[name]}"
    return f"{payload / 1e6:.1f} MB, unconfirmed: the device has no known counter"


def run_cmocka(cluster: Cluster, command: str, env: dict[str, str] | None = None) -> str:
    output = cluster.hosts[0].run(command, env, timeout_s=2400).expect()
    assert "SKIP" not in output and re.search(r"PASSED  \] [1-9]", output), f"skipped:\n{output}"
    return output


def first_error(results: Sequence[Result], *texts: str) -> str:
    """Checks that all ranks failed with these texts, and returns the error of the first."""
    outputs = [result.expect(ERROR, *texts) for result in results]
    return outputs[0].splitlines()[-1]


# ---- On one host


def conformance(cluster: Cluster, arguments: str) -> str:
    command = f"{cluster.program('tests/conformance_test')} {arguments}"
    with counting(cluster.hosts[:1]) as growth:
        output = run_cmocka(cluster, command)
    found = re.findall(r"(\d+) calls, (\d+) messages and (\d+) bytes by ib", output)
    calls, messages, payload = (sum(int(row[k]) for row in found) for k in range(3))
    return f"{calls} calls, {confirm_rdma(growth, messages, payload)}"


def counts(cluster: Cluster) -> str:
    output = run_cmocka(cluster, cluster.program("tests/rdma_test"))
    return "\n".join(re.findall(r"^count: (.*)", output, re.M))


def suite(cluster: Cluster, name: str) -> str:
    with counting(cluster.hosts[:1]) as growth:
        output = run_cmocka(
            cluster, cluster.program(f"tests/{name}"), {"HOCKET_TEST_NETWORK": "ib"}
        )
    confirm_rdma(growth, 1, 1)
    return f"{output.count('[       OK ]')} tests"


def memory_limit(cluster: Cluster) -> str:
    without_privilege = "setpriv --bounding-set -ipc_lock " * (os.geteuid() == 0)
    job = f"{cluster.program('bin/hocket')} run -n 2 --transport ib --"
    job += f" {cluster.program('tests/rdma_rank')} 10"

    def run(limit_kib: int) -> Result:
        return cluster.hosts[0].run(f"ulimit -l {limit_kib} && {without_privilege}{job}")

    run(64).expect(ERROR, "rank 0 cannot use RDMA: cannot pin", "raise `ulimit -l` from 64 to")
    output = run(1500).expect(ERROR, "cannot pin memory for", "raise `ulimit -l` from 1500 to")
    advised_kib = int(re.findall(r"from 1500 to (\d+)", output)[0])
    run(advised_kib).expect(0, "rank 1: correct")
    return f"64 and 1500 KiB are refused; the advised {advised_kib} KiB suffice"


# ---- On two hosts


def checked_job(
    cluster: Cluster, arguments: str, placement: Sequence[int], **env: object
) -> tuple[str, Counter[str]]:
    with counting(cluster.machines) as growth:
        results = cluster.job(f"{cluster.program('tests/rdma_rank')} {arguments}", placement, env)
    output = "".join(result.expect(0, "correct") for result in results)
    sent = re.findall(r"sent (\d+) by shm, (\d+) by ib", output)
    assert len(sent) == len(placement), f"not all ranks used ib:\n{output}"
    assert any(int(shm) for shm, _ in sent) == (len(placement) > 2), f"wrong routes:\n{output}"
    return confirm_rdma(growth, 1, sum(int(ib) for _, ib in sent)), growth


def shared_memory_and_rdma(cluster: Cluster) -> str:
    return checked_job(cluster, "20", (0, 0, 1, 1))[0]


def paused_rank(cluster: Cluster) -> str:
    # The pause outlasts all retransmissions.
    return checked_job(cluster, "10 pause", TWO_AND_ONE, HOCKET_IB_TIMEOUT=17)[0]


def forking_rank(cluster: Cluster) -> str:
    return checked_job(cluster, "20 fork", (0, 1))[0]


def killed_rank(cluster: Cluster, fault: str) -> str:
    results = cluster.job(f"{cluster.program('tests/rdma_rank')} 10 {fault}", TWO_AND_ONE)
    return first_error(results[:2], "rank 2 (host", "died")


def training(cluster: Cluster) -> str:
    reference = [float(x) for x in (cluster.build / "digits.losses").read_text().split()]
    with tempfile.NamedTemporaryFile("r") as file, counting(cluster.machines) as growth:
        command = f"{cluster.program('bin/train_digits')} {TRAINING} {shlex.quote(file.name)}"
        for result in cluster.job(command, (0, 0, 1, 1)):
            result.expect()
        losses = [float(x) for x in Path(file.name).read_text().split()]
    assert len(losses) == len(reference) == 8, f"{len(losses)} epochs"
    errors = [abs(a - b) / a for a, b in zip(reference, losses)]
    assert all(error <= 1e-5 for error in errors), f"losses {losses}, expected {reference}"
    confirm_rdma(growth, len(losses), 1)
    return f"2+2 ranks; losses differ from one rank's by at most {max(errors):.1e}"


def pytorch(cluster: Cluster) -> str:
    command = python_command(cluster.build, "tests/rdma/torch_rank.py")
    with counting(cluster.machines) as growth:
        outputs = [result.expect(0, "correct") for result in cluster.job(command, (0, 1))]
    return confirm_rdma(growth, 1, sum(int(re.findall(r"(\d+) bytes", o)[0]) for o in outputs))


# ---- These change the network, so they run only in the virtual machines


@contextmanager
def changed(cluster: Cluster, change: str, undo: str) -> Iterator[None]:
    for host in cluster.machines:
        host.run(change).expect()
    try:
        yield
    finally:
        for host in cluster.machines:
            host.run(undo).expect()


def packet_loss(cluster: Cluster) -> str:
    lose = "tc qdisc add dev eth0 root netem loss 0.2%"
    with changed(cluster, lose, "tc qdisc del dev eth0 root"):
        detail, growth = checked_job(cluster, "150", (0, 1), HOCKET_IB_TIMEOUT=17)
    assert growth["out_of_seq_request"], "no packet was lost"
    return f"{detail}, {growth['out_of_seq_request']} out of sequence"


def blocked_roce(cluster: Cluster) -> str:
    block = (
        "tc qdisc add dev eth0 ingress && tc filter add dev eth0 ingress protocol ip u32 "
        "match ip protocol 17 0xff match ip dport 4791 0xffff action drop"
    )
    settings = {} if FULL else {"HOCKET_IB_TIMEOUT": 14}
    with changed(cluster, block, "tc qdisc del dev eth0 ingress"):
        results = cluster.job(f"{cluster.program('tests/rdma_rank')} 10", TWO_AND_ONE, settings)
    texts = "is not reachable from rank", "rxe0:1", "192.0.2.1", "192.0.2.2", "UDP port 4791"
    return first_error(results, *texts)


def unroutable_gid(cluster: Cluster) -> str:
    command = f"{cluster.program('tests/rdma_rank')} 10"
    settings = [{"HOCKET_IB_GID_INDEX": index, "HOCKET_IB_TIMEOUT": 14} for index in (1, 0)]
    results = cluster.job(command, (0, 1), *settings)
    return first_error(results, "rxe0:1", "fe80::", "HOCKET_IB_GID_INDEX")


def inactive_port(cluster: Cluster) -> str:
    add = "ip link add down0 type veth && rdma link add rxe1 type rxe netdev down0"
    command = f"{cluster.program('tests/rdma_rank')} 2"
    with changed(cluster, add, "rdma link del rxe1 && ip link del down0"):
        for result in cluster.job(command, (0, 1)):
            result.expect(0, "correct")
        results = cluster.job(command, (0, 1), {}, {"HOCKET_IB_HCA": "rxe1"})
    return first_error(results, "rank 1 cannot use RDMA: no active port among rxe1:1")


def with_host_number(command: str) -> str:
    """Sets $n to 1 on the first guest and to 2 on the second."""
    return f"n=$(($(tr -dc 0-9 < /proc/sys/kernel/hostname) + 1)) && {command}"


def selected_sources(cluster: Cluster, arguments: str = "5", **env: object) -> list[str]:
    """Runs a job, and returns each host's port and address."""
    command = f"{cluster.program('tests/rdma_rank')} {arguments}"
    results = cluster.job(command, (0, 1), {"HOCKET_DEBUG": "INFO", **env})
    pattern = r"RDMA port (\S+): .* GID \d+ \((\S+)\)"
    return [" ".join(re.findall(pattern, r.expect(0, "correct"))[0]) for r in results]


def unreachable_port(cluster: Cluster, address: str) -> str:
    """Each host gets an active port that leads nowhere, and comes first by name."""
    add = "ip link add rail0 type veth peer name rail1 && ip link set rail1 up"
    add += " && ip link set rail0 up && rdma link add rail type rxe netdev rail0"
    if address:
        add += f" && ip address add {address} dev rail0"
    with changed(cluster, with_host_number(add), "rdma link del rail && ip link del rail0"):
        ports = cluster.hosts[0].run(f"{cluster.program('bin/hocket')} info rdma").expect()
        assert re.search(r"rail:1.* active", ports), ports
        sources = selected_sources(cluster)
    assert sources == ["rxe0:1 192.0.2.1", "rxe0:1 192.0.2.2"], sources
    return ", ".join(sources)


def subnet_per_host(cluster: Cluster) -> str:
    change = (
        "ip address {0} 198.18.$n.1/24 dev eth0 && "
        "ip route {0} 198.18.$((3 - n)).0/24 via 192.0.2.$((3 - n))"
    )
    with changed(cluster, *(with_host_number(change.format(verb)) for verb in ("add", "del"))):
        sources = selected_sources(cluster, HOCKET_IB_ADDR_RANGE="198.18.0.0/16")
    assert sources == ["rxe0:1 198.18.1.1", "rxe0:1 198.18.2.1"], sources
    return ", ".join(sources)


def moved_gid(cluster: Cluster) -> str:
    """Live queue pairs keep the entry of a removed address, so it returns at another index."""
    add, remove = (
        with_host_number(f"ip address {v} 198.18.0.$n/24 dev eth0") for v in ("add", "del")
    )
    entry = "grep -ls ffff:c612:0002 /sys/class/infiniband/rxe0/ports/1/gids/* | grep ."
    present = f"until {entry}; do sleep 0.1; done"
    flap = f"{remove} && while {entry}; do sleep 0.1; done && {add} && {present}"
    with changed(cluster, add, remove):
        before = Path(cluster.hosts[1].run(present).expect().strip()).name
        arguments = f"5 run sh -c {shlex.quote(flap)}"
        selected_sources(cluster, arguments, HOCKET_IB_ADDR_RANGE="198.18.0.0/24")
        after = Path(cluster.hosts[1].run(present).expect().strip()).name
    assert before != after, f"the GID stayed at index {before}"
    return f"from index {before} to {after}"


def case(name, function, /, *marks, **arguments):
    return pytest.param(partial(function, **arguments), id=name, marks=marks)


FULL_ONLY, VM_ONLY = pytest.mark.full, pytest.mark.changes_network
SWEEP = pytest.mark.sampled(2, group="conformance")
CASES = [
    *(
        case(f"conformance, {n} ranks", conformance, SWEEP, arguments=f"rdma_{n}")
        for n in range(2, 6)
    ),
    case("conformance, event", conformance, FULL_ONLY, arguments="rdma_event"),
    case("requests", suite, FULL_ONLY, name="async_test"),
    case("compression", suite, FULL_ONLY, name="wire_test"),
    case("send and receive", suite, FULL_ONLY, name="semantics_test"),
    case("counts", counts),
    case("ulimit -l", memory_limit),
    case("shm and RDMA", shared_memory_and_rdma),
    case("digits training", training),
    case("killed rank", killed_rank, fault="kill"),
    case("killed, child lives", killed_rank, fault="fork-kill"),
    case("paused rank", paused_rank),
    case("fork", forking_rank),
    case("0.2 % packet loss", packet_loss, VM_ONLY),
    case("RoCE blocked", blocked_roce, VM_ONLY),
    case("unroutable GID", unroutable_gid, VM_ONLY),
    case("inactive port", inactive_port, VM_ONLY),
    case("port without address", unreachable_port, VM_ONLY, address=""),
    case("port on a private subnet", unreachable_port, VM_ONLY, address="198.19.$n.1/24"),
    case("a subnet per host", subnet_per_host, VM_ONLY),
    case("GID moves", moved_gid, VM_ONLY),
    case("PyTorch", pytorch, FULL_ONLY),
    case("speed", speed.bandwidth, FULL_ONLY),
]


@pytest.mark.parametrize("run", CASES)
def test_rdma(run, cluster):
    print(run(cluster), end=" ")
