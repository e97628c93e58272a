#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Emulated hosts on one switch: network namespace hostN has 10.77.0.(N + 1) on eth0.

    testbed.py run HOSTS COMMAND...    exit code 77 without root or iproute2
    testbed.py shape HOST RATE | cut HOST [HOW] | restore HOST    from within COMMAND

The names exist only in the mount namespace of the creator and its descendants. So testbeds can run
concurrently, and the kernel removes one when its last process ends, even by SIGKILL.

TESTBED_LINK, such as "delay_ms=10,loss=0.001", is the default `Link` of all hosts.
"""

from __future__ import annotations

import ctypes
import fcntl
import json
import os
import re
import socket
import struct
import subprocess
import sys
from collections.abc import Sequence

import delay_switch
from delay_switch import Link

CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWNET = 0x00020000, 0x04000000, 0x40000000
TUNSETIFF, TAP_WITH_VIRTIO_HEADER = 0x400454CA, 0x5002
TUNSETOFFLOAD, CHECKSUMS_AND_SEGMENTATION = 0x400454D0, 3
_FRAME_BYTES = 1514
libc = ctypes.CDLL(None, use_errno=True)
_switches: list[subprocess.Popen[str]] = []

# The iptables rules of a host that is cut off.
CUTS = {
    "both directions": ["INPUT -i eth0 -j DROP", "OUTPUT -o eth0 -j DROP"],
    "to it": ["INPUT -i eth0 -j DROP"],
    "from it": ["OUTPUT -o eth0 -j DROP"],
    "reset": [
        "INPUT -i eth0 -p tcp -j REJECT --reject-with tcp-reset",
        "OUTPUT -o eth0 -p tcp -j REJECT --reject-with tcp-reset",
    ],
}


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _run(command: str) -> None:
    subprocess.run(command.split(), check=True)


def mount_private_tmpfs(folder: str) -> None:
    """Mounts an empty folder that only this process and its descendants see."""
    _check(libc.unshare(CLONE_NEWNS))
    _run("mount --make-rprivate /")
    _run(f"mount -t tmpfs tmpfs {folder}")


def _connect_by_bridge(hosts: int) -> None:
    _run("ip netns add switch")
    _run("ip -n switch link add br0 up type bridge")
    for host in range(hosts):
        veth = f"type veth peer name port{host} netns switch"
        _run(f"ip -n host{host} link add eth0 up address {_mac(host)} {veth}")
        _run(f"ip -n switch link set port{host} master br0 up")


def _open_tap(namespace: str, name: str) -> int:
    with open("/proc/thread-self/ns/net") as own, open(f"/run/netns/{namespace}") as other:
        _check(libc.setns(other.fileno(), CLONE_NEWNET))
        try:
            tap = os.open("/dev/net/tun", os.O_RDWR)
        finally:
            _check(libc.setns(own.fileno(), CLONE_NEWNET))
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name.encode(), TAP_WITH_VIRTIO_HEADER))
    fcntl.ioctl(tap, TUNSETOFFLOAD, CHECKSUMS_AND_SEGMENTATION)
    return tap


def _start_switch(taps: Sequence[int], links: Sequence[Link]) -> None:
    python = ["env", f"MALLOC_TOP_PAD_={64 << 20}", sys.executable]  # no page faults for packets
    command, pipe = [*python, delay_switch.__file__, *map(str, taps)], subprocess.PIPE
    _switches.append(subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, pass_fds=taps))
    for tap in set(taps):
        os.close(tap)
    set_links(links)


def _connect_with_delay(links: Sequence[Link]) -> None:
    taps = [_open_tap(f"host{host}", "eth0") for host in range(len(links))]
    for host in range(len(links)):
        _run(f"ip -n host{host} link set eth0 address {_mac(host)} txqueuelen 10000 up")
    _start_switch(taps, links)


def add_uplinks(site_of_host: Sequence[int], rate: str, round_trip_ms: float = 0) -> None:
    """Gives each site a switch of its own, and an uplink with a queue of 100 ms.

    The testbed was created without `links`. `rate` is in mbit, such as 100mbit.
    """
    taps = {}
    for site in set(site_of_host):
        _run(f"ip -n switch link add site{site} up type bridge")
        if round_trip_ms:
            taps[site] = _open_tap("switch", f"up{site}")
        else:
            _run(f"ip -n switch link add up{site} type veth peer name down{site}")
            _run(f"ip -n switch link set down{site} master br0 up")
            for end in f"up{site}", f"down{site}":
                _run(
                    f"tc -n switch qdisc add dev {end} root tbf rate {rate} burst 66k latency 100ms"
                )
        _run(f"ip -n switch link set up{site} master site{site} txqueuelen 10000 up")
    for host, site in enumerate(site_of_host):
        _run(f"ip -n switch link set port{host} master site{site}")
    if round_trip_ms:
        link = Link(delay_ms=round_trip_ms / 4, mbit=float(rate.removesuffix("mbit")), queue_ms=100)
        _start_switch([taps[site] for site in site_of_host], [link] * len(site_of_host))


def crossed_bytes() -> int:
    """Returns the bytes that have left all sites."""
    ports = json.loads(subprocess.check_output(["ip", "-n", "switch", "-s", "-j", "link"]))
    return sum(p["stats64"]["tx"]["bytes"] for p in ports if p["ifname"].startswith("up"))


def set_links(links: Sequence[Link]) -> None:
    """Changes the links with which this process has created its last testbed."""
    for host, link in enumerate(links):
        # TCP sends small packets while its window is small, more than the switch can forward.
        segments = int(min(max(link.mbit / 25, 2), 40))
        set_sysctl(host, "tcp_min_tso_segs", segments)
    switch = _switches[-1]
    print(json.dumps(links), file=switch.stdin, flush=True)
    if not (switch.stdout and switch.stdout.readline()):
        raise RuntimeError("the testbed's switch has exited")


def set_sysctl(host: int, name: str, value: int | str) -> None:
    """Sets net.ipv4.NAME on a host."""
    subprocess.run(on(host, "sh", "-c", f"echo {value} > /proc/sys/net/ipv4/{name}"), check=True)


def use_congestion_control(hosts: int, name: str) -> None:
    """Sets it on the route, because a namespace's default must be one that the machine allows."""
    for host in range(hosts):
        _run(f"ip -n host{host} route replace 10.77.0.0/24 dev eth0 congctl {name}")


