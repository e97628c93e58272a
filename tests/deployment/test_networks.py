# SPDX-License-Identifier: Apache-2.0
"""Jobs on emulated hosts with firewalls, NAT, tunnels, several networks and per-flow limits."""

import re

import job
import pytest
import testbed
from isolation import block, block_reverse_connections, hosts, isolated, second_network, shell

SUM = ["hocket", "perf", "all_reduce", "-b", "64K", "-e", "64K"]
LARGE_SUM = [*SUM[:3], "-b", "256K", "-e", "256K"]
ALL_PAIRS = ["hocket", "perf", "all_to_all", *SUM[3:]]
RANGE = {"HOCKET_PORT_RANGE": "5000-5009"}
REMEDY = "HOCKET_PORT_RANGE.*HOCKET_ADVERTISE_ADDR.*HOCKET_SOCKET_IFNAME"


def run(placement, variables, command=SUM, each=lambda rank: {}, succeeds=True):
    """Returns the output of each rank."""
    with job.Job({**job.bootstrap_on(0), **variables}) as ranks:
        processes = ranks.start_ranks(command, [job.emulated(h) for h in placement], each)
        assert [code == 0 for code in ranks.wait()] == [succeeds] * len(placement)
        return [process.output for process in processes]


def large_calls(build):
    """The link probe runs between these two."""
    return [build / "tests/scripted_rank", *["all_reduce size=65536"] * 2]


def last_lines(outputs):
    return [output.splitlines()[-1] for output in outputs]


def with_speed(folder, interface, mbit, command):
    (folder / "speed").write_text(f"{mbit}\n")
    mount = f"mount --bind {folder}/speed /sys/class/net/{interface}/speed"
    return ["sh", "-c", f'{mount} && exec "$@"', "sh", *command]


@pytest.mark.slow(after=1)
@pytest.mark.sampled(3)
@pytest.mark.parametrize("tune", ["on", "off"])
@pytest.mark.parametrize(
    ("action", "error"),
    [
        ("DROP", "Connection timed out"),
        ("REJECT --reject-with tcp-reset", "Connection refused"),
        ("REJECT --reject-with icmp-host-prohibited", "No route to host"),
    ],
)
@isolated
def test_every_rank_names_a_blocked_port(action, error, tune):
    hosts(2)
    block(1, f"-p tcp --dport 5001 -j {action}")
    block_reverse_connections(0)
    variables = {**RANGE, "HOCKET_TUNE": tune, "HOCKET_TIMEOUT": 4}
    for line in last_lines(run([0, 1, 1], variables, ALL_PAIRS, succeeds=False)):
        assert re.search(rf"rank 0 .* at 10.77.0.2 port 5001 \({error}\).*{REMEDY}", line), line


@pytest.mark.slow
@isolated
def test_blocked_pair_of_hosts():
    hosts(4)
    block(3, "-s 10.77.0.2 -p tcp --syn -j REJECT --reject-with tcp-reset")
    block_reverse_connections(1)
    for line in last_lines(run(range(4), {}, succeeds=False)):
        assert "rank 1 (host host1) cannot connect to rank 3 (host host3)" in line


@pytest.mark.slow
@isolated
def test_firewall_that_opens_late():
    hosts(2)
    block(1, "-p tcp --dport 5000 -j DROP")
    block_reverse_connections(0)
    with job.Job({**job.bootstrap_on(0), **RANGE}) as ranks:
        first, _ = ranks.start_ranks(SUM, [job.emulated(0), job.emulated(1)])
        job.wait_until(lambda: re.search("still trying: .* port 5000", first.output))
        testbed.restore(1)
        assert ranks.wait() == [0, 0]


@pytest.mark.slow
@isolated
def test_path_that_drops_large_packets():
    hosts(2)
    block(1, "-p tcp -m multiport --ports 5000:5009 -m length --length 1400: -j DROP")
    outputs = run([0, 0, 1], {**RANGE, "HOCKET_TIMEOUT": 6}, LARGE_SUM, succeeds=False)
    assert "MTU" in outputs[0], outputs


def containers():
    """Puts host h + 2 behind the NAT of host h. Both have one private address, as in Docker."""
    hosts(4)
    for h in 0, 1:
        inner = f"ip -n host{h + 2}"
        shell(f"""
            {inner} link del eth0
            {inner} link add eth0 up type veth peer name docker0 netns host{h}
            {inner} addr add 172.17.0.2/16 dev eth0
            ip -n host{h} link set docker0 up
            ip -n host{h} addr add 172.17.0.1/16 dev docker0
            {inner} route add default via 172.17.0.1
            ip netns exec host{h} sh -ec '
                echo 1 > /proc/sys/net/ipv4/ip_forward
                iptables -t nat -A POSTROUTING -o eth0 -j MASQUERADE
                iptables -t nat -A PREROUTING -i eth0 -p tcp --dport 5000:5010 \\
                    -j DNAT --to-destination 172.17.0.2'""")


@pytest.mark.parametrize("bootstrap", ["address", "id", "hocket run"])
@isolated
def test_nat(bootstrap, build, tmp_path):
    containers()
    placement, command = [2, 3, 2, 3], SUM
    if bootstrap == "id":
        command = ["sh", "-c", f"{build}/tests/by_id $HOCKET_RANK 4 {tmp_path}/id"]
    if bootstrap == "hocket run":
        launch = "hocket run -n 2 --nodes 2 --node $HOCKET_RANK --master 10.77.0.1:5010 --"
        placement, command = [2, 3], ["sh", "-c", " ".join([launch, *SUM])]

    def advertise(rank):
        return {"HOCKET_ADVERTISE_ADDR": testbed.address(rank % 2)}

    outputs = run(placement, {**RANGE, "HOCKET_PORT": 5010}, command, advertise)
    assert "cannot" not in "".join(outputs)


