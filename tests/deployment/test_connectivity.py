# SPDX-License-Identifier: Apache-2.0
"""Jobs with a host that accepts no connections, with resets of idle ones, and with outages."""

import json
import re
import signal
import time

import job
import pytest
import testbed
from isolation import block, hosts, isolated, second_network, shell

REFUSE = "REJECT --reject-with tcp-reset"
LARGE = "all_reduce size=262144"


def start(ranks, build, placement, *script, is_awaited=True):
    """Returns the ranks, once they have reached the line "print ready"."""
    started = ranks.start_ranks(
        [build / "tests/scripted_rank", *script],
        [job.emulated(host) for host in placement],
        lambda rank: {"HOCKET_FLIGHT_RECORDER": ranks.folder / f"host{placement[rank]}"},
    )
    if is_awaited:
        job.wait_until(lambda: all("ready" in rank.output or rank.code for rank in started))
    return started


def why(ranks, host):
    variables = {"HOCKET_FLIGHT_RECORDER": ranks.folder / f"host{host}"}
    output = job.run(["hocket", "why", "--json"], variables, job.emulated(host)).stdout
    return json.loads(output)["jobs"][0]


def resume(ranks):
    for rank in ranks.processes:
        rank.signal(signal.SIGUSR1)


def separate(a, b, action):
    for host, other in (a, b), (b, a):
        block(host, f"-s {testbed.address(other)} -p tcp --syn -j {action}")


def exchange(a, b):
    return [(a, "send", b), (b, "recv", a), (b, "send", a), (a, "recv", b)]


def connections(host):
    listed = job.run("ss -tH state established".split(), host=job.emulated(host)).stdout
    return len(listed.splitlines())


def finished_handshakes(host):
    """Counts the connections that have received more than message 2 of a handshake."""
    command = "ss -tiH state established sport >= :32768 and dport >= :32768"  # not the bootstrap's
    listed = job.run(command.split(), host=job.emulated(host)).stdout
    return sum(int(n) > 56 for n in re.findall(r"bytes_received:(\d+)", listed))


def reset_connections(host):
    if not job.run("ss -KtnH state established".split(), host=job.emulated(host)).stdout:
        pytest.skip("needs a kernel that can destroy sockets")


@pytest.mark.sampled(2)
@pytest.mark.parametrize("action", ["DROP", REFUSE])
@pytest.mark.parametrize(
    "setting", ["SECURITY=private", "LIBCRYPTO=off", "SOCKETS=8", "TUNE=off", "LOSSLESS=on"]
)
@isolated
def test_a_host_that_accepts_no_connections(action, setting, build, tmp_path):
    hosts(3)
    block(1, f"-i eth0 -p tcp --syn -j {action}")
    variables = dict([f"HOCKET_{setting}".split("=")])
    if "LIBCRYPTO" in setting:
        variables.update(job.libcrypto("off"))
    if "private" in setting:
        variables["HOCKET_SECRET_FILE"] = secret = tmp_path / "secret"
        secret.touch(0o600)
        secret.write_text("0123456789abcdef" * 4)
    with job.Job({**job.bootstrap_on(0), **variables}) as ranks:
        group = ["group comm=1 size=15", "all_to_all size=65536 comm=1"]
        message = ["3:send size=99999 peer=2", "2:recv size=99999 peer=3"]
        start(ranks, build, [0, 1, 1, 2], LARGE, *group, *message, "print ready")
        assert ranks.wait() == [0] * 4


@pytest.mark.slow
@pytest.mark.parametrize("action", ["DROP", REFUSE])
@isolated
def test_worker_threads_under_a_connection_limit(action, build):
    hosts(2)
    block(0, f"-i eth0 -p tcp --syn -m connlimit --connlimit-above 8 -j {action}")
    variables = {"HOCKET_THREADS": 12, "HOCKET_THREAD_BYTES": "64K", "HOCKET_TUNE": "off"}
    with job.Job({**job.bootstrap_on(0), **variables}) as ranks:
        message = ["1:send size=99999 peer=0", "0:recv size=99999 peer=1"]
        start(ranks, build, [0, 1], LARGE, LARGE, *message, "print ready")
        assert ranks.wait() == [0, 0]