def create(hosts: int, rate: str | None = None, links: Sequence[Link] = ()) -> None:
    """Creates the hosts, or exits with 77. The caller stays in its own network.

    With `links`, one for each host, a process switches the packets for as long as the caller lives.
    """
    if not links and (default := os.environ.get("TESTBED_LINK")):
        links = [Link.parse(default)] * hosts
    try:
        # Root of a user namespace cannot write to /run.
        if os.access("/run", os.W_OK):
            os.makedirs("/run/netns", exist_ok=True)
        mount_private_tmpfs("/run/netns" if os.path.isdir("/run/netns") else "/run")
        for host in range(hosts):
            _run(f"ip netns add host{host}")
        if links:
            _connect_with_delay(links)
        else:
            _connect_by_bridge(hosts)
        for host in range(hosts):
            _run(f"ip -n host{host} addr add {address(host)}/24 dev eth0")
            _run(f"ip -n host{host} link set lo up")
            if rate:
                shape(host, rate)
    except (OSError, subprocess.CalledProcessError) as error:
        print(f"SKIP: emulated hosts need root and iproute2: {error}")
        sys.exit(77)


def address(host: int) -> str:
    return f"10.77.0.{host + 1}"


def _mac(host: int) -> str:
    return f"02:00:0a:4d:00:{host + 1:02x}"


def fill_neighbor_tables(hosts: int) -> None:
    """Adds static ARP entries. All namespaces share the kernel's limit of 1024 dynamic ones."""
    entries = "".join(
        f"neigh replace {address(host)} lladdr {_mac(host)} dev eth0 nud permanent\n"
        for host in range(hosts)
    )
    for host in range(hosts):
        subprocess.run(
            ["ip", "-n", f"host{host}", "-batch", "-"], input=entries.encode(), check=True
        )


