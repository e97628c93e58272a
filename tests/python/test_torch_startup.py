# SPDX-License-Identifier: Apache-2.0
"""The ports and connections that the creation of a process group needs."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import job
import pytest
import testbed
from ranks import file_barrier, say, stop, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import LONG, both_names, run, select, start, summed  # noqa: E402

from hocket import _bootstrap, _identity  # noqa: E402
from hocket.torch.backend import _rendezvous  # noqa: E402


def forget_launcher() -> None:
    names = "RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE", "HOCKET_ADDR"
    for name in (*names, "HOCKET_JOB", "HOCKET_RANK", "HOCKET_RANKS"):
        os.environ.pop(name, None)


def listening() -> list[str]:
    """Returns the TCP listeners of this network namespace, except those on loopback."""
    lines = subprocess.check_output(["ss", "-Hltn"], text=True).splitlines()
    addresses = [line.split()[3] for line in lines]
    return [address for address in addresses if not address.startswith(("127.", "[::1]"))]


def run_on_hosts(
    hosts: int, ranks: int, place: Path, body: Callable[..., Any], *arguments: Any
) -> None:
    def main() -> None:
        testbed.create(hosts)
        run(ranks, place, body, *arguments)

    if job.run([sys.executable, testbed.__file__, "run", 1, "true"]).returncode == 77:
        pytest.skip("emulated hosts need root and iproute2")
    with job.Job({"TESTBED_HOSTS": hosts}) as started:
        started.fork(main)
        assert started.wait() == [0]


# ---- Ports


def without_a_launcher(rank: int, ranks: int, place: str, name: str) -> None:
    forget_launcher()
    os.environ["HOCKET_TRANSPORT"] = "tcp"
    _rendezvous._LOCAL_SECONDS = 30.0  # for a loaded machine
    meet, seen = _bootstrap.meet, []

    def look_and_meet(*arguments: Any) -> Any:
        seen.append(listening())
        return meet(*arguments)

    _bootstrap.meet = look_and_meet  # type: ignore[assignment]
    start(rank, ranks, place, name)
    assert summed(1) == ranks
    assert [*seen, listening()] == [[], []]
    stop()


@both_names
@pytest.mark.parametrize("ranks", [1, 3])
def test_one_host_listens_only_on_loopback(tmp_path: Path, name: str, ranks: int) -> None:
    run_on_hosts(1, ranks, tmp_path, without_a_launcher, name)


def root_says_localhost(rank: int, ranks: int, place: str) -> None:
    forget_launcher()
    if rank == 1:  # the only one on another host
        wait_until(place)
    host = testbed.address(0) if rank == 1 else "localhost"
    if rank == 2:
        wait_until(f"{place}store")
    store = dist.TCPStore(host, 29500, is_master=rank == 0, wait_for_workers=False)
    if rank == 0:
        say(f"{place}store")
    if rank == 2:
        say(place)
    dist.init_process_group("hocket", store=store, rank=rank, world_size=ranks, timeout=LONG)
    assert summed(1) == ranks
    stop()


def test_rank_0_of_several_hosts_may_call_its_store_localhost(tmp_path: Path) -> None:
    run_on_hosts(2, 3, tmp_path, root_says_localhost)


def test_late_ranks_and_stale_requests_do_not_count_as_local() -> None:
    store, short = dist.HashStore(), timedelta(seconds=0.01)
    assert not _rendezvous.are_all_local(store, 2, short, _identity.NONE)
    with pytest.raises(RuntimeError):
        _rendezvous.ask(store, 1, short)
    assert not _rendezvous.are_all_local(store, 2, LONG, _identity.NONE)


# ---- Connections


def isolated_clients(rank: int, ranks: int, place: str, name: str, launcher: str) -> None:
    for other in range(1, ranks) if rank else ():
        rule = f"-A INPUT -s {testbed.address(other)} -i eth0 -p tcp -j REJECT"
        subprocess.run(["iptables", *rule.split()], check=True)
    file_barrier(rank, range(ranks), place)
    forget_launcher()
    os.environ.update(TORCH_GLOO_LAZY_INIT="1", HOCKET_OPTIMIZE="fused-adam")
    if launcher == "mpirun":
        os.environ.update(OMPI_COMM_WORLD_RANK=str(rank), OMPI_COMM_WORLD_SIZE=str(ranks))
        os.environ.update(HOCKET_ADDR=testbed.address(0), HOCKET_PORT="29500")
        dist.init_process_group(select(name), timeout=LONG)
    else:
        start(rank, ranks, place, name)
    for group in None, dist.new_group():
        if rank:
            dist.send(torch.tensor(rank), 0, group)
        for client in () if rank else range(1, ranks):
            dist.recv(received := torch.tensor(0), client, group)
            assert received == client
    file_barrier(rank, range(ranks), f"{place}done")


@pytest.mark.parametrize(
    ("name", "launcher"), [("hocket", "none"), ("gloo", "none"), ("hocket", "mpirun")]
)
def test_creation_needs_only_pairs_with_rank_0(tmp_path: Path, name: str, launcher: str) -> None:
    run_on_hosts(4, 4, tmp_path, isolated_clients, name, launcher)


def late_members(rank: int, ranks: int, place: str) -> None:
    start(rank, ranks, place, "gloo")
    for late in range(ranks):
        if rank == late:
            file_barrier(rank, range(ranks), f"{place}{late}")
            say(f"{place}{late}")
        else:
            say(f"{place}{late}.barrier{rank}")
        dist.new_group()
        assert Path(f"{place}{late}.said").exists()
    stop()


def test_new_group_waits_for_each_rank_of_an_incomplete_tree(tmp_path: Path) -> None:
    run(7, tmp_path, late_members)
