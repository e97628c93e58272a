# SPDX-License-Identifier: Apache-2.0
"""Programs whose threads listen for commands, watch other threads, or create groups."""

import contextlib
import ctypes
import gc
import os
import signal
import sys
import threading
import time
import weakref
from pathlib import Path

import pytest
from ranks import LIMIT_S, job, say, testbed, wait_for, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import isolation  # noqa: E402
from contract import (  # noqa: E402
    LONG,
    ON_GLOO,
    both_backends,
    both_names,
    require_native,
    run,
    select,
    start,
    summed,
)

only_hocket = pytest.mark.skipif(ON_GLOO, reason="Gloo has no such guarantee")


def poll(group):
    work = dist.broadcast(torch.zeros(1), 0, group, async_op=True)
    while not work.is_completed():
        time.sleep(0.01)


LISTENERS = {
    "broadcast": lambda group: dist.broadcast(torch.zeros(1), 0, group),
    "recv": lambda group: dist.recv(torch.zeros(1), 0, group),
    "send": lambda group: dist.send(torch.zeros(1 << 22), 0, group),
    "method": lambda group: group.allreduce([torch.zeros(1)]).wait(),
    "future": lambda group: dist.barrier(group, async_op=True).get_future().wait(),
    "poll": poll,
}


def sleeps(thread):
    """Returns how often the thread has slept."""
    status = Path(f"/proc/self/task/{thread.native_id}/status").read_text()
    return int(status.split("\nvoluntary_ctxt_switches:")[1].split()[0])


def wait_for_call(thread, group):
    """Returns once the thread has a pending call."""
    if ON_GLOO:
        return wait_for(lambda: time.sleep(0.5) or thread.is_alive())
    handle = group._get_backend(torch.device("cpu"))._handle
    wait_for(lambda: any(c.waiter or c.is_collective for c in handle.pending_calls()))


def listen(kind, group):
    def call():
        try:
            LISTENERS[kind](group)
        finally:
            os.write(1, f"{kind} has ended\n".encode())

    thread = threading.Thread(target=call, daemon=True)
    thread.start()
    wait_for_call(thread, group)
    return thread


def exit_interpreter(code):
    """Does what Python does at the end of a script. A forked rank must not unwind its stack."""
    for finalizer in list(weakref.finalize._registry):
        if finalizer.atexit:  # such as the parent's temporary folders
            finalizer.detach()
    ctypes.pythonapi.Py_Exit(code)


def run_job(ranks, body, tmp_path, *arguments, **variables):
    """Returns the exit code and the output of each rank."""
    require_native()

    def main(rank):
        sys.stderr, threading.excepthook = sys.__stderr__, threading.__excepthook__
        body(rank, ranks, str(tmp_path / "store"), *arguments)

    with job.Job({"HOCKET_LIBRARY": os.environ.get("HOCKET_LIBRARY", ""), **variables}) as started:
        for rank in range(ranks):
            started.fork(lambda rank=rank: main(rank))
        codes = started.wait(LIMIT_S)
        return codes, [process.output for process in started.processes]


def exits(rank, ranks, place, name, backend, raises):
    start(rank, ranks, place, name, backend)
    groups = [dist.new_group(timeout=LONG) for _ in LISTENERS]
    if rank == 0:
        with pytest.raises(RuntimeError, match="ValueError: bad batch" if raises else "rank 1"):
            summed(1)
        return wait_for(lambda: not Path("/proc", Path(place + ".pid").read_text(), "exe").exists())
    Path(place + ".pid").write_text(str(os.getpid()))
    for kind, group in zip(LISTENERS, groups):
        listen(kind, group)
    if raises:
        try:  # as a runner such as `coverage run` does
            exec(compile("raise ValueError('bad batch')", "job", "exec"), {"__name__": "__main__"})
        except ValueError:
            sys.excepthook(*sys.exc_info())
    exit_interpreter(3)


@pytest.mark.skipif(ON_GLOO, reason="Gloo may abort when a thread wakes during the exit")
@both_names
@both_backends
@pytest.mark.parametrize("raises", [False, True])
def test_a_process_exits_while_threads_listen(tmp_path, name, backend, raises):
    codes, outputs = run_job(2, exits, tmp_path, name, backend, raises)
    assert codes == [0, 3], outputs
    assert "has ended" not in outputs[1]


