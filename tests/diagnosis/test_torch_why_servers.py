# SPDX-License-Identifier: Apache-2.0
"""`hocket why` and `top` on servers: another backend's default group, stores, and several threads.

The real Gloo stands in for NCCL.
"""

import contextlib
import json
import multiprocessing
import os
import re
import signal
import socket
import threading
import time
from datetime import timedelta

import flight_jobs
import job
import pytest
import testbed
from flight_jobs import await_cause

pytestmark = pytest.mark.unsanitized
torch = pytest.importorskip("torch")
dist = torch.distributed
ONE_MINUTE = timedelta(minutes=1)


@pytest.fixture
def ranks():
    with flight_jobs.Job() as started:
        yield started


def start(ranks, work, size=3, foreign=False, name="store", hosts=None, **variables):
    """Runs work(rank) after init_process_group. Afterwards the ranks stay alive."""
    hocket_torch = pytest.importorskip("hocket.torch")
    url = f"tcp://{testbed.address(0)}:29500" if hosts else f"file://{ranks.folder}/{name}"

    def main(rank):
        if hosts:
            testbed.enter(hosts[rank])
            socket.sethostname("node")
        signal.signal(signal.SIGINT, signal.default_int_handler)
        hocket_torch.replace("gloo")
        with hocket_torch.original() if foreign else contextlib.nullcontext():
            dist.init_process_group("gloo", url, timedelta(minutes=5), size, rank)
        work(rank)
        time.sleep(600)

    if hosts:
        ranks.hosts = hosts
    for rank in range(size):
        own = ranks.environment(hosts and hosts[rank]) | variables
        own["GLOO_SOCKET_IFNAME"] = "eth0" if hosts else "lo"
        ranks.fork(lambda r=rank: main(r), own)


def stuck():
    os.write(1, b"stuck\n")
    time.sleep(600)


def train(rank, victims=(), group=None, steps=10):
    for _ in range(steps):
        dist.all_reduce(torch.ones(1), group=group)
    if rank in victims:
        stuck()
    dist.all_reduce(torch.ones(1), group=group)


