# SPDX-License-Identifier: Apache-2.0
"""`hocket doctor` before a job: each check finds a planted fault, and healthy jobs have none.

--rounds repeats each healthy job. Faults are real unless a case says that it uses a mock.
doctor_verdicts_test.c has the verdicts on measured loads and rates, and
`make bench NAME=verdicts` runs them live.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import socket
import struct
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import job
import pytest
import testbed
from flight_jobs import BUILD, HOCKET
from isolation import block, block_reverse_connections, hosts, isolated, need, second_network, shell

CHECKS = (
    "versions cpu_quota cpu_binding numa open_files shared_memory locked_memory reachability "
    "security bandwidth network rdma placement cpu_load cpu_limit slow_start sites"
).split()
PORT = 29500  # only on emulated hosts


def two_cpus() -> list[int]:
    cpus = sorted(os.sched_getaffinity(0))
    if len(cpus) < 2:
        pytest.skip("needs two CPUs")
    return cpus


def private_mounts() -> None:
    need("unshare --mount true", "mount namespaces")
    testbed.mount_private_tmpfs("/mnt")


def mock_folder(folder: str, files: dict[str, object]) -> str:
    """Returns the commands that replace a folder of the caller's mount namespace."""
    commands = [f"mount -t tmpfs tmpfs {folder}"]
    for name, text in files.items():
        path = Path(folder, name)
        commands += [f"mkdir -p {path.parent}", f"echo '{text}' > {path}"]
    return "; ".join(commands)


def mock_nic(mbit: int, node: int = -1, under: str = "") -> str:
    files = {f"eth0/{under}speed": mbit, f"eth0/{under}device/numa_node": node}
    return mock_folder("/sys/class/net", dict(files))


def mock_cpus(cores: Sequence[int], nodes: Sequence[int]) -> str:
    """Gives the two CPUs these cores and NUMA nodes, and adds an idle core."""
    cpus = two_cpus()
    files: dict[str, object] = {f"cpu{cpus[1] + 1}/topology/thread_siblings_list": cpus[1] + 1}
    for cpu, core, node in zip(cpus, cores, nodes):
        files[f"cpu{cpu}/topology/thread_siblings_list"] = cpus[core]
        files[f"cpu{cpu}/node{node}"] = ""
    return mock_folder("/sys/devices/system/cpu", files)


def mock_verbs() -> str:
    library = BUILD / "mock_verbs/libibverbs.so.1"
    if not library.exists():
        pytest.skip("needs the mock libibverbs")
    return f"export HOCKET_LIBIBVERBS={library}"


@dataclass
class Report:
    items: dict[str, dict[str, str]]
    errors: str

    def expect(self, **problems: str) -> Report:
        """Checks that exactly these items are problems, and that their texts match."""
        found = {name for name, item in self.items.items() if item["verdict"] == "problem"}
        assert found == set(problems), self
        assert all(self.items[name]["remedy"] for name in found), self
        return self.says(**problems)

    def without(self, measured: str) -> Report:
        """Leaves out an item whose verdict the machine's load can change."""
        return Report({k: v for k, v in self.items.items() if k != measured}, self.errors)

    def says(self, **patterns: str) -> Report:
        for name, pattern in patterns.items():
            item = self.items[name]
            text = f"{item['verdict']} {item['measured']} | {item['remedy']}"
            assert re.search(pattern, text), f"no '{pattern}' in: {text}"
        return self


def run(*commands: str) -> Report:
    """Runs the commands at once. The first must print the only report."""
    with job.Job() as ranks:
        for command in commands:
            ranks.start(["bash", "-ec", command], split_errors=True)
        codes = set(ranks.wait())
        outputs = [(process.output, process.errors) for process in ranks.processes]
    assert outputs[0][0], outputs
    assert not any(out for out, _ in outputs[1:]), outputs
    assert not any("Sanitizer" in err or "runtime error" in err for _, err in outputs), outputs
    document = json.loads(outputs[0][0])
    assert [item["name"] for item in document["checks"]] == CHECKS, document
    assert document["problems"] == sum(i["verdict"] == "problem" for i in document["checks"])
    assert codes == {min(document["problems"], 1)}, outputs
    return Report({i["name"]: i for i in document["checks"]}, "".join(err for _, err in outputs))


