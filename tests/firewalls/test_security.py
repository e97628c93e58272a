# SPDX-License-Identifier: Apache-2.0
"""Authentication and encryption where a peer connects back, or a connection is reopened."""

import contextlib
import datetime
import mmap
import os
import re
import socket
import subprocess
import time

import job
import pytest
import testbed
from idle_proxy import IDLE_S, IdleProxy
from isolation import block, hosts, isolated

STORE_PORT, RANK_PORT = 29500, 5009
TEXT = "the-weights-of-the-model"


def import_torch(build):
    os.environ.update(HOCKET_LIBRARY=str(build / "libhocket.so"), HOCKET_PORT_RANGE="5000-5009")
    pytest.importorskip("hocket.torch")
    return pytest.importorskip("torch")


def with_secret(file, text):
    file.touch(0o600)
    file.write_text(text * 32)
    return {"HOCKET_SECRET_FILE": file}


def close_host(host):
    block(host, f"-i eth0 -p tcp --syn ! --dport {STORE_PORT} -j DROP")


def join(torch, rank, timeout_s=30):
    testbed.enter(rank)
    address = f"tcp://{testbed.address(0)}:{STORE_PORT}"
    timeout = datetime.timedelta(seconds=timeout_s)
    torch.distributed.init_process_group("hocket", address, timeout, 2, rank)


def packets_with(host, pattern):
    """Starts to count those that arrive, and returns a function that reads the count."""
    block(host, f"-i eth0 -m string --algo kmp --string {pattern}")
    command = testbed.on(host, "iptables", "-vnxL", "INPUT")
    return lambda: int(
        re.search(rf"^ *(\d+).*{pattern}", subprocess.check_output(command, text=True), re.M)[1]
    )


@pytest.mark.parametrize("security", ["secret", "default"])
@pytest.mark.parametrize("way", ["closed_root", "closed_later", "reopened"])
@isolated
def test_the_default_hides_the_data(way, security, build, tmp_path):
    """The bootstrap's tables, which name each host, are encrypted in either case."""
    hosts(2)
    torch, paused = import_torch(build), mmap.mmap(-1, 2)
    if way == "closed_root":
        close_host(0)
    texts = [packets_with(host, TEXT) for host in range(2)]
    tables = packets_with(1, "host1")

    def exchange(rank):
        join(torch, rank)
        text = torch.frombuffer(bytearray(TEXT.encode() * 400), dtype=torch.uint8)
        received = torch.zeros_like(text)
        torch.distributed.all_to_all_single(received, torch.ones_like(text))
        paused[rank] = 1
        job.wait_until(lambda: not paused[rank])
        group = torch.distributed.new_group() if way == "closed_later" else None
        torch.distributed.all_to_all_single(received, text, group=group)
        assert torch.equal(received, text)
        torch.distributed.destroy_process_group()

    variables = {**with_secret(tmp_path / "secret", "a1"), "HOCKET_SECURITY": security}
    with job.Job() as owner, job.Job(variables) as ranks:
        proxies = [IdleProxy(owner, h, False, STORE_PORT) for h in range(2) if way == "reopened"]
        for rank in range(2):
            ranks.fork(lambda r=rank: exchange(r))
        job.wait_until(lambda: all(paused[:]))
        if proxies:  # either rank may have dialed the shared connection
            time.sleep(IDLE_S + 0.3)
            assert sum(proxy.close_idle() for proxy in proxies)
        if way == "closed_later":
            close_host(1)
        paused[:] = bytes(2)
        assert ranks.wait() == [0, 0]
    assert [count() > 0 for count in texts] == [security == "secret"] * 2
    assert tables() == 0


@isolated
def test_rank_0_admits_no_other_secret_where_it_has_connected(build, tmp_path):
    hosts(2)
    torch = import_torch(build)
    close_host(0)
    with job.Job() as ranks:
        for rank, text in enumerate(["a1", "b2"]):
            ranks.fork(lambda r=rank: join(torch, r, 10), with_secret(tmp_path / text, text))
        assert ranks.wait() == [1, 1]
        root, other = (process.output for process in ranks.processes)
        assert "refused a process at 10.77.0.2: it lacks this host's secret file" in root
        assert "10.77.0.1 has another secret" in other


@isolated
def test_a_rank_that_listens_for_rank_0_answers_nobody_else(build):
    hosts(3)
    torch = import_torch(build)
    close_host(0)
    block(1, f"-s {testbed.address(0)} -p tcp --syn -j DROP")
    with job.Job() as ranks:
        for rank in range(2):
            ranks.fork(lambda r=rank: join(torch, r))
        testbed.enter(2)
        others = []
        for said in b"", b"x", bytes(8), os.urandom(200):
            others.append(other := socket.socket())
            job.wait_until(lambda s=other: not s.connect_ex((testbed.address(1), RANK_PORT)))
            other.sendall(said)
        for other in others[1:]:
            with other, contextlib.suppress(ConnectionResetError):
                assert other.recv(1) == b""
        testbed.restore(1)
        assert ranks.wait() == [0, 0]