@pytest.mark.slow
@isolated
def test_nat_without_advertised_address():
    containers()

    def root(rank):
        return {} if rank else {"HOCKET_ADDR": "0.0.0.0"}

    variables = {**RANGE, "HOCKET_PORT": 5010, "HOCKET_TIMEOUT": 4}
    for line in last_lines(run([2, 3], variables, each=root, succeeds=False)):
        assert re.search(f"172.17.0.2 port 5000 .*does not answer there.*{REMEDY}", line), line


@isolated
def test_unusable_addresses_are_rejected():
    hosts(2)
    for name, value, text in [
        ("HOCKET_ADDR", "fe80::1%eth0", "link-local"),
        ("HOCKET_ADDR", "fe80::1", "link-local"),
        ("HOCKET_ADVERTISE_ADDR", "127.0.0.1", "only on this host"),
        ("HOCKET_ADVERTISE_ADDR", "10.77.0.1:5000", "without a port"),
    ]:
        for output in run([0, 1], {name: value, "HOCKET_INIT_TIMEOUT": "1h"}, succeeds=False):
            assert text in output


@pytest.mark.parametrize("kind", ["vxlan", "veth"])
@isolated
def test_virtual_interface_does_not_outrank_ethernet(kind, tmp_path):
    hosts(2)
    if kind == "veth":
        second_network()
    for h in (0, 1) if kind == "vxlan" else ():
        vxlan = f"vxlan id 5 dstport 4789 dev eth0 remote {testbed.address(1 - h)}"
        shell(f"ip -n host{h} link add eth1 up type {vxlan}")
        shell(f"ip -n host{h} addr add 10.88.0.{h + 1}/24 dev eth1")
    run([0, 0, 1, 1], {"HOCKET_TUNE": "off"}, with_speed(tmp_path, "eth0", 1000, SUM))
    assert testbed.sent_bytes(0, "eth1") < 10_000


@isolated
def test_blocked_network_is_tried_once(build, tmp_path):
    hosts(2)
    second_network()
    block(1, "-i eth1 -p tcp --syn -j REJECT --reject-with tcp-reset")
    script = [line for c in (1, 2, 3) for line in (f"group comm={c} size=3", f"barrier comm={c}")]
    command = with_speed(tmp_path, "eth1", 100000, [build / "tests/scripted_rank", *script])
    output, _ = run([0, 1], {}, command)
    assert len(re.findall("10.88.0.2 port .*refused.*so 10.77.0.2 is used", output)) == 1
    rules = job.run(["iptables-save", "--counters"], host=job.emulated(1)).stdout
    # The control connection and the first data connection are dialed together.
    assert re.search(r"\[[12]:\d+\] -A INPUT", rules), rules


@isolated
def test_local_ranks_use_both_equal_networks():
    hosts(2)
    second_network()
    run([0, 0, 1, 1], {"HOCKET_TUNE": "off"}, [*SUM[:2], "all_to_all", *SUM[3:]])
    fewer, more = sorted(testbed.sent_bytes(0, interface) for interface in ("eth0", "eth1"))
    assert fewer > more / 2


def streams_where_flows_are_limited(tune, build):
    hosts(2)
    for host in 0, 1:
        testbed.limit_flows(host, "8mbit", "1gbit")
    variables = {"HOCKET_DEBUG": "INFO", "HOCKET_DEBUG_SUBSYS": "TUNING", "HOCKET_TUNE": tune}
    output, _ = run([0, 1], variables, large_calls(build))
    found = re.search(r"streams per peer: (\d+)", output)
    return int(found[1]) if found else 1


@pytest.mark.full
@isolated
def test_a_rate_that_needs_several_streams_is_not_stored(tmp_path, build):
    """A later job would use it with one stream."""
    streams = streams_where_flows_are_limited(tmp_path / "tune", build)
    assert streams == 1 or not (tmp_path / "tune").exists()


@pytest.mark.full
@isolated
def test_a_long_probe_uses_up_no_timeout(build):
    """Choosing the streams takes longer than a call may."""
    hosts(2)
    for host in 0, 1:
        testbed.limit_flows(host, "2mbit", "1gbit")
    outputs = run([0, 0, 1], {"HOCKET_TIMEOUT": 4, "HOCKET_LOSSLESS": "off"}, large_calls(build))
    assert "time limit" not in "".join(outputs)


@isolated
def test_streams_leave_descriptors_for_other_connections():
    hosts(4)
    perf = "ulimit -n $((HOCKET_RANK ? 1000 : 72)); exec hocket perf all_to_all -b 2M -e 2M"
    run(range(4), {"HOCKET_SOCKETS": 16, "HOCKET_TUNE": "off"}, ["sh", "-c", perf])


@isolated
def test_capped_socket_buffer_is_reported():
    hosts(2)
    for size, warnings in ("1G", 1), ("64K", 0):
        output, _ = run([0, 1], {"HOCKET_SOCKBUF": size}, ["all_reduce"])
        assert output.count("net.core.rmem_max") == warnings