def local(prepare: str = ":", options: str = "") -> Report:
    return run(f"{prepare}; exec hocket doctor --json {options}")


def by_hand(*prepare: str) -> Report:
    """Starts one unbound rank per argument on this host."""
    name = f"HOCKET_JOB=doctor-{os.getpid()}-{time.monotonic_ns()} HOCKET_RANKS={len(prepare)}"
    start = "exec hocket doctor --json"
    return run(*(f"export {name} HOCKET_RANK={r}; {p}; {start}" for r, p in enumerate(prepare)))


def on_hosts(where: Sequence[int], prepare: str | Sequence[str] = ":", options: str = "") -> Report:
    """Starts rank r on host where[r], after the commands for all hosts or for that host."""
    commands = []
    for rank, host in enumerate(where):
        script = (
            f"hostname host{host}; export HOCKET_RANK={rank} HOCKET_RANKS={len(where)} "
            f"HOCKET_ADDR={testbed.address(0)} HOCKET_PORT={PORT}; "
            f"{prepare if isinstance(prepare, str) else prepare[host]}; "
            f"exec hocket doctor --json {options}"
        )
        words = testbed.on(host, "unshare", "--uts", "bash", "-ec", script)
        commands.append("exec " + shlex.join(words))
    return run(*commands)


# ---- Healthy jobs


@isolated
def test_healthy_on_one_host(rounds: int) -> None:
    two_cpus()
    for _ in range(rounds):
        local().expect().says(reachability="^ok 1 rank on 1 host")
        local(options="-n 2").expect().says(reachability="^ok 2 ranks on 1 host")
        by_hand(":", ":").expect().says(cpu_binding="2 ranks on 2 CPUs")


@pytest.mark.slow
@isolated
def test_healthy_on_two_hosts(rounds: int) -> None:
    two_cpus()
    hosts(2)
    second_network()
    for _ in range(rounds):
        report = on_hosts([0, 1, 0, 1])
        report.without("network").expect()
        report.says(
            reachability="^ok 4 ranks on 2 hosts",
            security="^ok HOCKET_SECURITY=default: .* encrypted with (AES|ChaCha)",
            bandwidth="^skipped eth0 of .* achieves .*bit/s.*give --link-rate",
            network=r"uses 10.77.0.0/24 \(eth0\).*10.88.0.0/24 \(eth1\)",
            placement="^ok 2 ranks on each of 2 hosts, interleaved",
        )


@pytest.mark.full
@isolated
def test_healthy_on_three_hosts(rounds: int) -> None:
    hosts(3, "400mbit")
    for _ in range(rounds):
        on_hosts([0, 1, 2]).says(bandwidth=" achieves ").without("bandwidth").expect()


@pytest.mark.full
@isolated
def test_healthy_on_slow_links(rounds: int) -> None:
    hosts(2, "400mbit")
    start = f"hocket run -n 1 --nodes 2 --master {testbed.address(0)}:{PORT} --node"
    doctor = "-- hocket doctor --json --link 400mbit"
    for _ in range(rounds):
        report = run(*(f"exec ip netns exec host{h} {start} {h} {doctor}" for h in range(2)))
        report.says(bandwidth="% of the nominal 400 Mbit/s").without("bandwidth").expect()


@isolated
def test_command_line() -> None:
    def doctor(options: str, code: int, pattern: str) -> None:
        command = ["hocket", "doctor", *options.split()]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
        assert done.returncode == code, done
        assert re.search(pattern, done.stderr if code == 2 else done.stdout, re.S), done
        assert code == 2 or not done.stderr, done

    doctor("", 0, r"^ok +versions +release \d.*\n0 problems\n$")
    doctor("-n 3", 1, r"\nproblem +cpu_binding .*\n +remedy: .*\n1 problem\n$")
    doctor("--link fast", 2, "--link fast: give a rate")
    doctor("--partial", 2, "--partial is for a trace")
    doctor("-n 2 folder", 2, "remove one")
    doctor("a b", 2, "remove 'b'")
    with tempfile.TemporaryDirectory() as folder:
        doctor(folder, 2, folder)
        os.environ["HOCKET_TRACE"] = folder
        local().expect()
        assert not os.listdir(folder), "doctor has written a trace"
        shell("hocket perf all_reduce -n 2 -e 8 > /dev/null")
        command = ["hocket", "doctor", folder, "--json", "--link", "1gbit", "--partial"]
        done = subprocess.run(command, capture_output=True, check=False, timeout=60)
        document = json.loads(done.stdout)
        assert "straggler" in [item["name"] for item in document["checks"]], document
        assert done.returncode == min(document["problems"], 1), done