@pytest.mark.slow
@isolated
def test_a_site_behind_a_firewall(build):
    """Rank 0, which passes on the requests to connect back, can dial no other host."""
    hosts(9)
    for host in range(1, 9):
        block(host, f"-s {testbed.address(0)} -p tcp --syn -j DROP")
    with job.Job(job.bootstrap_on(0)) as ranks:
        start(ranks, build, [*range(9)] * 4, "all_to_all size=999", "print ready")
        assert ranks.wait() == [0] * 36


@pytest.mark.slow
@isolated
def test_each_host_names_a_pair_that_cannot_connect(build):
    hosts(3)
    separate(1, 2, "DROP")
    with job.Job(job.bootstrap_on(0)) as ranks:
        _, *others = start(ranks, build, range(3), "barrier", "barrier", is_awaited=False)
        job.wait_until(lambda: all("still trying" in rank.output for rank in others))
        for host in range(3):
            answer = why(ranks, host)
            assert (answer["cause"], answer["culprits"]) == ("other", [])
            pair = r"rank [12] \(host host[12]\) cannot connect to rank [12] .* port \d+"
            assert re.fullmatch(
                f"The job cannot continue: {pair}.*_ADVERTISE_ADDR.", answer["summary"]
            )
        for host in 1, 2:
            testbed.restore(host)
        assert ranks.wait() == [0] * 3


@pytest.mark.parametrize("action", ["DROP", REFUSE])
@isolated
def test_a_pair_that_cannot_connect_need_not(action, build):
    hosts(3)
    separate(1, 2, action)
    script = [f"{a}:{op} size=99999 peer={b}" for c in (1, 2) for a, op, b in exchange(0, c)]
    with job.Job(job.bootstrap_on(0)) as ranks:
        started = start(ranks, build, range(3), *script, "print ready")
        assert ranks.wait() == [0] * 3
        assert [rank.output for rank in started[1:]] == ["ready\n"] * 2


@pytest.mark.slow
@pytest.mark.parametrize("action", ["DROP", REFUSE])
@isolated
def test_a_long_wait_for_another_rank_ignores_such_a_pair(action, build):
    hosts(3)
    separate(1, 2, action)
    with job.Job({**job.bootstrap_on(0), "HOCKET_HEARTBEAT_TIMEOUT": 3}) as ranks:
        script = "0:compute size=5000", "broadcast size=9 peer=0", "print ready"
        started = start(ranks, build, range(3), *script)
        assert ranks.wait() == [0] * 3
        assert [rank.output for rank in started[1:]] == ["ready\n"] * 2


@pytest.mark.slow
@pytest.mark.parametrize("action", ["DROP", REFUSE])
@isolated
def test_every_rank_of_a_call_names_a_pair_that_cannot_connect(action, build):
    hosts(4)
    separate(1, 3, action)
    with job.Job(job.bootstrap_on(0)) as ranks:
        script = "timeout size=8000", "all_to_all size=9999", "barrier"
        started = start(ranks, build, range(4), *script)
        assert ranks.wait() == [3] * 4
        for rank in started:
            pair = r"rank [13] \(host host[13]\) cannot connect to rank [13] .* port \d+"
            assert re.search(f"{pair}.*HOCKET_PORT_RANGE", rank.output.splitlines()[-1])


@pytest.mark.slow
@pytest.mark.parametrize("first_leaves", [False, True])
@isolated
def test_a_late_rank_that_refuses_connections_has_not_died(first_leaves, build):
    """It is asked to connect back through rank 0, or the next rank if that has left."""
    hosts(4)
    block(3, f"-i eth0 -p tcp --syn -j {REFUSE}")
    script = ["0:destroy", "0:return", "compute size=2500"] * first_leaves
    script += ["3:compute size=7000", "2:send size=9 peer=3", "3:recv size=9 peer=2"]
    with job.Job(job.bootstrap_on(0)) as ranks:
        script += "0:await_signal", "1:await_signal", "2:print ready"
        started = start(ranks, build, range(4), *script, is_awaited=False)
        job.wait_until(lambda: "ready" in started[2].output or started[2].code)
        for rank in started[first_leaves:2]:
            rank.signal(signal.SIGUSR1)
        assert ranks.wait() == [0] * 4


