# SPDX-License-Identifier: Apache-2.0
"""Jobs start on unusual hosts, as they do on Gloo."""

import datetime
import os
import pathlib
import socket
import time

import job
import pytest
import testbed
from idle_proxy import IdleProxy
from isolation import block, hosts, isolated, need, shell

LIMIT = datetime.timedelta(seconds=20)
STORE_PORT = 29500
ONE_NODE = {"RANK": 0, "WORLD_SIZE": 1, "LOCAL_WORLD_SIZE": 1, "TORCHELASTIC_RUN_ID": "none"}
LIBCRYPTO = pytest.mark.parametrize("libcrypto", ["on", "off"])


def load(build, module="hocket"):
    os.environ.update(HOCKET_LIBRARY=str(build / "libhocket.so"), OMP_NUM_THREADS="1")
    os.environ["RES_OPTIONS"] = "timeout:1 attempts:1"
    return pytest.importorskip(module)


def run(placement, work, variables=None, of_rank=lambda rank: {}):
    def main(rank):
        testbed.enter(placement[rank])
        work(rank)

    with job.Job({"HOCKET_INIT_TIMEOUT": 20, **(variables or {})}) as ranks:
        for rank in range(len(placement)):
            ranks.fork(lambda r=rank: main(r), of_rank(rank))
        assert not any(ranks.wait())
        return "".join(process.output for process in ranks.processes)


def sum_through(store, rank, ranks=2):
    import torch

    import hocket.torch

    group = hocket.torch.create_group(store, rank, ranks, timeout=LIMIT)
    group.allreduce([x := torch.ones(4)]).wait()
    assert x.tolist() == [ranks] * 4
    group.shutdown()


def tcp_store(address, rank):
    import torch.distributed as dist

    return dist.TCPStore(address, STORE_PORT, 2, rank == 0, LIMIT)


def by_file(hocket, tmp_path, ranks=2):
    """Returns the work of a job whose id has no other channel, so that nobody connects back."""

    def work(rank):
        comm = hocket.init(rank=rank, ranks=ranks, store=tmp_path / "id")
        comm.barrier()
        comm.destroy()

    return work


@isolated
def test_any_address_can_be_bound(build, tmp_path):
    hosts(2)
    hocket = load(build)
    for host in range(2):
        testbed.set_sysctl(host, "ip_nonlocal_bind", 1)
    run([0, 1], by_file(hocket, tmp_path))

    def listen_at_the_other_host(rank):
        with pytest.raises(hocket.BootFailed, match="is not an address of this host"):
            hocket.init()

    run([0], listen_at_the_other_host, {**job.bootstrap_on(1), "RANK": 0, "WORLD_SIZE": 2})


@pytest.mark.parametrize("known_by", ["store", "name"])
@isolated
def test_a_host_has_more_addresses_than_an_id(known_by, build, tmp_path):
    hosts(2)
    load(build, "hocket.torch")
    import torch.distributed as dist

    for host in range(2):
        ip = f"ip -n host{host}"
        shell(f"{ip} addr flush dev eth0")
        for k in range(24):
            shell(f"{ip} addr add fd{k + 1:02x}:{host}::1/64 dev eth0 nodad")
        shell(f"{ip} link add link eth0 name front up type macvlan mode bridge")
        shell(f"{ip} addr add fd00::{host + 1}/64 dev front nodad")
    names = "fd00::1 host0\nfd00::2 host1\n" if known_by == "name" else "::1 host0 host1\n"
    (tmp_path / "hosts").write_text(f"{names}fd00::1 store\nfd00::2 client\n")
    shell(f"mount --bind {tmp_path}/hosts /etc/hosts")

    def work(rank):
        is_file = known_by == "name"
        sum_through(dist.FileStore(f"{tmp_path}/s") if is_file else tcp_store("store", rank), rank)

    run([0, 1], work)


@pytest.mark.parametrize("prefix", ["fd88::", "10.88.0."])
@isolated
def test_the_only_routable_address_is_on_loopback(prefix, build, tmp_path):
    hosts(2)
    hocket = load(build)
    for host in range(2):
        ip, own, other = f"ip -n host{host}", host + 1, 2 - host
        shell(f"{ip} addr flush dev eth0; {ip} addr add fe80::{own}/64 dev eth0 nodad")
        shell(f"{ip} addr add {prefix}{own} dev lo")
        shell(f"{ip} route add {prefix}{other} via inet6 fe80::{other} dev eth0")

    def work(rank):
        with hocket.init(rank=rank, ranks=2, store=tmp_path / "id") as comm:
            comm.barrier()

    assert "WARN" not in run([0, 1], work)


@isolated
def test_clones_of_a_machine_are_two_hosts(build, tmp_path):
    hosts(2)
    hocket, placement = load(build), [0, 1, 1, 0]

    def work(rank):
        assert testbed.libc.unshare(testbed.CLONE_NEWNS) == 0
        own = f"/proc/{os.getpid()}/ns"
        shell(f"mount -t tmpfs tmpfs {own}; touch {own}/net; mount -B /run/netns/host0 {own}/net")
        if rank == 2:  # a container with the host's network
            socket.sethostname("container")
        comm = hocket.init(rank=rank, ranks=4, store=tmp_path / "id")
        comm.barrier()
        assert comm._handle.routes().shared_ranks == 2
        comm.destroy()

    run(placement, work)