@isolated
def test_other_programs_take_the_cpu() -> None:
    need("umount /proc/stat", "mount namespaces")
    os.sched_setaffinity(0, two_cpus()[:1])
    with job.Job() as others:
        for _ in range(3):
            others.start(["sh", "-c", "while :; do :; done"])
        local().expect(cpu_load=r"other programs use (100|9\d) % .* of rank 0")


# ---- Versions


@isolated
def test_another_release() -> None:
    """Rank 1 runs a copy of the binary with another release number."""
    binary = HOCKET.read_bytes()
    other, n = re.subn(rb"release \d(\.\d+\.\d+\0)", rb"release 9\1", binary)
    assert n, "the binary has no release number"
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "hocket").write_bytes(other)
        Path(folder, "hocket").chmod(0o755)
        report = by_hand(":", f"PATH={folder}:$PATH")
    report.expect(versions=r"rank 1 \(host .*\) has release 9\..*but rank 0 .* has release 0\.")
    report.says(reachability="^skipped the versions differ")


@pytest.mark.full
@isolated
def test_refused_by_bootstrap() -> None:
    """Mock: the first frame of a rank of release 0.2, whose bootstrap protocol has version 2."""
    hosts(1)

    def send_old_frame() -> None:
        testbed.enter(0)
        with socket.socket() as root:
            job.wait_until(lambda: root.connect_ex((testbed.address(0), PORT)) == 0)
            root.sendall(struct.pack("<4sHHQ4I", b"HBOT", 2, 1, 0, 1, 2, 680, 0))
            root.recv(1)

    place = f"HOCKET_RANK=0 HOCKET_RANKS=2 HOCKET_ADDR={testbed.address(0)} HOCKET_PORT={PORT}"
    with job.Job() as old_rank:
        old_rank.fork(send_old_frame)
        report = run(f"{place} HOCKET_INIT_TIMEOUT=2 exec ip netns exec host0 hocket doctor --json")
    report.expect(versions=r"rank 1 .*version 2 on the joining rank.*install the same release")


# ---- CPUs


@contextlib.contextmanager
def cgroup_v1(quota_us: int) -> Iterator[Path]:
    own = re.search(r"^\d+:cpu(?:,cpuacct)?:/(.*)", Path("/proc/self/cgroup").read_text(), re.M)
    outer = Path("/sys/fs/cgroup/cpu", own[1] if own else "none", f"hocket-test-{os.getpid()}")
    need(f"mkdir {outer} {outer}/inner", "a writable cgroup v1")
    try:
        (outer / "cpu.cfs_quota_us").write_text(str(quota_us))
        yield outer / "inner"
    finally:
        shell(
            f"for i in {{1..100}}; do rmdir {outer}/inner && break; sleep .05; done; rmdir {outer}"
        )


@isolated
def test_quota_v1() -> None:
    two_cpus()
    with cgroup_v1(150000) as group:
        enter = f"echo $$ > {group}/cgroup.procs"
        local(enter, "-n 2").expect(cpu_quota="1.5 CPUs for 2 ranks.*Raise the quota to 2")
        local(enter).expect().says(cpu_quota="^ok .*1.5 CPUs for 1 rank")


@isolated
def test_quota_v2() -> None:
    """Mock: cpu.max in a private mount."""
    two_cpus()
    need("grep -q ^0:: /proc/self/cgroup", "cgroup v2")
    private_mounts()
    shell(mock_folder("/sys/fs/cgroup", {"cpu.max": "50000 50000"}))
    local("export OMP_NUM_THREADS=2").expect(
        cpu_quota="1 CPUs? for 1 rank with 2 threads.*lower OMP_NUM_THREADS"
    )
    Path("/sys/fs/cgroup/cpu.max").write_text("max 100000")
    local().expect().says(cpu_quota="^ok no cgroup quota")