@pytest.mark.parametrize(
    ("is_connected", "heartbeat_timeout"), [(False, "off"), (True, "off"), (False, 1)]
)
@isolated
def test_rank_0_tells_a_death_from_a_firewall(is_connected, heartbeat_timeout, build):
    """A host that refuses is not unreachable, or a shrink would exclude its other ranks too."""
    hosts(3)
    with job.Job({**job.bootstrap_on(0), "HOCKET_HEARTBEAT_TIMEOUT": heartbeat_timeout}) as ranks:
        script = "print ready", "await_signal", "1:send size=9 peer=2"
        _, sender, victim = start(ranks, build, range(3), *script)
        job.wait_until(lambda: not is_connected or finished_handshakes(0) == 2)
        victim.signal(signal.SIGKILL)
        victim.wait()
        sender.signal(signal.SIGUSR1)
        assert sender.wait() == 3 and re.search(r"rank 2 \(.*\) died", sender.output)


@isolated
def test_groups_share_their_connections(build):
    """All groups take one connection for sends, and collectives on both channels."""
    hosts(4)
    script = ["print ready", "await_signal"]
    for comm in 1, 2, 3:
        script += [f"group comm={comm} size=12"]
        script += [f"{a}:{op} size=9 peer={b - 2} comm={comm}" for a, op, b in exchange(2, 3)]
        script += [f"{rank}:all_reduce size=9 comm={comm}" for rank in (2, 3)] * 2
    with job.Job(job.bootstrap_on(0)) as ranks:
        started = start(ranks, build, range(4), *script, "print done", "await_signal")
        job.wait_until(lambda: finished_handshakes(0) == 3)
        job.wait_until(lambda: connections(3) == 1)  # once the bootstrap's has closed
        resume(ranks)
        job.wait_until(lambda: all("done" in rank.output for rank in started))
        to_peer = f"ss -tH state established dst {testbed.address(2)}"
        listed = job.run(to_peer.split(), host=job.emulated(3)).stdout
        assert 1 <= len(listed.splitlines()) <= 1 + 2  # either may open a control connection
        resume(ranks)
        assert ranks.wait() == [0] * 4


@isolated
def test_a_rank_on_such_a_host_is_late_and_then_dies(build):
    hosts(2)
    block(1, f"-i eth0 -p tcp --syn -j {REFUSE}")
    with job.Job(job.bootstrap_on(0)) as ranks:
        first, second = start(ranks, build, [0, 1], LARGE, "print ready", "1:sleep", LARGE)
        for host, cause in (0, "other"), (1, "late"):
            answer = job.wait_until(lambda h=host: why(ranks, h), lambda a: a["cause"] != "none")
            assert (answer["cause"], "network" in answer) == (cause, False)
            assert "on host1" in answer["advice"]
        second.signal(signal.SIGKILL)
        assert first.wait() == 3 and re.search(r"rank 1 \(.*\) died", first.output)


@pytest.mark.full
@pytest.mark.parametrize("one_way", [False, True])
@pytest.mark.parametrize("heartbeat_timeout", ["off", 5])
@isolated
def test_idle_connections_are_reopened(one_way, heartbeat_timeout, build):
    hosts(2)
    if one_way:
        block(1, f"-i eth0 -p tcp --syn -j {REFUSE}")
    with job.Job({**job.bootstrap_on(0), "HOCKET_HEARTBEAT_TIMEOUT": heartbeat_timeout}) as ranks:
        late = ["0:compute size=1000", LARGE, "1:compute size=1000", LARGE]
        start(ranks, build, [0, 1], LARGE, LARGE, "print ready", "await_signal", "barrier", *late)
        time.sleep(1.5)  # from when on a connection counts as idle
        reset_connections(1)
        job.wait_until(lambda: job.run("ss -tH".split(), host=job.emulated(1)).stdout)
        resume(ranks)
        assert ranks.wait() == [0, 0]