def in_thread(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def store_group(name, rank, size):
    store = dist.PrefixStore(name, dist.distributed_c10d._get_default_store())
    return pytest.importorskip("hocket.torch").create_group(store, rank, size)


def await_late(ranks, culprits, words="", line="in stuck"):
    """A busy machine can make any rank late for a moment, so earlier answers are not judged."""

    def is_right(jobs):
        answer = jobs[0] if len(jobs) == 1 else {"cause": None}
        return (
            (answer["cause"], answer.get("culprits")) == ("late", culprits)
            and words in answer["summary"]
            and line in answer["advice"]
        )

    return job.wait_until(lambda: all_jobs(ranks), is_right, interval_s=0.2)[0]


def all_jobs(ranks, *arguments):
    text = ranks.hocket("why", "--json", *arguments, code=None)
    return json.loads(text or '{"jobs": []}')["jobs"]


LISTENERS = {
    "broadcast": lambda group: dist.broadcast(torch.zeros(1), 0, group),
    "recv": lambda group: dist.recv(torch.zeros(1), 0, group),
    "recv in the default group": lambda _: dist.recv(torch.zeros(1), 0),
    "recv from any": lambda group: dist.recv(torch.zeros(1), None, group),
    "irecv": lambda group: dist.irecv(torch.zeros(1), 0, group).wait(),
    "barrier": dist.barrier,
    "all_gather": lambda group: dist.all_gather([torch.zeros(1)] * 3, torch.zeros(1), group),
}


def listen(rank, kind, is_main, work):
    commands = dist.new_group()
    if not is_main and (rank or kind == "recv from any"):
        in_thread(LISTENERS[kind], commands)
    in_thread(work) if is_main else work()
    if is_main and rank:
        LISTENERS[kind](commands)


@pytest.mark.slow(after=1)
@pytest.mark.sampled(2)
@pytest.mark.parametrize("backend", ["native", "python"])
@pytest.mark.parametrize("is_main", [False, True])
@pytest.mark.parametrize("kind", LISTENERS)
def test_a_listener_hides_no_late_rank(ranks, kind, is_main, backend):
    go = ranks.folder / "go"

    def work(rank):
        job.wait_until(go.exists)
        train(rank, [2])

    def listeners_wait(jobs):
        return [r["state"] for j in jobs for r in j["ranks"]][1:] == ["waiting"] * 2

    start(ranks, lambda r: listen(r, kind, is_main, lambda: work(r)), HOCKET_TORCH_BACKEND=backend)
    if is_main:  # it shows as a listener only once another thread makes a later call
        job.wait_until(lambda: all_jobs(ranks), listeners_wait, interval_s=0.2)
    go.touch()
    await_late(ranks, [2], "ranks 0-1 have waited")


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("foreign", [False, True])
@pytest.mark.parametrize("kind", ["broadcast", "recv", "barrier"])
def test_a_listener_is_no_fault(ranks, kind, foreign):
    start(ranks, lambda r: listen(r, kind, False, lambda: train(r)), foreign=foreign)
    answer = job.wait_until(lambda: ranks.ask("why"), lambda a: a and "listens" in a["advice"])
    assert answer["cause"] == "none"
    job.wait_until(lambda: "straggler" not in ranks.ask("top"))


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("is_main", [False, True])
def test_a_listener_hides_no_straggler(ranks, is_main):
    def loop(rank):
        while True:
            time.sleep(0.3 * (rank == 2))
            dist.all_reduce(torch.ones(1))

    start(ranks, lambda r: listen(r, "broadcast", is_main, lambda: loop(r)))
    job.wait_until(lambda: ranks.ask("top"), lambda a: a and a.get("straggler") == 2)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("call", ["broadcast", "all_reduce"])
def test_a_busy_thread_hides_no_late_rank(ranks, call):
    def serve(group):
        while True:
            arguments = (0,) if call == "broadcast" else ()
            getattr(dist, call)(torch.zeros(1), *arguments, group=group)
            time.sleep(0.05)

    def work(rank):
        in_thread(serve, dist.new_group())
        train(rank, [1, 2])

    start(ranks, work)
    await_late(ranks, [1, 2])


@pytest.mark.slow
def test_a_stuck_thread_beside_a_working_one(ranks):
    def work(rank):
        in_thread(train, rank, [1], dist.new_group(group_desc="checkpoint"))
        while True:
            dist.all_reduce(torch.ones(1))
            time.sleep(0.05)

    start(ranks, work)
    await_late(ranks, [1], "in group checkpoint")


@pytest.mark.slow
def test_a_checkpoint_that_only_one_rank_begins(ranks):
    def work(rank):
        group = dist.new_group(backend="gloo")
        if rank:
            stuck()
        in_thread(dist.gather_object, "plan", [None, None], 0, group)

    start(ranks, work, size=2, foreign=True)
    await_late(ranks, [1], "gather_object")


@pytest.mark.slow
def test_a_cycle_beside_listeners(ranks):
    def work(rank):
        group = dist.new_group([1, 2])
        listen(rank, "broadcast", False, lambda: train(rank))
        if rank:
            dist.recv(torch.zeros(1), 3 - rank, group)

    start(ranks, work)
    job.wait_until(
        lambda: ranks.ask("why"),
        lambda a: a and (a["cause"], a["culprits"]) == ("wait_cycle", [1, 2]),
    )


@pytest.mark.slow
def test_stall_warnings_keep_threads_apart(ranks):
    def work(rank):
        group = dist.new_group(backend="hocket")
        if rank:
            in_thread(dist.irecv(torch.zeros(1), 0, group).wait)
        train(rank, [2], group)

    start(ranks, work, HOCKET_STALL="1s")
    waiter = ranks.processes[1]
    for call, peer in ("recv", 0), ("all_reduce", 2):
        job.wait_until(lambda c=call, p=peer: re.search(rf"{c} .* for rank {p} ", waiter.output))


def in_pairs(rank, victims, uses_stores=False):
    if uses_stores:
        group = store_group(f"pair{rank // 2}", rank % 2, 2)
    else:
        group = [dist.new_group(pair, backend="gloo") for pair in ([0, 1], [2, 3])][rank // 2]
    train(rank, victims, group)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("uses_stores", [False, True])
def test_disjoint_groups_are_one_job(ranks, uses_stores):
    start(ranks, lambda rank: in_pairs(rank, [3], uses_stores), 4, foreign=True)
    await_late(ranks, [3], "rank 2 has waited")
    job.wait_until(lambda: [r["rank"] for r in ranks.ask("top")["ranks"]] == [0, 1, 2, 3])
    ranks.processes[3].signal(signal.SIGSTOP)
    await_cause(lambda: ranks.ask("why"), "stopped", [3], previous="late")
    ranks.processes[3].signal(signal.SIGKILL)
    ranks.processes[2].wait()
    ranks.kill()
    assert ranks.ask("why")["culprits"] == [3]


@pytest.mark.slow
def test_two_jobs_stay_two(ranks):
    for name, victim in ("a", 1), ("b", 2):
        start(ranks, lambda rank, v=victim: in_pairs(rank, [v]), 4, foreign=True, name=name)

    def verdicts():
        return sorted((answer["culprits"], len(answer["ranks"])) for answer in all_jobs(ranks))

    job.wait_until(verdicts, lambda found: found == [([1], 4), ([2], 4)], interval_s=0.2)


@pytest.mark.slow
def test_subgroups_on_two_hosts_of_one_name(ranks):
    pytest.importorskip("test_why_lines").two_hosts()
    start(ranks, lambda rank: in_pairs(rank, [3]), 4, foreign=True, hosts=[0, 1, 0, 1])
    await_late(ranks, [3])
    job.wait_until(lambda: "4 ranks on 2 hosts" in ranks.hocket("top", "--once"))
    ranks.processes[3].signal(signal.SIGSTOP)
    job.wait_until(
        lambda: ranks.ask("why"), lambda a: (a["cause"], a["culprits"]) == ("stopped", [3])
    )


@pytest.mark.slow(after=1)
@pytest.mark.sampled(2)
@pytest.mark.parametrize("ending", ["none", "timeout", "SIGINT", "SIGKILL"])
@pytest.mark.parametrize("victims", [[1], [2, 3]])
def test_a_wait_in_new_group(ranks, victims, ending):
    def work(rank):
        in_pairs(rank, victims=())
        if rank in victims:
            stuck()
        timeout = timedelta(seconds=3) if ending == "timeout" else 5 * ONE_MINUTE
        dist.new_group([1, 2, 3], timeout, "gloo")

    start(ranks, work, 4, foreign=True)
    if ending == "timeout":
        for rank in {1, 2, 3} - set(victims):
            assert ranks.processes[rank].wait() == 1
    await_late(ranks, victims, "in new_group", "" if ending == "timeout" else "in stuck")
    if ending.startswith("SIG"):
        job.wait_until(lambda: max(r["waited_seconds"] for r in ranks.ask("why")["ranks"]) > 2)
        for process in ranks.processes:
            process.signal(signal.Signals[ending])
        ranks.wait()
        answer = ranks.ask("why")
        assert (answer["cause"], answer["culprits"]) == ("late", victims), answer


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("is_first", [False, True])
def test_a_wait_for_a_group_from_a_store(ranks, is_first):
    def work(rank):
        if not is_first:
            dist.new_group(backend="gloo")
        if rank == 0:
            stuck()
        in_thread(store_group, "a", rank, 3)
        store_group("b", rank, 3)

    start(ranks, work, foreign=True)
    await_late(ranks, [0], "the creation of a group", "" if is_first else "in stuck")


@pytest.mark.slow
def test_a_timeout_in_new_group_names_global_ranks(ranks):
    start(ranks, lambda rank: rank == 2 or dist.new_group([1, 2], timedelta(seconds=1)))
    assert ranks.processes[1].wait() == 1
    assert re.search(r"rank 1: .* for rank 2 ", ranks.processes[1].output)


def save_in_background(store, rank):
    dist.init_process_group("gloo", store, 5 * ONE_MINUTE, 2, rank)
    dist.barrier()
    stuck()


def end_beside_background_processes(rank, folder, places, code):
    """``places`` has, by rank, the job number and the rank of each of its background processes."""
    hocket_torch = pytest.importorskip("hocket.torch")
    fork = multiprocessing.get_context("fork")
    go, ready = fork.Event(), fork.Semaphore(0)

    def save(number, rank):
        go.wait()
        dist.init_process_group("gloo", f"file://{folder}/saver{number}", ONE_MINUTE, 2, rank)
        dist.barrier()
        ready.release()
        time.sleep(600)

    hocket_torch.replace("gloo")
    savers = [fork.Process(target=save, args=arguments) for arguments in places[rank]]
    for saver in savers:
        saver.start()
    dist.init_process_group("gloo", f"file://{folder}/store", ONE_MINUTE, 2, rank)
    go.set()
    for _ in savers:
        ready.acquire()
    dist.barrier()
    if not code:
        dist.destroy_process_group()
    for saver in savers:  # as multiprocessing ends its daemons
        saver.terminate()
        saver.join()
    os._exit(code)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    "savers, code, jobs",
    [
        ([[(0, 0), (1, 0)], [(0, 1), (1, 1)]], 0, 0),
        ([[(0, 0)], [(0, 1)]], 3, 2),
        ([[(0, 0), (0, 1)], []], 0, 1),  # rank 0 is their launcher
    ],
)
def test_background_processes_end_with_a_good_job(ranks, savers, code, jobs):
    for rank in range(2):
        arguments = rank, ranks.folder, savers, code
        ranks.fork(lambda a=arguments: end_beside_background_processes(*a), ranks.environment())
    assert ranks.wait() == [code, code]
    assert sum(found["state"] != "finished" for found in all_jobs(ranks, "--list")) == jobs


@pytest.mark.slow
def test_the_job_comes_before_its_background_processes(ranks):
    def work(rank):
        arguments = f"file://{ranks.folder}/saver", rank
        multiprocessing.get_context("spawn").Process(
            target=save_in_background, args=arguments
        ).start()
        train(rank, [1])

    start(ranks, work, 2)
    job.wait_until(lambda: all(p.output.count("stuck") > i for i, p in enumerate(ranks.processes)))
    pids = [process.pid for process in ranks.processes]
    assert len(all_jobs(ranks, "--list")) == 2
    assert [rank["pid"] for rank in ranks.ask("top")["ranks"]] == pids
    ranks.processes[1].signal(signal.SIGKILL)
    ranks.processes[0].wait()
    answer = ranks.ask("why")
    assert answer["cause"] == "died" and f"pid {pids[1]})" in answer["summary"]


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("backend", ["native", "python"])
@pytest.mark.parametrize("kind", ["broadcast", "recv", "irecv", "barrier", "all_gather"])
def test_a_listener_whose_group_is_destroyed_hides_no_late_rank(ranks, kind, backend):
    def listen_until_error(rank, group):
        with pytest.raises(RuntimeError, match="has left"):
            LISTENERS[kind](group)
        (ranks.folder / f"failed{rank}").touch()

    def work(rank):
        commands = dist.new_group()
        if rank:
            in_thread(listen_until_error, rank, commands)
        train(rank)
        job.wait_until((ranks.folder / "go").exists)
        if not rank:
            dist.destroy_process_group(commands)
        del commands  # as on Gloo, a group closes with its last reference
        job.wait_until(lambda: len(list(ranks.folder.glob("failed*"))) == 2)
        train(rank, [2], steps=0)

    start(ranks, work, HOCKET_TORCH_BACKEND=backend)
    job.wait_until(lambda: ranks.ask("why"), lambda a: a and "listens" in a["advice"])
    (ranks.folder / "go").touch()
    await_late(ranks, [2], "ranks 0-1 have waited")


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("backend", ["native", "python"])
@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGKILL])
def test_polled_receives_of_an_ended_job_are_no_cycle(ranks, ending, backend):
    def loop(rank):
        posted = dist.irecv(torch.zeros(1), (rank + 1) % 3)
        begin = time.monotonic()
        while not posted.is_completed():
            dist.all_reduce(torch.ones(1))
            time.sleep(0.03)
            if time.monotonic() > begin + 2:
                (ranks.folder / f"ready{rank}").touch()

    def work(rank):
        listen(rank, "barrier", False, lambda: loop(rank))

    start(ranks, work, HOCKET_TORCH_BACKEND=backend)
    job.wait_until(lambda: len(list(ranks.folder.glob("ready*"))) == 3)
    for each in signal.SIGSTOP, ending, signal.SIGCONT:
        for process in ranks.processes:
            process.signal(each)
    ranks.wait()
    answer = ranks.ask("why")
    assert answer["cause"] in ("none", "died"), answer["summary"]


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("backend", ["native", "python"])
@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGKILL])
def test_a_wait_for_a_polled_receive_is_a_hang(ranks, ending, backend):
    def work(rank):
        posted = rank < 2 and dist.irecv(torch.zeros(1), rank + 1)
        for _ in range(20):
            assert not (posted and posted.is_completed())
            dist.all_reduce(torch.ones(1))
            time.sleep(0.03)
        posted.wait() if posted else stuck()

    start(ranks, work, HOCKET_TORCH_BACKEND=backend)
    await_late(ranks, [2])
    job.wait_until(lambda: ranks.ask("why")["ranks"][1]["waited_seconds"] > 3)
    for each in signal.SIGSTOP, ending, signal.SIGCONT:
        for process in ranks.processes:
            process.signal(each)
    ranks.wait()
    answer = ranks.ask("why")
    assert (answer["cause"], answer["culprits"]) == ("late", [2]), answer["summary"]


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("backend", ["native", "python"])
def test_a_posted_receive_does_not_replace_the_wait_that_failed(ranks, backend):
    def work(rank):
        group = dist.new_group(timeout=timedelta(seconds=2 if rank == 1 else 60))
        posted = rank == 0 and dist.irecv(torch.zeros(1), 2, group)
        train(rank, group=group)
        with pytest.raises(RuntimeError) if rank < 2 else contextlib.nullcontext():
            if rank == 0:
                dist.send(torch.zeros(50_000), 1, group, tag=1)
            if rank == 1:
                dist.recv(torch.zeros(50_000), 0, group, tag=2)
        time.sleep(0.3)
        (ranks.folder / f"done{rank}").touch()
        stuck()
        del posted

    start(ranks, work, HOCKET_TORCH_BACKEND=backend)
    job.wait_until(lambda: len(list(ranks.folder.glob("done*"))) == 3)
    answer = ranks.ask("why")
    assert answer["cause"] == "different_call", answer["summary"]


@pytest.mark.slow
def test_a_rank_that_dies_after_its_timeout_is_not_the_cause(ranks):
    """Rank 2 is stopped, so that it is asked before it notices the death."""

    def work(rank):
        first, second = dist.new_group([0, 1]), dist.new_group([0, 2])
        if rank == 0:
            job.wait_until((ranks.folder / "go").exists)
            first.set_timeout(timedelta(seconds=2))
            with contextlib.suppress(RuntimeError):
                dist.all_reduce(torch.ones(1), group=first)
            signal.raise_signal(signal.SIGKILL)
        stuck() if rank == 1 else dist.all_reduce(torch.ones(1), group=second)

    def waited(answer):
        return answer and len(answer["ranks"]) == 3 and answer["ranks"][2]["waited_seconds"] > 1

    start(ranks, work)
    job.wait_until(lambda: ranks.ask("why"), waited)
    ranks.processes[2].signal(signal.SIGSTOP)
    (ranks.folder / "go").touch()
    ranks.processes[0].wait()
    answer = ranks.ask("why")
    assert (answer["cause"], answer["culprits"]) == ("late", [1]), answer["summary"]
