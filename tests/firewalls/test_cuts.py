# SPDX-License-Identifier: Apache-2.0
"""PyTorch jobs with several groups, whose connections proxies cut at random.

Each call must return the right result or raise, and none may wait for its timeout. Each job prints
how long after the last cut its last rank has ended.
"""

import contextlib
import dataclasses
import datetime
import mmap
import os
import random
import socket
import time

import job
import pytest
import testbed
from idle_proxy import IdleProxy
from isolation import block, hosts, isolated, need

STORE_PORT = 29500
TIMEOUT_S = 20  # less than it takes a keepalive probe to find a cut
SEEDS = int(os.environ.get("HOCKET_TEST_SEEDS", "200"))
HANDSHAKE_READS = 8
MARKER = b"cut this message" * 60  # encrypted, so a proxy knows it by its size
SETTINGS = {
    "REPLACE": ["gloo", None],
    "THREADS": ["1", "4"],
    "SOCKETS": ["4", None],
    "SECURITY": ["private", "off", None],
}


def shared_times(n):
    return memoryview(mmap.mmap(-1, 8 * n)).cast("d")


@dataclasses.dataclass
class Cut:
    read: object  # of the host's proxy: its number, counted from the first step, or MARKER
    passes: float  # the part of that read which still arrives
    resets: bool
    reaches: str  # "source" or "target" of that read, "both", or "all" connections of the proxy


@dataclasses.dataclass
class Case:
    placement: list  # the host of each rank
    groups: list
    steps: list  # (group, operation, count, two of its ranks, pause of the first)
    cuts: list  # by host
    goes_on: list  # by rank: with the next step after an error, instead of exiting
    closed_host: object  # which accepts no connections, or None
    variables: dict
    last_cut: memoryview = dataclasses.field(default_factory=lambda: shared_times(1), repr=False)


def draw(seed):
    chance = random.Random(seed)
    n = chance.randint(2, 4)
    placement = [*range(n), *chance.choices(range(n), k=chance.choice([0, 0, 1]))]
    ranks = range(len(placement))
    groups = [sorted(chance.sample(ranks, chance.randint(2, len(ranks)))) for _ in range(2)]
    groups.append(list(ranks))
    steps = []
    for group in chance.choices(range(len(groups)), k=40):
        operation = chance.choice(["all_reduce", "broadcast", "send"])
        count, pause_s = chance.choice([1, 1, 1000, 300_000]), chance.choice([0] * 19 + [0.3])
        steps.append((group, operation, count, chance.sample(groups[group], 2), pause_s))
    cuts = [[] for _ in range(n)]
    for host in [0, *chance.choices(range(n), k=chance.choice([0, 0, 2]))]:
        read, passes = chance.randint(1, 150), chance.choice([0, 0, 0.5, 1, 1])
        reaches = chance.choice(["source", "target", "both", "all"])
        cuts[host].append(Cut(read, passes, chance.random() < 0.5, reaches))
    goes_on = [chance.random() < 0.7 for _ in ranks]
    drawn = {f"HOCKET_{name}": chance.choice(values) for name, values in SETTINGS.items()}
    variables = {name: value for name, value in drawn.items() if value}
    return Case(placement, groups, steps, cuts, goes_on, chance.choice([0, None, None]), variables)


