# SPDX-License-Identifier: Apache-2.0
"""In Gloo's place, a group works as long as something refers to it, and no longer."""

import gc
import os
import signal
import subprocess
import sys

import pytest
from ranks import RUN_LIMIT_S, say, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import CPU, ON_GLOO, both_backends, require_native, run, start  # noqa: E402


def total(group):
    x = torch.ones(1)
    group.allreduce([x]).wait()
    return x.item()


def used_after_destroy(rank, ranks, place, backend):
    world = start(rank, ranks, place, "gloo", backend)
    subgroup = dist.new_group()
    dist.destroy_process_group(subgroup)
    assert total(subgroup) == ranks
    dist.destroy_process_group()
    assert total(world) == total(subgroup) == ranks
    start(rank, ranks, place + "2", "gloo", backend)
    assert total(world) == total(dist.group.WORLD) == ranks


@both_backends
def test_a_group_works_after_destroy(tmp_path, backend):
    run(2, tmp_path, used_after_destroy, backend)


def work_after_destroy(rank, ranks, place, backend):
    start(rank, ranks, place, "gloo", backend)
    x = torch.full((3,), float(rank))
    if rank:
        wait_until(place)
        dist.send(x, 0)
        return
    work = dist.irecv(x, 1)
    dist.destroy_process_group()
    gc.collect()
    say(place)
    work.wait()
    assert x.tolist() == [1, 1, 1]


@both_backends
def test_a_receive_outlasts_its_group(tmp_path, backend):
    run(2, tmp_path, work_after_destroy, backend)


def dropped_later(rank, ranks, place, holder):
    world = start(rank, ranks, place, "gloo")
    if rank:
        dist.barrier()
        with pytest.raises(RuntimeError):
            dist.recv(torch.zeros(1), 0)
        say(place)
        return
    held = world._get_backend(CPU) if holder == "backend" else world
    del world
    dist.destroy_process_group()
    held.barrier(dist.BarrierOptions()).wait()
    del held
    wait_until(place)


@pytest.mark.parametrize("holder", ["group", "backend"])
def test_the_last_reference_closes_the_group(tmp_path, holder):
    run(2, tmp_path, dropped_later, holder)


def retries(rank, ranks, place):
    held = start(rank, ranks, place, "gloo")
    try:
        if rank == 0:
            raise ValueError("a bad batch")
        dist.barrier()
    except (ValueError, RuntimeError):
        dist.destroy_process_group()
    assert total(start(rank, ranks, place + "2", "gloo")) == ranks
    assert held.size() == ranks


@pytest.mark.slow
@pytest.mark.skipif(ON_GLOO, reason="Gloo hangs")
def test_a_retry_releases_the_ranks_in_the_old_group(tmp_path):
    run(2, tmp_path, retries)


def run_program(program, tmp_path):
    require_native()
    replace = "" if ON_GLOO else "gloo"
    environment = {**os.environ, "HOCKET_REPLACE": replace, "GLOO_SOCKET_IFNAME": "lo"}
    ranks = [
        subprocess.Popen(
            [sys.executable, "-c", program, str(rank), tmp_path / "store"],
            env=environment,
            stdout=subprocess.PIPE,
            text=True,
        )
        for rank in range(2)
    ]
    try:
        outputs = [rank.communicate(timeout=RUN_LIMIT_S)[0] for rank in ranks]
    finally:
        for rank in ranks:
            rank.kill()
    assert [rank.returncode for rank in ranks] == [0, 0]
    return outputs


AT_EXIT = """
import atexit, logging, os, sys, weakref

def report(who):
    total = torch.ones(1)
    group.allreduce([total]).wait()
    os.write(1, f"{who} {int(total)}\\n".encode())

atexit.register(report, "atexit")
import torch, torch.distributed as dist
import hocket.torch

dist.init_process_group("gloo", f"file://{sys.argv[2]}", rank=int(sys.argv[1]), world_size=2)
group = dist.group.WORLD

class Engine:
    def __del__(self):
        report("destructor")

class Handler(logging.Handler):
    def close(self):
        report("logging")

engine, handler = Engine(), Handler()
weakref.finalize(handler, report, "finalizer")
"""

LAST_BROADCAST = """
import sys, time
import torch, torch.distributed as dist
import hocket.torch

rank = int(sys.argv[1])
dist.init_process_group("gloo", f"file://{sys.argv[2]}", rank=rank, world_size=2)
weights = torch.full((3_000_000,), 2.0 - rank)
time.sleep(3 * rank)  # longer than the exit waits under the name "hocket"
dist.broadcast(weights, 0, async_op=rank == 0)
print(int(weights[-1]))
"""


@pytest.mark.slow
def test_a_group_works_while_the_interpreter_ends(tmp_path):
    for output in run_program(AT_EXIT, tmp_path):
        assert sorted(output.splitlines()) == [
            "atexit 2",
            "destructor 2",
            "finalizer 2",
            "logging 2",
        ]


@pytest.mark.slow
def test_exit_delivers_the_last_collective(tmp_path):
    assert run_program(LAST_BROADCAST, tmp_path) == ["2\n", "2\n"]


UNMATCHED_SPARSE = """
import sys, time
import torch, torch.distributed as dist
import hocket.torch

rank = int(sys.argv[1])
dist.init_process_group("gloo", f"file://{sys.argv[2]}", rank=rank, world_size=2)
if rank == 0:
    dist.all_reduce(torch.eye(2).to_sparse(), async_op=True)
time.sleep(rank)
"""


@pytest.mark.slow
def test_exit_ends_a_sparse_all_reduce_whose_peer_has_left(tmp_path):
    assert run_program(UNMATCHED_SPARSE, tmp_path) == ["", ""]


def interrupted_close(rank, ranks, place, backend, interruption):
    gc.disable()
    cycle = [start(rank, ranks, place, "gloo", backend)]
    cycle.append(cycle)
    dist.barrier()
    dist.destroy_process_group()
    signal.signal(signal.SIGUSR1, lambda *_: os._exit(0))

    def interrupt(frame, event, _):
        if event == "call" and frame.f_code.co_name == "_finish_or_abort":  # has the handle's lock
            say(f"{place}{rank}")
            gc.collect() if interruption == "collection" else signal.raise_signal(signal.SIGUSR1)

    sys.setprofile(interrupt)  # the forked rank now ends with os._exit(0)


@pytest.mark.skipif(ON_GLOO, reason="interrupts hocket's own code")
@both_backends
@pytest.mark.parametrize("interruption", ["collection", "signal"])
def test_a_finalizer_or_a_handler_may_interrupt_the_close(tmp_path, backend, interruption):
    run(2, tmp_path, interrupted_close, backend, interruption)
    assert len(list(tmp_path.glob("*.said"))) == 2
