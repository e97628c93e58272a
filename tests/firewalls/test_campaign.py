# SPDX-License-Identifier: Apache-2.0
"""PyTorch jobs on random hosts with firewalls and proxies. `make firewalls` runs all seeds.

Gloo connects each pair of ranks in one direction. So a job that runs wherever each pair of hosts
has an open direction also runs wherever Gloo does. Gloo itself confirms both ends of that argument.
"""

import dataclasses
import datetime
import itertools
import mmap
import os
import random
import re
import subprocess
import time

import job
import pytest
import testbed
from idle_proxy import IDLE_S, IdleProxy
from isolation import hosts, isolated, need, shell

STORE_PORT = 29500
CUT_TIMEOUT_S = 12
SEEDS = int(os.environ.get("HOCKET_TEST_SEEDS", "48"))
FIREWALLS = ["as_gloo", "closed_host", "site", "pairs", "closed_root", "cut"]


@dataclasses.dataclass
class Network:
    firewall: str
    placement: list  # the host of each rank
    addresses: list  # each host's further ones
    blocked: set  # (source, destination)
    action: str
    proxies: dict  # by host: whether it resets
    variables: dict


def draw_blocked(chance, firewall, n, root):
    pairs = list(itertools.combinations(range(n), 2))
    if firewall == "as_gloo":  # which dials the lower address
        return {pair for pair in pairs if chance.random() < 0.7}
    if firewall in ("pairs", "cut"):
        blocked = {tuple(chance.sample(pair, 2)) for pair in pairs if chance.random() < 0.5}
        a, b = chance.choice(pairs)
        return blocked | {(a, b), (b, a)} if firewall == "cut" else blocked
    size = chance.randint(1, n - 1) if firewall == "site" else 1
    inside = [root] if firewall == "closed_root" else chance.sample(range(n), size)
    return {(a, b) for a in range(n) for b in inside if a not in inside}


def draw(seed):
    chance = random.Random(seed)
    firewall, n = FIREWALLS[seed % len(FIREWALLS)], chance.randint(2, 12)
    placement = [*range(n), *chance.choices(range(n), k=chance.choice([0, 0, 1, 3]))]
    chance.shuffle(placement)
    further = ["10.77.0.1{:02}/24", "10.78.0.1{:02}/24", "172.17.0.1/16", "192.168.{}.1/24"]
    addresses = [[a.format(h) for a in further if chance.random() < 0.3] for h in range(n)]
    has_proxies = firewall not in ("as_gloo", "cut") and chance.random() < 0.6
    proxied = chance.sample(range(n), chance.randint(1, min(n, 3))) if has_proxies else []
    setting = chance.choice(["SECURITY=private", "LIBCRYPTO=off", "SOCKETS=4", "TUNE=off"])
    variables = dict([f"HOCKET_{setting}".split("=")])
    if "HOCKET_LIBCRYPTO" in variables:
        variables.update(job.libcrypto("off"))
    if firewall not in ("as_gloo", "cut") and chance.random() < 0.5:
        variables["HOCKET_REPLACE"] = "gloo"
    blocked = draw_blocked(chance, firewall, n, placement[0])
    action = chance.choice(["DROP", "REJECT --reject-with tcp-reset", "REJECT"])
    proxies = {host: chance.random() < 0.5 for host in proxied}
    return Network(firewall, placement, addresses, blocked, action, proxies, variables)


def build_network(network):
    """Addresses in 10/8 are on the switch. The others are those of local bridges."""
    hosts(len(network.addresses))
    need("command -v iptables-restore", "iptables")
    testbed.fill_neighbor_tables(len(network.addresses))
    for host, addresses in enumerate(network.addresses):
        ip = f"ip -n host{host}"
        shell(f"{ip} link add br0 up type bridge; {ip} route add 192.168.0.0/16 dev eth0")
        for address in addresses:
            shell(f"{ip} addr add {address} dev {'eth0' if address[:3] == '10.' else 'br0'}")
        rules = ["-i eth0 -d 192.168.0.0/16 -j DROP", f"-p tcp --dport {STORE_PORT} -j ACCEPT"]
        for source in (a for a, b in network.blocked if b == host):
            sources = f"{testbed.address(source)},10.77.0.1{source:02},10.78.0.1{source:02}"
            rules.append(f"-s {sources} -p tcp --syn -j {network.action}")
        table = "".join(["*filter\n", *(f"-A INPUT {rule}\n" for rule in rules), "COMMIT\n"])
        subprocess.run(testbed.on(host, "iptables-restore"), input=table.encode(), check=True)


