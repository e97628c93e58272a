# SPDX-License-Identifier: Apache-2.0
"""Futures and waits of the native backend, with callbacks and several threads."""

import os
import subprocess
import sys
import threading
import time
import warnings
import weakref
from datetime import timedelta

import pytest

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import CPU, both_backends, require_native, run, start  # noqa: E402
from ranks import hocket_command, say, stop, wait_until  # noqa: E402

import hocket  # noqa: E402


def after_rank_0_has_posted(rank, place, post):
    """Returns what post() returns. On rank 0 the operations are still pending when it ends."""
    if rank:
        wait_until(place)
    result = post()
    say(place)
    return result


def callbacks_wait_for_a_later_future(rank, ranks, place):
    start(rank, ranks, place)

    def post():
        works = [dist.all_reduce(torch.ones(1), async_op=True) for _ in range(100)]
        futures = [work.get_future() for work in works]
        return [future.then(lambda _: futures[-1].wait()[0].item()) for future in futures]

    assert [f.wait() for f in after_rank_0_has_posted(rank, place, post)] == [2] * 100
    stop()


def test_more_blocked_callbacks_than_threads(tmp_path):
    run(2, tmp_path, callbacks_wait_for_a_later_future)


def slow_callback(rank, ranks, place, backend):
    start(rank, ranks, place, "gloo", backend)
    x, threads = torch.ones(1), []

    def halve(_):
        threads.append(threading.current_thread())
        time.sleep(0.2)
        x.div_(2)

    def post():
        work = dist.all_reduce(x, async_op=True)
        work.get_future().then(halve)
        return work

    after_rank_0_has_posted(rank, place, post).wait()
    assert x.item() == 1
    assert rank or threads != [threading.current_thread()]
    stop()


@both_backends
def test_wait_covers_callbacks_that_run_in_another_thread(tmp_path, backend):
    run(2, tmp_path, slow_callback, backend)


def future_results(rank, ranks, place, backend):
    start(rank, ranks, place, "gloo", backend)

    def post():
        work = dist.all_reduce(torch.ones(1), async_op=True)
        return work, work.get_future_result()

    work, pending = after_rank_0_has_posted(rank, place, post)
    assert pending.wait() == work.get_future_result().wait() == 0
    if rank:
        wait_until(place + "posted")
        os._exit(0)
    work, pending = post()
    assert not pending.done()
    say(place + "posted")
    assert pending.wait() == work.get_future_result().wait() == 2  # COMM_ERROR


@both_backends
def test_the_result_future_says_whether_an_operation_succeeded(tmp_path, backend):
    run(2, tmp_path, future_results, backend, lost=(1,))


def unmatched_receive(rank, ranks, place, how):
    group = start(rank, ranks, place)
    if rank:
        return wait_until(place)
    group.set_timeout(timedelta(seconds=0.3))
    if how == "coalesced":
        with dist._coalescing_manager(device=CPU, async_ops=True) as work:
            dist.irecv(torch.zeros(1), 1)
    else:
        work = dist.irecv(torch.zeros(1), 1)

        def wait_long():
            with pytest.raises(hocket.Timeout):
                work.wait(timedelta(seconds=600))

        threading.Thread(target=wait_long).start()
        time.sleep(0.05)
    with pytest.raises(hocket.Timeout):
        work.wait()
    say(place)


@pytest.mark.parametrize("how", ["coalesced", "beside another waiter"])
def test_a_receive_times_out(tmp_path, how):
    run(2, tmp_path, unmatched_receive, how)


def barrier_after_pending(rank, ranks, place):
    start(rank, ranks, place)
    memory = memoryview(bytearray(4))
    alive = weakref.ref(memory)
    tensors = [torch.frombuffer(memory, dtype=torch.float32)]
    del memory

    def post():
        dist.all_reduce(tensors.pop(), async_op=True)
        return dist.barrier(async_op=True)

    barrier = after_rank_0_has_posted(rank, place, post)
    barrier.wait()
    assert alive() is None
    stop()


def test_a_finished_barrier_keeps_no_earlier_work(tmp_path):
    run(2, tmp_path, barrier_after_pending)


def sparse_while_coalescing(rank, ranks, place):
    group = start(rank, ranks, place)
    backend = group._get_backend(torch.device("cpu"))
    x = torch.eye(3).to_sparse()

    time.sleep(0.1 * rank)
    backend.start_coalescing()
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        group.allreduce([x])
    backend.end_coalescing().wait()
    assert torch.equal(x.to_dense(), 2 * torch.eye(3))
    stop()


def test_sparse_all_reduce_while_coalescing(tmp_path):
    run(2, tmp_path, sparse_while_coalescing)


AT_EXIT = """
import atexit, os, threading
import torch, torch.distributed as dist

def reduce_at_exit():
    x = torch.ones(1)
    dist.all_reduce(x)
    os.write(1, f"sum {x.item()};".encode())

def retry():
    while True:
        try:
            dist.recv(torch.ones(1), 1 - dist.get_rank())
        except RuntimeError:
            pass

atexit.register(reduce_at_exit)
dist.init_process_group("hocket")
threading.Thread(target=retry, daemon=True).start()
"""


@pytest.mark.full
def test_exit_handlers_and_daemon_threads():
    require_native()
    command = [hocket_command(), "run", "-n", "2", "--", sys.executable, "-c", AT_EXIT]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0 and done.stdout.count("sum 2.0") == 2, done.stdout + done.stderr
