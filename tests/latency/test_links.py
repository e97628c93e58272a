# SPDX-License-Identifier: Apache-2.0
"""Jobs on emulated hosts whose links have a high latency."""

import contextlib
import functools
import json
import os
import re
import signal
import subprocess
from pathlib import Path

import job
import numpy as np
import pytest
import testbed
from delay_switch import Link
from isolation import PROGRAMS, block, isolated, need

import hocket

FAR = Link(delay_ms=10, mbit=100)
VARIABLES = {
    "HOCKET_LIBRARY": os.environ["HOCKET_LIBRARY"],
    "HOCKET_DEBUG": "INFO",
    "HOCKET_DEBUG_SUBSYS": "TUNING",
}


def create(links):
    need("unshare --net --mount ip tuntap add mode tap", "emulated hosts")
    testbed.create(len(links), links=links)


def start(ranks, placement, work):
    def main(host):
        testbed.enter(host)
        comm = hocket.init()
        work(comm)
        comm.destroy()

    variables = [ranks.rank_variables(rank, len(placement)) for rank in range(len(placement))]
    return [ranks.fork(lambda h=h: main(h), v) for h, v in zip(placement, variables)]


def run(placement, work=lambda comm: None, **variables):
    """Returns the output of rank 0."""
    with job.Job({**job.bootstrap_on(0), **VARIABLES, **variables}) as ranks:
        first, *_ = start(ranks, placement, work)
        assert not any(ranks.wait())
        return first.output


def command(placement, line):
    with job.Job(job.bootstrap_on(0)) as ranks:
        first, *_ = ranks.start_ranks(line.split(), [job.emulated(h) for h in placement])
        ranks.wait()
        return first.output


@isolated
def test_round_trip_is_measured_and_stored_rates_are_ignored(tmp_path):
    create([FAR] * 2)
    stored = "# hocket links 1\nhost0 9585\nhost1 9585\n"
    (tune := tmp_path / "tune").write_text(stored)
    output = run([0, 1], HOCKET_TUNE=tune, HOCKET_WIRE="auto")
    assert float(re.search(r"round trip is ([\d.]+) ms", output)[1]) >= 40
    assert "9585 MB/s" not in output
    assert "auto: int8" in output
    assert tune.read_text() == stored


@pytest.mark.sampled(3)
@isolated
def test_doctor_shows_the_round_trip():
    create([FAR] * 2)
    output = " ".join(command([0, 1], "hocket doctor").split())
    assert float(re.search(r"longest round trip is ([\d.]+) ms", output)[1]) >= 40


@isolated
def test_doctor_names_slow_start_after_a_pause():
    def finding():
        checks = json.loads(re.search(r"(?s)\{.*", command([0, 1], "hocket doctor --json"))[0])
        return next(check for check in checks["checks"] if check["name"] == "slow_start")

    create([FAR] * 2)
    testbed.set_sysctl(0, "tcp_slow_start_after_idle", 0)
    testbed.set_sysctl(1, "tcp_slow_start_after_idle", 1)
    testbed.set_sysctl(1, "tcp_congestion_control", "reno")
    found = finding()
    assert found["verdict"] == "problem" and "rank 1 " in found["measured"]
    assert "net.ipv4.tcp_slow_start_after_idle=0" in found["remedy"]
    testbed.set_sysctl(1, "tcp_slow_start_after_idle", 0)
    assert finding()["verdict"] == "ok"


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("sites", "algorithm"), [("0000", "direct"), ("1110", "direct"), ("1122", "ring")]
)
@isolated
def test_algorithms_follow_the_latency(sites, algorithm):
    create([Link(delay_ms=10, site=int(site)) for site in sites])
    output = command(range(4), "hocket perf all_reduce -b 2M -e 2M")
    assert re.search(rf"\b{algorithm}\b", output), output


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("placement", "algorithm", "calls", "mib"),
    [([0, 1, 2], "ring", 1, 24), ([0, 0, 1, 1], "hierarchical_ring", 1, 16), ([0, 1], "", 64, 16)],
)
@isolated
def test_sends_do_not_wait_for_the_replies_to_earlier_chunks(placement, algorithm, calls, mib):
    """The other hosts call only after the first has sent 6 MiB, far more than two chunks."""
    create([Link(delay_ms=10)] * (max(placement) + 1))
    for host in set(placement):  # the kernel takes the data, although nobody reads it
        testbed.set_sysctl(host, "tcp_rmem", "4096 16777216 16777216")

    def work(comm):
        x = np.random.default_rng(0).integers(1 << 63, size=mib << 17)
        expected, before = x * comm.ranks, testbed.sent_bytes(0)
        comm.barrier()
        if placement[comm.rank]:
            job.wait_until(lambda: testbed.sent_bytes(0) - before > 6 << 20, timeout_s=30)
        for request in [
            comm.all_reduce(part, out=part, async_op=True) for part in np.split(x, calls)
        ]:
            request.wait()
        assert (x == expected).all()

    run(placement, work, HOCKET_ALGO=algorithm)