def use_all_pairs(torch, rank, ranks, group=None):
    dist = torch.distributed
    for count in 1, 20000:
        blocks = torch.arange(ranks * count) // count
        received = torch.empty_like(blocks)
        dist.all_to_all_single(received, blocks + 100 * rank, group=group)
        assert torch.equal(received, blocks * 100 + rank)


def train(torch, network, backend, rank, waiting):
    """The middle rank pauses until `waiting[rank]` is cleared, with calls of the others queued."""
    dist, ranks = torch.distributed, len(network.placement)
    testbed.enter(network.placement[rank])
    address = f"tcp://{testbed.address(network.placement[0])}:{STORE_PORT}"
    timeout = datetime.timedelta(seconds=CUT_TIMEOUT_S if network.firewall == "cut" else 50)
    dist.init_process_group(backend, address, timeout, ranks, rank)
    use_all_pairs(torch, rank, ranks)
    dist.barrier()
    waiting[rank] = 1
    job.wait_until(lambda: rank != ranks // 2 or not waiting[rank], interval_s=0.001)
    sums = [torch.full((8,), float(k)) for k in range(12)]
    for k, work in enumerate([dist.all_reduce(x, async_op=True) for x in sums]):
        work.wait()
        assert sums[k].tolist() == [k * ranks] * 8
    use_all_pairs(torch, rank, ranks)
    use_all_pairs(torch, rank, ranks, dist.new_group())
    dist.barrier()
    dist.destroy_process_group()


def run(torch, network, backend, proxies=()):
    """Returns the exit code and the output of each rank."""
    waiting = mmap.mmap(-1, len(network.placement))
    with job.Job() as ranks:
        for rank in range(len(waiting)):
            ranks.fork(lambda r=rank: train(torch, network, backend, r, waiting))
        must_fail = backend == "gloo" and network.firewall == "cut"
        until = time.monotonic() + (CUT_TIMEOUT_S if must_fail else job.TIMEOUT_S)
        while not all(waiting[:]) and not any(p.code for p in ranks.processes):
            if time.monotonic() > until:
                break
            time.sleep(0.01)
        if must_fail:  # where packets are dropped, Gloo outlasts its timeout
            return [(int(not has_started), "") for has_started in waiting[:]]
        if proxies and all(waiting[:]):
            time.sleep(IDLE_S + 0.5)
            print("closed", [proxy.close_idle() for proxy in proxies])
        waiting[len(waiting) // 2] = 0
        return [(process.wait(), process.output) for process in ranks.processes]


def names_the_cut(network, output):
    """A host is named by its name or an address, or by the rank that prints the error."""
    error = output.split("Traceback")[-1]
    named = {int(host) for host in re.findall(r"\bhost(\d+)", error)}
    for host, further in enumerate(network.addresses):
        own = [testbed.address(host), *(address.split("/")[0] for address in further)]
        named |= {host for address in own if f"{address} port " in error}
    cut = next(pair for pair in network.blocked if pair[::-1] in network.blocked)
    return set(cut) <= named and re.search(r"port \d+", error)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", range(SEEDS))
@isolated
def test_random_network(seed, build, tmp_path):
    print(network := draw(seed))
    build_network(network)
    if "HOCKET_SECURITY" in network.variables:
        network.variables["HOCKET_SECRET_FILE"] = str(secret := tmp_path / "secret")
        secret.touch(0o600)
        secret.write_text("0123456789abcdef" * 4)
    os.environ.update(network.variables, GLOO_SOCKET_IFNAME="eth0" * (seed % 4 == 0))
    os.environ.update(HOCKET_LIBRARY=str(build / "libhocket.so"), OMP_NUM_THREADS="1")
    torch = pytest.importorskip("torch")
    pytest.importorskip("hocket.torch")
    with job.Job() as owner:
        proxies = [IdleProxy(owner, *proxy, STORE_PORT) for proxy in network.proxies.items()]
        backend = network.variables.get("HOCKET_REPLACE", "hocket")
        results = run(torch, network, backend, proxies)
    print(*(output for _, output in results), sep="---\n")
    if network.firewall == "cut":
        assert all(code for code, _ in results)
        assert all(names_the_cut(network, output) for _, output in results)
    else:
        assert not any(code for code, _ in results)
    if network.firewall in ("as_gloo", "cut"):
        os.environ["GLOO_SOCKET_IFNAME"] = "eth0"
        fails = any(code for code, _ in run(torch, network, "gloo"))
        assert fails == (network.firewall == "cut")