class CuttingProxy(IdleProxy):
    """Discards what comes on a connection that it has cut, also if one end stays open."""

    def __init__(self, owner, host, case, started):
        self._cuts, self._started = {cut.read: cut for cut in case.cuts[host]}, started
        self._reads, self._reads_of, self._ended = 0, {}, set()
        self._last_cut = case.last_cut
        super().__init__(owner, host, False, STORE_PORT)

    def _next_cut(self, pair, data):
        with self._lock:
            self._reads += all(self._started)
            self._reads_of[pair] = self._reads_of.get(pair, 0) + 1
            is_marker = all(self._started) and MARKER in self._cuts and len(data) > len(MARKER)
            return self._cuts.pop(MARKER if is_marker else self._reads, None)

    def _cut(self, cut, source, target, pair):
        # A handshake that is silently dropped looks like a stopped peer.
        one_end = {"source": [source], "target": [target]}
        ends = one_end.get(cut.reaches, pair) if self._reads_of[pair] > HANDSHAKE_READS else pair
        with self._lock:
            pairs = list(self._reads_of) if cut.reaches == "all" else [pair]
        self._ended.update(pairs)
        for end in [end for p in pairs for end in p] if cut.reaches == "all" else ends:
            with contextlib.suppress(OSError):
                self._reset(end) if cut.resets else end.shutdown(socket.SHUT_WR)
        self._last_cut[0] = time.monotonic()

    def _copy(self, source, target, pair):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if pair in self._ended:
                    continue
                cut = self._next_cut(pair, data)
                target.sendall(data[: int(len(data) * cut.passes)] if cut else data)
                if cut:
                    self._cut(cut, source, target, pair)
        if pair not in self._ended:
            with contextlib.suppress(OSError):
                target.shutdown(socket.SHUT_WR)


def call(torch, rank, group, number, step):
    dist, (_, operation, count, (first, second), pause_s) = torch.distributed, step
    time.sleep(pause_s * (rank == first))
    x, expected = torch.arange(count) + number + rank, torch.arange(count) + number + first
    if operation == "all_reduce":
        dist.all_reduce(x, group=group)
        members = dist.get_process_group_ranks(group)
        expected = (torch.arange(count) + number) * len(members) + sum(members)
    elif operation == "broadcast":
        dist.broadcast(x, first, group)
    elif rank == first:
        dist.send(x, second, group)
    elif rank == second:
        dist.recv(x, first, group)
    else:
        return
    assert torch.equal(x, expected), f"wrong result in step {number}"


def run_rank(torch, case, program, rank, started, ended):
    dist, timeout = torch.distributed, datetime.timedelta(seconds=TIMEOUT_S)
    testbed.enter(case.placement[rank])
    backend = case.variables.get("HOCKET_REPLACE", "hocket")
    address = f"tcp://{testbed.address(0)}:{STORE_PORT}"
    dist.init_process_group(backend, address, timeout, len(started), rank)
    groups = [dist.new_group(members, timeout) for members in case.groups]
    dist.barrier()
    started[rank] = 1
    job.wait_until(lambda: all(started))
    program(torch, case, rank, groups)
    ended[rank] = time.monotonic()
    if case.goes_on[rank]:  # so that its exit does not tell the others
        job.wait_until(lambda: all(ended))
    else:
        dist.destroy_process_group()


def run(case, program, build, tmp_path):
    """Returns the output, and the seconds from the last cut to the end, or None without a cut."""
    hosts(len(case.cuts))
    need("command -v iptables", "iptables")
    if case.closed_host is not None:
        block(case.closed_host, f"-i eth0 -p tcp --syn ! --dport {STORE_PORT} -j DROP")
    if "HOCKET_SECURITY" in case.variables:
        case.variables["HOCKET_SECRET_FILE"] = str(secret := tmp_path / "secret")
        secret.touch(0o600)
        secret.write_text("0123456789abcdef" * 4)
    os.environ.update(case.variables, HOCKET_THREAD_BYTES="64K", HOCKET_TUNE="off")
    os.environ.update(HOCKET_LIBRARY=str(build / "libhocket.so"), OMP_NUM_THREADS="1")
    torch = pytest.importorskip("torch")
    pytest.importorskip("hocket.torch")
    started, ended = shared_times(len(case.placement)), shared_times(len(case.placement))
    with job.Job() as owner, job.Job() as ranks:
        for host in range(len(case.cuts)):
            CuttingProxy(owner, host, case, started)
        for rank in range(len(started)):
            ranks.fork(lambda r=rank: run_rank(torch, case, program, r, started, ended))
        assert not any(ranks.wait())
        print(output := "".join(process.output for process in ranks.processes))
    return output, max(ended) - case.last_cut[0] if case.last_cut[0] else None


def run_steps(torch, case, rank, groups):
    for number, step in enumerate(case.steps):
        try:
            if rank in case.groups[step[0]]:
                call(torch, rank, groups[step[0]], number, step)
        except RuntimeError as error:
            os.write(2, f"error in step {number}: {error}\n".encode())
            if not case.goes_on[rank]:
                break