@isolated
def test_binding() -> None:
    cpu = two_cpus()[1]
    bind = f"taskset -pc {cpu} $$ > /dev/null"
    by_hand(bind, bind).expect(cpu_binding=rf"2 ranks on 1 CPU \({cpu}\)")
    by_hand(bind, ":").expect()
    by_hand(":", ":", ":").expect(cpu_binding="3 ranks on 2 CPUs")
    threads = "export OMP_NUM_THREADS=2"
    by_hand(threads, threads).expect(cpu_binding="4 threads on 2 CPUs.*OMP_NUM_THREADS=1")


@isolated
def test_default_threads_of_pytorch() -> None:
    """Mock: two cores in a private /sys."""
    private_mounts()
    shell(mock_cpus(cores=[0, 1], nodes=[0, 0]))
    spawned = "unset OMP_NUM_THREADS; export MASTER_ADDR=127.0.0.1"
    by_hand(spawned, spawned).expect(cpu_binding="4 threads on 2 CPUs.*OMP_NUM_THREADS=1")
    by_hand(*[f"{spawned} OMP_NUM_THREADS=1"] * 2).expect()


@isolated
def test_cpu_topology() -> None:
    """Mock: hardware threads and NUMA nodes in a private /sys."""
    private_mounts()
    shell(mock_cpus(cores=[0, 0], nodes=[0, 0]))
    local(options="-n 2").expect(cpu_binding="2 ranks on the hardware threads of 1 of 2 cores")
    shell(mock_cpus(cores=[0, 1], nodes=[0, 1]))
    by_hand(":", ":").expect(numa="rank 0 .* can move between 2 NUMA nodes")
    local(options="-n 2").expect()
    local().expect()


# ---- Limits


@isolated
def test_limits() -> None:
    two_cpus()
    by_hand(":", "ulimit -n 48").expect(open_files="rank 1 .* may open 48 files.*at least 70")
    by_hand(":", "ulimit -Sn 48").expect()
    by_hand(":", "ulimit -f 12288").expect(
        shared_memory="rank 1 .* 12 MiB.*-f` from 12288 to 16384"
    )
    by_hand(":", "ulimit -f 16384").expect()
    local("export HOCKET_TRANSPORT=tcp", "-n 2").expect(shared_memory="do not share memory")


@pytest.mark.unsanitized
@isolated
def test_address_space() -> None:
    local("ulimit -v 800000").expect(shared_memory="`ulimit -v` from 800000 to 1048576")
    local("ulimit -v 1048576").expect()


@isolated
def test_wrong_settings() -> None:
    local("export HOCKET_TRANSPORT=udp").expect(reachability="'udp' is not one of.*this setting")
    two_cpus()
    by_hand(":", "export HOCKET_EAGER_LIMIT=1K").expect(
        reachability="HOCKET_EAGER_LIMIT differs.*same HOCKET_"
    )


# ---- Reachability


@pytest.mark.full
@isolated
def test_bootstrap_blocked() -> None:
    hosts(2)
    block(0, f"-p tcp --dport {PORT} -j DROP")
    report = on_hosts([0, 1], "export HOCKET_INIT_TIMEOUT=1")
    report.expect(reachability=r"rank 0 \(host host0\).*did not arrive in time: rank 1 ")
    assert re.search(rf"rank 1 \(host host1\).*{testbed.address(0)}", report.errors), report


@pytest.mark.full
@isolated
def test_pair_blocked() -> None:
    """Both hosts reach rank 0, so bootstrap succeeds."""
    hosts(3)
    block(2, f"-s {testbed.address(1)} -j DROP")
    report = on_hosts([0, 1, 2], "export HOCKET_INIT_TIMEOUT=2")
    report.expect(reachability=r"between rank 1 \(host host1\) and rank 2 \(host host2\) \|")
    report.says(reachability=r"rank 2 at 10.77.0.3 port \d+ .*HOCKET_ADVERTISE_ADDR")


@isolated
def test_data_ports_refused() -> None:
    hosts(2)
    block(1, "-i eth0 -p tcp --syn -j REJECT --reject-with tcp-reset")
    block_reverse_connections(0)
    with tempfile.TemporaryDirectory() as folder:
        report = on_hosts([0, 1], f"export HOCKET_INIT_TIMEOUT=2 HOCKET_FLIGHT_RECORDER={folder}")
        assert not os.listdir(folder), "doctor has left a flight record"
    report.expect(reachability=r"rank 1 \(host host1.*HOCKET_PORT_RANGE")
    report.says(reachability=r"rank 1 at 10.77.0.2 port \d+ \(Connection refused\)")