def exits_while_collecting(rank, ranks, place, backend):
    """Freeing a threading.local takes the interpreter's lock of threads, as ending one does."""
    start(rank, ranks, place, "gloo", backend)
    group = dist.new_group(timeout=LONG)
    if rank == 0:
        with pytest.raises(RuntimeError, match="rank 1"):
            summed(1)
        return
    listen("broadcast", group)
    gc.callbacks.append(lambda *_: threading.local())
    gc.set_threshold(1, 1 << 30)
    exit_interpreter(3)


@only_hocket
@both_backends
def test_a_garbage_collection_does_not_hang_the_exit(tmp_path, backend):
    codes, outputs = run_job(2, exits_while_collecting, tmp_path, backend)
    assert codes == [0, 3], outputs


def destroys(rank, ranks, place, name, backend):
    start(rank, ranks, place, name, backend)
    groups = [dist.new_group(timeout=LONG) for _ in LISTENERS]
    if rank:
        threading.excepthook = lambda _: None  # under the name "hocket" their calls are aborted
        threads = [listen(kind, group) for kind, group in zip(LISTENERS, groups)]
        dist.destroy_process_group()
        assert name == "hocket" or all(thread.is_alive() for thread in threads)
        say(place)
    wait_until(place)


@pytest.mark.parametrize("name", ["gloo", pytest.param("hocket", marks=[pytest.mark.slow])])
@both_backends
def test_destroy_returns_while_threads_listen(tmp_path, name, backend):
    run(2, tmp_path, destroys, name, backend)


def watched(rank, ranks, place, name, backend):
    group = start(rank, ranks, place, name, backend)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 2))
    pids = [None] * ranks
    dist.all_gather_object(pids, os.getpid())
    if rank:
        say(place)
        return time.sleep(LIMIT_S)
    wait_until(place)
    os.kill(pids[1], signal.SIGSTOP)

    def watchdog():
        wait_for_call(threading.main_thread(), group)
        time.sleep(1)  # until the rank counts as stopped
        dist.destroy_process_group()
        ctypes.CDLL(None).write(1, b"destroyed\n", 10)
        os.kill(pids[1], signal.SIGKILL)

    (thread := threading.Thread(target=watchdog)).start()
    with pytest.raises(RuntimeError):
        model(torch.ones(2)).sum().backward()
    thread.join()


@pytest.mark.slow(after=1)
@both_names
@both_backends
def test_a_watchdog_destroys_a_group_with_a_stopped_rank(tmp_path, name, backend):
    codes, outputs = run_job(2, watched, tmp_path, name, backend)
    assert codes == [0, -signal.SIGKILL] and "destroyed" in outputs[0], outputs


def delivers(rank, ranks, place, name, kind, on_hosts):
    if on_hosts:
        testbed.enter(rank)
        os.environ["GLOO_SOCKET_IFNAME"] = "eth0"
    world = start(rank, ranks, place, name)
    commands = dist.new_group(timeout=LONG)
    data = torch.arange(100_000.0)
    if rank == 0:
        received = torch.zeros_like(data)
        dist.recv(received, 1, commands)
        assert received.equal(data)
        wait_until(place)
        dist.broadcast(received.zero_(), 1, world)
        assert received.equal(data)
        return
    listen(kind, commands)
    dist.send(data, 0, commands)
    dist.broadcast(data, 1, world, async_op=True)
    say(place)
    exit_interpreter(0)


@only_hocket
@both_names
@pytest.mark.parametrize("kind", ["broadcast", "recv"])
def test_an_exit_beside_a_listener_delivers_its_data(tmp_path, name, kind):
    codes, outputs = run_job(2, delivers, tmp_path, name, kind, False)
    assert codes == [0, 0], outputs


@only_hocket
@pytest.mark.slow
@isolation.isolated
def test_it_also_does_on_a_slow_link(tmp_path):
    testbed.create(2, "8mbit")
    codes, outputs = run_job(
        2, delivers, tmp_path, "gloo", "broadcast", True, HOCKET_LOSSLESS="off"
    )
    assert codes == [0, 0], outputs