def on(host: int | str, *command: str) -> list[str]:
    """Returns the command line that runs `command` on a host. A host of "{}" gives a template."""
    return ["ip", "netns", "exec", f"host{host}", *command]


def enter(host: int) -> None:
    """Moves the calling process to a host, and sets its host name."""
    with open(f"/run/netns/host{host}") as namespace:
        _check(libc.setns(namespace.fileno(), CLONE_NEWNET))
    _check(libc.unshare(CLONE_NEWUTS))
    socket.sethostname(f"host{host}")


def shape(host: int, rate: str, burst: str = "256k") -> None:
    """Limits a host's link in both directions. The units are those of tc, such as 100mbit."""
    limit = f"root tbf rate {rate} burst {burst} latency 20ms"
    _run(f"tc -n host{host} qdisc replace dev eth0 {limit}")
    if os.path.exists("/run/netns/switch"):  # otherwise only `Link.mbit` limits what it receives
        _run(f"tc -n switch qdisc replace dev port{host} {limit}")


def limit_flows(host: int, flow_rate: str, link_rate: str) -> None:
    """Limits each TCP flow that leaves a host, as clouds do, and their sum.

    Flows are hashed into 256 classes by source port, so two can share a limit.
    """
    add_filter = "filter add dev eth0 parent 1: protocol ip prio 1"
    sizes = "quantum 16000 burst 16k"
    commands = [
        "qdisc replace dev eth0 root handle 1: htb",
        f"class add dev eth0 parent 1: classid 1:1 htb rate {link_rate} quantum 16000 "
        "burst 256k cburst 256k",
        f"{add_filter} handle 2: u32 divisor 256",
        f"{add_filter} u32 match ip protocol 6 0xff hashkey mask 0x01fe0000 at 20 link 2:",
    ]
    for bucket in range(256):
        name = f"1:{0x100 + bucket:x}"
        commands += [
            f"class add dev eth0 parent 1:1 classid {name} htb rate 100kbit ceil {flow_rate} "
            f"{sizes} cburst 16k",
            f"{add_filter} u32 ht 2:{bucket:x}: match u32 0 0 classid {name}",
        ]
    batch = "".join(f"{command}\n" for command in commands).encode()
    subprocess.run(["tc", "-n", f"host{host}", "-batch", "-"], input=batch, check=True)


def _read(host: int, path: str) -> str:
    return subprocess.check_output(on(host, "cat", path), text=True)


def sent_bytes(host: int, interface: str = "eth0") -> int:
    return int(_read(host, f"/sys/class/net/{interface}/statistics/tx_bytes"))


def sent_once_bytes(host: int) -> int:
    """For upper limits. On a busy machine TCP resends packets that were only late."""
    names, counts = re.findall("^Tcp: .*", _read(host, "/proc/net/snmp"), re.M)
    resent = int(dict(zip(names.split(), counts.split()))["RetransSegs"])
    return sent_bytes(host) - resent * _FRAME_BYTES


def cut(host: int, how: str = "both directions") -> None:
    """Applies all rules atomically. Avoids on(), whose mounts would delay a timed fault."""
    rules = "".join(f"-A {rule}\n" for rule in CUTS[how])
    table = f"*filter\n{rules}COMMIT\n".encode()
    subprocess.run(["iptables-restore"], input=table, check=True, preexec_fn=lambda: enter(host))


def restore(host: int) -> None:
    subprocess.run(on(host, "iptables", "-F"), check=True)


def main(action: str = "", number: str = "", *rest: str) -> int | str | None:
    if not number.isdigit():
        return __doc__
    if action == "run" and rest:
        create(int(number))
        return subprocess.call(rest)
    if action == "shape" and rest:
        shape(int(number), *rest)
    elif action == "cut":
        cut(int(number), *rest)
    elif action == "restore":
        restore(int(number))
    else:
        return __doc__
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