@pytest.mark.full
@isolated
def test_one_direction_suffices() -> None:
    hosts(2)
    block(1, "-i eth0 -p tcp --syn -j DROP")
    on_hosts([0, 1]).expect()


@pytest.mark.full
@isolated
def test_lossy_link() -> None:
    hosts(3)
    block(2, "-i eth0 -m statistic --mode random --probability 0.02 -j DROP")
    on_hosts([0, 1, 2]).without("bandwidth").expect(reachability="link .*host2 is lossy.*ping")


@pytest.mark.full
@isolated
def test_rank_dies_during_probe() -> None:
    """The blocked port keeps both ranks in the probe."""
    hosts(2)
    block(1, "-i eth0 -p tcp --syn -j DROP")
    probing = f"ss -Htn state established dport != :{PORT} | grep -q ."
    kill = f"hocket doctor & until {probing}; do kill -0 $!; sleep .02; done; kill -9 $!; exit 1"
    report = on_hosts([0, 1], ["export HOCKET_INIT_TIMEOUT=2", kill])
    report.expect(reachability=r"rank 1 left.*rank 1 \(host host1\)")


@pytest.mark.full
@isolated
def test_different_mtu() -> None:
    """The hosts use jumbo frames and the switch does not, so only small packets pass."""
    hosts(2)
    shell("for h in 0 1; do ip -n host$h link set eth0 mtu 9000 gso_max_segs 1; done")
    on_hosts([0, 1], "export HOCKET_INIT_TIMEOUT=1").expect(reachability="host0.*host1.*MTU")


# ---- Security


@pytest.mark.full(after=1)
@pytest.mark.parametrize(
    ("prepare", "expected"),
    [
        ("HOME=$HOME/1", r"a process at 10.77.0.2: it lacks.* \| copy .*HOCKET_SECURITY=off"),
        ("HOCKET_SECURITY=off", r"HOCKET_SECURITY differs.* \| set the same HOCKET_SECURITY"),
    ],
    ids=["secret", "level"],
)
@isolated
def test_a_refused_rank(prepare: str, expected: str, tmp_path: Path) -> None:
    hosts(2)
    (tmp_path / "1").mkdir()
    os.environ.update(HOME=str(tmp_path), HOCKET_INIT_TIMEOUT="1")
    on_hosts([0, 1], [":", f"export {prepare}"]).expect(security=expected)


# ---- Rates


@pytest.mark.full
@isolated
def test_device_rate() -> None:
    """Mock: eth0 is a VLAN on a device that states 25 Gbit/s."""
    hosts(2, "200mbit")
    report = on_hosts([0, 1], mock_nic(25000, under="lower_enp1/"))
    report.says(bandwidth="eth0 of .* % of the nominal 25 Gbit/s").without("bandwidth").expect()


def named_sites() -> Report:
    sites = [0, 1, 0, 1, 2]
    hosts(5, "200mbit")
    testbed.add_uplinks(sites, "20mbit")
    names = [f"export HOCKET_SITE={'zyx'[site]}" for site in sites]
    return on_hosts([0, 1, 2, 3, 4, 0], names, "--link-rate 200mbit")


@pytest.mark.full
@isolated
def test_named_sites() -> None:
    named_sites().says(
        sites=r"^ok 3 declared: z \(host0, host2\): uplink .*; y \(host1, host3\): uplink .*; "
        r"x \(host4\): uplink .* ms \| $",
        bandwidth=r"eth0 of rank [0-3] ",
    ).without("bandwidth").expect()


def slurm_sites() -> Report:
    sites = [1, 1, 1, 0, 0, 0]
    hosts(6, "40mbit")
    testbed.add_uplinks(sites, "100mbit")
    slurm = "export HOCKET_SITE=auto SLURM_TOPOLOGY_ADDR_PATTERN=switch.node SLURM_TOPOLOGY_ADDR"
    return on_hosts(range(6), [f"{slurm}=s{site}.host{h}" for h, site in enumerate(sites)])


@pytest.mark.full
@isolated
def test_sites_from_slurm() -> None:
    slurm_sites().without("bandwidth").expect().says(
        sites=r"^ok 2 declared: s0 \(host3, host4, host5\): uplink .*; s1 \(host0,.*: uplink "
    )