@pytest.mark.parametrize("api", ["numpy", "torch", "default group"])
@isolated
def test_a_launcher_of_one_node_does_not_limit_other_groups(api, build, tmp_path):
    hosts(2)
    hocket = load(build, "hocket" if api == "numpy" else "hocket.torch")
    variables = {**ONE_NODE, "MASTER_ADDR": "localhost", "MASTER_PORT": 29400}

    def work(rank):
        if api == "numpy":
            return by_file(hocket, tmp_path)(rank)
        if api == "torch":
            return sum_through(tcp_store(testbed.address(0), rank), rank)
        import torch.distributed as dist

        dist.init_process_group("hocket", f"tcp://{testbed.address(0)}:29500", LIMIT, 2, rank)
        dist.barrier()
        dist.destroy_process_group()

    run([0, 1], work, variables)


def sidecar(owner, host, connect_s=1.0):
    need("command -v iptables", "iptables")
    IdleProxy(owner, host, False, STORE_PORT, connect_s)


@LIBCRYPTO
@isolated
def test_a_rank_behind_a_sidecar_waits_for_rank_0(libcrypto, build):
    hosts(2)
    hocket, variables = load(build), {**job.bootstrap_on(0), **job.libcrypto(libcrypto)}

    def work(rank):
        time.sleep(0 if rank else 2)
        hocket.init().destroy()

    with job.Job() as owner:
        sidecar(owner, 1)
        run([0, 1], work, variables, lambda rank: {"RANK": rank, "WORLD_SIZE": 2})


@isolated
def test_a_sidecar_is_not_rank_0_of_a_slurm_step(build, tmp_path):
    """mpirun has placed rank 0 on the second node, so the others search for it."""
    hosts(3)
    hocket, placement = load(build), [1, 2]
    names = "".join(f"{testbed.address(host)} host{host}\n" for host in range(3))
    (tmp_path / "hosts").write_text(names)
    shell(f"mount --bind {tmp_path}/hosts /etc/hosts")
    variables = {
        **dict.fromkeys(["SLURM_JOB_NODELIST", "SLURM_STEP_NODELIST"], "host[0-2]"),
        **dict.fromkeys(["SLURM_JOB_ID", "SLURM_STEP_ID", "OMPI_COMM_WORLD_LOCAL_SIZE"], 1),
        "OMPI_COMM_WORLD_SIZE": 2,
        "PMIX_NAMESPACE": "job",
        "PMIX_SERVER_URI2": "5.10;tcp4",
    }
    with job.Job() as owner:
        sidecar(owner, 2)
        run(
            placement,
            lambda rank: hocket.init().destroy(),
            variables,
            lambda rank: {"OMPI_COMM_WORLD_RANK": rank},
        )


@isolated
def test_a_wrong_secret_behind_a_sidecar_is_refused(build, tmp_path):
    hosts(2)
    hocket = load(build)

    def work(rank):
        secret = pathlib.Path(os.environ["HOCKET_SECRET_FILE"])
        secret.touch(0o600)
        secret.write_text("1" * 64 if rank else "0" * 64)
        if rank:
            with pytest.raises(hocket.BootFailed, match="has another secret"):
                hocket.init()
            secret.write_text("0" * 64)
        hocket.init().destroy()

    def of_rank(rank):
        return {"RANK": rank, "WORLD_SIZE": 2, "HOCKET_SECRET_FILE": tmp_path / f"secret{rank}"}

    with job.Job() as owner:
        sidecar(owner, 1)
        run([0, 1], work, job.bootstrap_on(0), of_rank)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("libcrypto, connect_s", [("on", 1), ("on", 600), ("off", 1)])
@isolated
def test_a_sidecar_accepts_at_an_address_that_leads_nowhere(libcrypto, connect_s, build, tmp_path):
    hosts(2)
    hocket = load(build)
    shell("ip -n host0 addr flush dev eth0")
    for address in "10.77.0.100", testbed.address(0):
        shell(f"ip -n host0 addr add {address}/24 dev eth0")
    block(0, "-d 10.77.0.100 -p tcp --syn -j DROP")
    with job.Job() as owner:
        sidecar(owner, 1, connect_s)
        run([0, 1], by_file(hocket, tmp_path), job.libcrypto(libcrypto))


@isolated
def test_clients_that_cannot_connect_get_broadcasts_of_any_size(build, tmp_path):
    hosts(3)
    load(build, "hocket.torch")
    import torch
    import torch.distributed as dist

    import hocket.torch

    for host, other in (1, 2), (2, 1):
        block(host, f"-s {testbed.address(other)} -p tcp --syn -j REJECT --reject-with tcp-reset")

    def work(rank):
        hocket.torch.replace("gloo")
        dist.init_process_group("gloo", f"file://{tmp_path}/store", LIMIT, 3, rank)
        for count in (1, 25_000, 2_000_000) * 2:
            dist.broadcast(x := torch.full((count,), float(rank)), 0)
            assert not x.any()
            dist.gather(x, [x.clone() for _ in range(3)] if rank == 0 else None, 0)
        dist.destroy_process_group()

    run([0, 1, 2], work, {"TORCH_GLOO_LAZY_INIT": 1})