def sends_and_destroys(rank, ranks, place):
    world = start(rank, ranks, place, "hocket")
    data = torch.tensor([float(rank)])
    if rank:
        threading.excepthook = lambda _: None
        listen("recv", world)
        dist.broadcast(data, 1)
        say(place)
        dist.destroy_process_group()
        return
    wait_until(place)
    time.sleep(1)  # longer than the group waits for the receive
    dist.broadcast(data, 1)
    assert data.item() == 1


@only_hocket
def test_so_does_the_end_of_a_group(tmp_path):
    run(2, tmp_path, sends_and_destroys)


def idles(rank, ranks, place, backend):
    start(rank, ranks, place, "gloo", backend)
    groups = [dist.new_group(timeout=LONG) for _ in range(3)]
    threads = [listen("broadcast", group) for group in groups if rank]

    def are_asleep():
        before = list(map(sleeps, threads))
        for _ in range(30):
            summed(1)
            time.sleep(0.01)
        return summed(int(before == list(map(sleeps, threads)))) == ranks

    assert any(are_asleep() for _ in range(20))
    for group in groups if rank == 0 else []:
        dist.broadcast(torch.ones(1), 0, group)
    for thread in threads:
        thread.join()


@only_hocket
@both_backends
def test_listeners_wake_neither_by_themselves_nor_for_other_calls(tmp_path, backend):
    run(2, tmp_path, idles, backend)


def creates(rank, ranks, place):
    select("gloo")
    if not ON_GLOO:  # which may have been built without it
        os.environ["GLOO_DEVICE_TRANSPORT"] = "TCP_TLS"
    environment, totals = dict(os.environ), []

    def create(number):
        say(f"{place}.{rank}.{number}")
        group = dist.ProcessGroupGloo(dist.FileStore(f"{place}{number}", ranks), rank, ranks, LONG)
        group.allreduce([x := torch.ones(1)]).wait()
        totals.append(x.item())

    threads = [threading.Thread(target=create, args=(number,)) for number in range(4)]
    for number, thread in enumerate(threads):
        if rank == 0:  # one by one, while all threads of rank 1 wait
            wait_until(f"{place}.1.3")
        thread.start()
        if rank == 0:
            thread.join()
        wait_until(f"{place}.{rank}.{number}")
        assert dict(os.environ) == environment
    for thread in threads:
        thread.join()
    assert totals == [ranks] * 4


def test_threads_create_groups_at_the_same_time(tmp_path):
    run(2, tmp_path, creates)


def bare(store, rank, ranks):
    return dist.ProcessGroupGloo(store, rank, ranks)


def registered(store, rank, ranks):
    group, backend = dist.ProcessGroup(store, rank, ranks), bare(store, rank, ranks)
    kind = dist.ProcessGroup.BackendType.GLOO
    group._set_default_backend(kind)
    group._register_backend(torch.device("cpu"), kind, backend)
    return group


def drops(rank, ranks, place, create):
    select("gloo")
    store = dist.FileStore(place, ranks)
    if rank == 0:
        store.set("port", str((server := dist.TCPStore("127.0.0.1", 0, None, True)).port))
    port = int(store.get("port"))
    group = create(server if rank == 0 else dist.TCPStore("127.0.0.1", port), rank, ranks)
    server = None
    if rank:
        wait_until(place)
        assert dist.TCPStore("127.0.0.1", port).add("the group keeps it", 1) == 1
    else:
        say(place)
    group.barrier().wait()
    work = group.allreduce([x := torch.ones(1)])
    del group
    work.wait()
    del work
    if rank == 0:  # a connection would be refused, but another program may have taken the port
        sockets = set()
        for descriptor in Path("/proc/self/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                sockets.add(os.readlink(descriptor))
        rows = [
            r.split() for p in Path("/proc/net").glob("tcp*") for r in p.read_text().split("\n")
        ]
        listening = [r for r in rows if r and r[3] == "0A" and r[1].endswith(f":{port:04X}")]
        assert not [row for row in listening if f"socket:[{row[9]}]" in sockets]
    assert x.item() == ranks


@pytest.mark.parametrize("create", [bare, registered])
def test_a_dropped_group_releases_its_store_at_once(tmp_path, create):
    run(2, tmp_path, drops, create)