@pytest.mark.full
@isolated
def test_a_reset_that_loses_data_is_an_error(build):
    hosts(2)
    with job.Job(job.bootstrap_on(0)) as ranks:
        start(ranks, build, [0, 1], LARGE, LARGE, "print ready", "await_signal", *["barrier"] * 2)
        testbed.cut(0, "to it")
        resume(ranks)
        time.sleep(5)  # so that its retransmissions are over a second apart
        reset_connections(1)
        testbed.restore(0)
        assert ranks.wait() == [3, 3]


@pytest.mark.full
@isolated
def test_a_short_outage_does_not_change_the_network(build):
    """One of the two ranks has only accepted connections before the outage."""
    hosts(2)
    second_network()
    with job.Job(job.bootstrap_on(0)) as ranks:
        script = "group comm=1 size=3", "print ready", "await_signal", f"{LARGE} comm=1"
        start(ranks, build, [0, 1], *script)
        testbed.cut(1)
        resume(ranks)
        time.sleep(3)  # longer than one address is tried
        testbed.restore(1)
        assert ranks.wait() == [0, 0]
        assert testbed.sent_bytes(0, "eth1") + testbed.sent_bytes(1, "eth1") < 10_000


@pytest.mark.slow
@isolated
def test_an_outage_is_no_blocked_pair(build):
    """Ranks 1 and 2 have never talked, and rank 0's connections to both stay open."""
    hosts(3)
    with job.Job({**job.bootstrap_on(0), "HOCKET_HEARTBEAT_TIMEOUT": 2}) as ranks:
        script = "print ready", "await_signal", "all_to_all size=3"
        started = start(ranks, build, range(3), *script)
        job.wait_until(lambda: finished_handshakes(0) == 2)
        testbed.cut(2)
        resume(ranks)
        assert ranks.wait() == [3] * 3
        assert re.search(r"rank 1: rank 2 \(host host2, pid \d+\) is not reach", started[1].output)


@pytest.mark.slow
@isolated
def test_the_timeout_names_a_link_that_drops_large_packets(build):
    """Only rank 1 can see this fault. All others hear of it."""
    hosts(3)
    with job.Job({**job.bootstrap_on(0), "HOCKET_LOSSLESS": "off"}) as ranks:
        script = "print ready", "await_signal", "timeout size=9000", "all_to_all size=9999"
        start(ranks, build, range(3), *script, "barrier")
        block(2, f"-s {testbed.address(1)} -m length --length 1300: -j DROP")
        resume(ranks)
        assert ranks.wait() == [3] * 3
        for host, rank in enumerate(ranks.processes):
            text = "time limit passed.*between host1 and host2 drops.*-s 1472 10.77.0.3` on host1"
            assert re.search(text, rank.output)
            answer = why(ranks, host)
            assert (answer["cause"], answer["culprits"]) == ("network", [])
            assert answer["network"] == {"fault": "mtu", "hosts": ["host1", "host2"]}
        (sender,) = (rank for rank in why(ranks, 1)["ranks"] if rank["rank"] == 1)
        links = {link["host"]: link for link in sender["links"]}
        assert links["host2"]["retransmissions"] > 0


@isolated
def test_a_wrong_mtu_is_named_in_the_first_call(build):
    hosts(2)
    shell("for h in 0 1; do ip -n host$h link set eth0 gso_max_segs 1; done")
    block(1, "-m length --length 1300: -j DROP")
    with job.Job(job.bootstrap_on(0)) as ranks:
        first, _ = start(ranks, build, [0, 1], LARGE, is_awaited=False)
        job.wait_until(lambda: "wrong MTU" in first.output)
        for host in 0, 1:
            job.wait_until(lambda h=host: why(ranks, h)["cause"] == "network")