@isolated
def test_queued_calls_with_a_codec_send_before_any_reply():
    def work(comm):
        x, before = np.random.default_rng(comm.rank).random((16, 1 << 12), np.float32), sent()
        comm.barrier()
        if comm.rank:
            job.wait_until(lambda: sent() - before > x.size // 2, timeout_s=10)
        requests = [comm.all_reduce(row, out=row, wire="int8", async_op=True) for row in x]
        for request in requests:
            request.wait()
        assert (comm.all_reduce(x, op="max") == x).all() and abs(x.mean() - 1) < 0.01

    create([Link(delay_ms=10)] * 2)
    sent = functools.partial(testbed.sent_bytes, 0)
    run([0, 1], work, HOCKET_LOSSLESS="off")


@isolated
def test_blocking_sends_finish_while_their_receiver_is_stopped():
    def work(comm):
        rows, pids = np.zeros((20, 100), np.int32), comm.all_gather(np.array([os.getpid()]))
        for move in (comm.send, comm.recv)[:: -1 if comm.rank else 1]:  # opens the connections
            move(np.ones(1 << 14), 1 - comm.rank)
        if comm.rank:
            requests = [comm.recv(row, 0, tag=i % 3, async_op=True) for i, row in enumerate(rows)]
            comm.send(np.ones(1), 0, tag=9)
            os.kill(os.getpid(), signal.SIGSTOP)
            for request in requests:
                request.wait()
            assert (rows.T == np.arange(20)).all()
            return
        comm.recv(np.ones(1), 1, tag=9)
        stat = Path(f"/proc/{pids.flat[1]}/stat")
        job.wait_until(lambda: ") T " in stat.read_text())
        for i in sorted(range(20), key=lambda i: -(i % 3)):
            comm.send(rows[i] + i, 1, tag=i % 3, timeout=20)
        os.kill(int(pids.flat[1]), signal.SIGCONT)

    create([FAR] * 2)
    run([0, 1], work)


@pytest.mark.parametrize("threads", [1, 4])
@isolated
def test_a_long_pipeline_gives_its_memory_back(threads):
    def anonymous_mib():
        return int(re.search(r"RssAnon:\s*(\d+)", Path("/proc/self/status").read_text())[1]) >> 10

    def work(comm):
        x, out = np.ones(40 << 20, np.float32), np.full(10 << 20, -1, np.float32)
        before = anonymous_mib()
        for _ in range(2):
            assert (comm.reduce_scatter(x, out=out) == 4).all()
        os.write(1, b"grew by %d\n" % (anonymous_mib() - before))

    create([Link(delay_ms=10)] * 2)
    variables = {"HOCKET_THREADS": threads, "HOCKET_THREAD_BYTES": "4K", "HOCKET_SOCKETS": 2}
    output = run([0, 0, 1, 1], work, **variables)
    assert int(re.search(r"grew by (\d+)", output)[1]) < 30 + 5 * threads  # sockets have buffers
    assert ("parts, threads" in output) == (threads > 1)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("placement", [[0, 1, 2], [0, 0, 1, 2, 2]])
@isolated
def test_sums_do_not_depend_on_the_measured_link(placement):
    def work(comm):
        for _ in range(2):  # a LAN is probed between these
            comm.all_reduce(np.ones(1 << 16, np.float32))
        for count in 100, 20_000, 60_000, 200_000:
            x = np.random.default_rng(comm.rank).standard_normal(count, np.float32)
            comm.all_reduce(x, out=x, wire="fp8")
            comm.all_reduce(x := x / (1 + comm.rank), out=x)
            os.write(1, b"sum %d\n" % hash(x.tobytes()))

    create([Link(delay_ms=5, mbit=30)] * 3)
    slow = re.findall("sum .*", run(placement, work))
    assert len(slow) == 4
    for links in [Link(delay_ms=15)] * 3, [Link(delay_ms=1)] * 3, [Link(mbit=50), Link(), Link()]:
        testbed.set_links(links)
        assert re.findall("sum .*", run(placement, work)) == slow


@pytest.mark.sampled(3)
@isolated
def test_a_slow_distant_link_gets_few_streams():
    create([Link(delay_ms=50, mbit=10)] * 2)
    assert "streams per peer: 4\n" in run([0, 1])


@pytest.mark.parametrize("delay_ms", [0, 10])
@isolated
def test_data_is_compressed_but_not_the_probe(delay_ms):
    def work(comm):
        for _ in range(2):
            comm.all_reduce(np.ones(1 << 16, np.float32))
        before = testbed.sent_once_bytes(0)
        assert (comm.all_reduce(np.ones(1 << 22, np.float32)) == 2).all()
        assert testbed.sent_once_bytes(0) - before < 8 << 20

    create([Link(delay_ms=delay_ms, mbit=100)] * 2)
    output = run([0, 1], HOCKET_LOSSLESS="on", HOCKET_WIRE="auto", HOCKET_STATS=1)
    assert "saved" not in output
    assert (testbed.sent_bytes(0) > 200_000) == (not delay_ms), "only a LAN is probed"
    assert " MB/s" in output + run([0, 1], work) or delay_ms


def test_simulator_pays_two_latencies_for_two_rounds():
    line = "sim all_reduce direct --ranks 16 --latency 20ms --bytes 1K"
    assert re.search(r"\b40\.\d+ ms", subprocess.getoutput(f"{PROGRAMS}/hocket {line}"))


@isolated
def test_sizes_on_different_channels_are_a_mismatch():
    def work(comm):
        with pytest.raises(hocket.Mismatch):
            comm.all_reduce(np.ones(1 << 22 if comm.rank else 1, np.float32))
        with contextlib.suppress(hocket.Mismatch):
            comm.destroy()

    create([FAR] * 2)
    run([0, 1], work)


@pytest.mark.sampled(3)
@isolated
def test_first_large_call_reports_lost_large_packets():
    create([FAR] * 2)
    block(1, "-p tcp ! --sport 20000:20999 -m length --length 1400: -j DROP")
    os.environ["HOCKET_TIMEOUT"] = "6"
    output = command([0, 1], "hocket perf all_reduce -b 256K -e 256K")
    assert re.search("(same|wrong) MTU", output), output


@pytest.mark.sampled(3)
@isolated
def test_a_sender_adds_streams_when_its_buffers_are_the_limit():
    def work(comm):
        for _ in range(3):
            comm.all_reduce(np.ones(1 << 20, np.float32))
        sockets = subprocess.check_output(["ss", "-Htni"], text=True)
        os.write(1, b"%d streams\n" % len(re.findall(r"bytes_sent:\d{5}", sockets)))

    create([Link(delay_ms=10)] * 2)
    for variables, added in ({}, True), ({"HOCKET_SOCKETS": 4}, False):
        output = run([0, 1], work, HOCKET_SOCKBUF="64K", HOCKET_LOSSLESS="off", **variables)
        assert (int(re.search(r"(\d+) streams", output)[1]) > 4) == added, output


@pytest.mark.sampled(3)
@isolated
def test_rank_that_dies_before_its_first_call_is_named():
    def work(comm):
        if comm.rank == 2:
            os.kill(os.getpid(), signal.SIGKILL)
        comm.barrier()

    create([Link(delay_ms=25, mbit=100)] * 3)
    with job.Job({**job.bootstrap_on(0), **VARIABLES}) as ranks:
        first, second, _ = start(ranks, range(3), work)
        assert all(ranks.wait())
        assert all("rank 2" in rank.output.splitlines()[-1] for rank in (first, second))