@pytest.mark.full
@isolated
def test_more_sites_than_fit_in_the_report() -> None:
    """Mock: the hosts, which share this machine."""
    names = (f"HOCKET_HOST_KEY=h{r} HOCKET_SITE={'rack' * 12}{r // 2}" for r in range(12))
    by_hand(*(f"export {name}" for name in names)).says(
        sites=r"^ok 6 declared: (rack)+0 \(.*; and \d more"
    )


@pytest.mark.full
@isolated
def test_nic_speed_and_node() -> None:
    """Mock: the speeds and NUMA nodes of NICs."""
    hosts(2)
    cpus = mock_cpus(cores=[0, 1], nodes=[0, 0])
    on_hosts([0, 1], [f"{cpus}; {mock_nic(100000, node=1)}", mock_nic(1000)]).expect(
        bandwidth=r"rank 1 \(host host1\) has a nominal rate of 1 Gbit/s, but .* 100 Gbit/s",
        numa=r"eth0 \(100 Gbit/s\) is on NUMA node 1.*host0.*--cpunodebind=1",
    )


@pytest.mark.full
@isolated
def test_selected_network() -> None:
    hosts(2, "100mbit")
    second_network()
    report = on_hosts([0, 1], "export HOCKET_SOCKET_IFNAME=10.88.0.0/24")
    report.says(network=r"uses 10.88.0.0/24 \(eth1\)").without("network").expect()


@pytest.mark.full
@isolated
def test_blocked_second_network() -> None:
    hosts(2)
    second_network()
    block(1, "-i eth1 -j DROP")
    on_hosts([0, 1]).expect().says(network="^ok .* 10.77.0.0/24 .* do not connect")


@pytest.mark.full
@isolated
def test_unused_rdma_port() -> None:
    """Mock: libibverbs."""
    hosts(2)
    verbs = mock_verbs()
    on_hosts([0, 1], verbs).expect(rdma=r"400 Gbit/s \(mock1:1\).*TRANSPORT=ib.*up encryption")
    on_hosts([0, 1], [verbs, ":"]).expect().says(rdma="^ok rank 1 .* has no active RDMA")


@isolated
def test_two_users_on_one_host() -> None:
    """Both have the secret, so the refusal comes only when they are to share memory."""
    other = "setpriv --reuid 65534 --inh-caps +dac_read_search --ambient-caps +dac_read_search"
    need(f"{other} true", "a second user")
    private_mounts()
    hosts(1)
    prepare = (
        "export HOCKET_SECRET_FILE=/mnt/$HOCKET_RANK; umask 077; seq 40 > $HOCKET_SECRET_FILE; "
        f"if [ $HOCKET_RANK = 1 ]; then chown 65534 /mnt/1; exec {other} hocket doctor; fi"
    )
    report = on_hosts([0, 0], prepare)
    assert "start all ranks as one user" in report.errors


@isolated
def test_rdma_settings() -> None:
    """`ulimit -l` is real. Mock: libibverbs. It cannot connect processes, so a GID is wrong."""
    two_cpus()
    need("command -v setpriv", "setpriv")
    settings = "export HOCKET_TRANSPORT=ib HOCKET_IB_HCA=mock0 HOCKET_IB_GID_INDEX=1"
    drop = "setpriv --bounding-set -ipc_lock" if os.getuid() == 0 else ""
    run(
        f"{mock_verbs()}; {settings}; ulimit -l 4096; exec {drop} hocket doctor --json -n 2"
    ).expect(
        locked_memory="may pin 4 MiB.*12 MiB.*ulimit -l unlimited",
        rdma="uses mock0:1 at 2.5 Gbit/s, but mock1:1 has 400 Gbit/s.*HOCKET_IB_HCA==mock1:1",
        reachability="HOCKET_IB_GID_INDEX=1 is no GID of mock0:1",
    )


@pytest.mark.full
@isolated
def test_uneven_placement() -> None:
    two_cpus()
    hosts(2)
    on_hosts([0, 0, 0, 1]).expect(
        placement=r"host0\) has 3 ranks.*host1\) only 1.* 1.50 times.*at least 2 ranks",
        cpu_binding="3 ranks on 2 CPUs",
    )
    on_hosts([0, 0, 1]).expect().says(placement="^ok 1 to 2 ranks on each of 2 hosts \\|")