@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", range(SEEDS))
@isolated
def test_random_cuts(seed, build, tmp_path):
    print(case := draw(seed))
    output, seconds = run(case, run_steps, build, tmp_path)
    has_failed = "error in step" in output
    assert "time limit" not in output and (seconds is not None or not has_failed)
    print(f"seed {seed}: {'failed' if has_failed else 'right'}, seconds after the cut: {seconds}")


def prepare_marker(torch, rank, group):
    """Returns the tensor for a broadcast from rank 0, once no other message is in flight."""
    for _ in range(2 * HANDSHAKE_READS):
        torch.distributed.barrier(group)
    store = torch.distributed.distributed_c10d._get_default_store()
    store.set(f"arrived {rank}", "")
    store.wait([f"arrived {1 - rank}"])
    return torch.tensor(list(MARKER), dtype=torch.uint8) * (rank == 0)


def wait_in_another_group(torch, case, rank, groups):
    """Nobody waits for the lost message."""
    dist, x = torch.distributed, torch.zeros(1)
    if rank < 2:
        marker = prepare_marker(torch, rank, groups[0])
        if rank == 0:
            dist.broadcast(marker, 0, groups[0], async_op=True)
        with pytest.raises(RuntimeError, match=r"broke, but its process lives.*Look for a fire"):
            dist.recv(x, 1 - rank)
    if case.variables and rank < 2:  # as in Gloo, other pairs go on
        dist.send(x, 2)
    elif case.variables:
        assert {dist.recv(x, 0), dist.recv(x, 1)} == {0, 1}


@pytest.mark.sampled(1)
@pytest.mark.parametrize("variables", [{"HOCKET_REPLACE": "gloo"}, {}], ids=["gloo", "hocket"])
@pytest.mark.parametrize("reaches", ["source", "target", "both"])
@isolated
def test_a_lost_message_fails_both_ends(variables, reaches, build, tmp_path):
    cut = Cut(MARKER, 0, True, reaches)
    cuts = [[cut], [cut], []]  # either rank may have dialed the shared connection
    case = Case([0, 1, 2], [[0, 1]], [], cuts, [True] * 3, None, variables)
    run(case, wait_in_another_group, build, tmp_path)


def pause_after_the_cut(torch, case, rank, groups):
    torch.distributed.broadcast(x := prepare_marker(torch, rank, groups[0]), 0, groups[0])
    assert bytes(x.tolist()) == MARKER
    job.wait_until(lambda: case.last_cut[0])
    time.sleep(1.0 * rank)  # its progress thread replaces reverse connections only slowly
    torch.distributed.barrier(groups[0])


@pytest.mark.full
@pytest.mark.parametrize("closed_host", [None, 1])
@isolated
def test_a_reset_right_after_a_message_is_survived(closed_host, build, tmp_path):
    cuts = [[Cut(MARKER, 1, True, "all")] for _ in range(2)]
    case = Case([0, 1], [[0, 1]], [], cuts, [False] * 2, closed_host, {})
    run(case, pause_after_the_cut, build, tmp_path)


def wait_for_a_rank_that_has_ended(torch, case, rank, groups):
    """The ranks have no connection in that group, and the proxy accepts any."""
    listeners = ["ss", "-tlH", "not", "src", "127.0.0.1"]
    if rank == 1 and case.goes_on[rank]:
        os._exit(0)
    if rank == 0:
        job.wait_until(lambda: not job.run(listeners, host=job.emulated(1)).stdout)
        with pytest.raises(RuntimeError, match=r"^rank 0: (the connection to )?rank 1 \("):
            torch.distributed.recv(torch.zeros(1), 1, groups[0])


@pytest.mark.full
@pytest.mark.parametrize("is_abrupt", [False, True])
@isolated
def test_an_exit_behind_a_proxy_is_noticed(is_abrupt, build, tmp_path):
    case = Case([0, 1], [[0, 1]], [], [[], []], [False, is_abrupt], None, {})
    run(case, wait_for_a_rank_that_has_ended, build, tmp_path)
