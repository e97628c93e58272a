# SPDX-License-Identifier: Apache-2.0
"""FaultTolerant: ranks leave on SIGTERM, and a death at the end leaves one rank 0."""

import contextlib
import multiprocessing
import os
import re
import signal
import subprocess
import sys
import time

import pytest
from ranks import die, reserved_port, run, say, start, wait_for, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from disturbances import await_set_up, init  # noqa: E402
from test_torch_recovery_state import batch, linear, update, weights, with_sgd  # noqa: E402
from torch.nn.parallel import DistributedDataParallel  # noqa: E402
from torch.utils.data import DataLoader  # noqa: E402

import hocket  # noqa: E402
from hocket.torch import ElasticBatchSampler, FaultTolerant, LocalSGD  # noqa: E402

STEPS = 8
TERMINATED = 128 + signal.SIGTERM


def notice():
    signal.raise_signal(signal.SIGTERM)


def leaving(rank, ranks, place, notices, kind):
    """``notices`` has a step for some ranks. Returns the steps that ran, and how the loop ended."""
    if kind == "hosts":
        os.environ["HOCKET_HOST_KEY"] = f"host{rank}"
    start(rank, ranks, place)
    calls, steps = [], []

    def noting(*_):
        calls.append(1)

    def exiting(*_):
        noting()
        sys.exit(TERMINATED)

    signal.signal(signal.SIGTERM, handler := (exiting if kind == "exit" else noting))
    model, optimizer = with_sgd(linear() if kind == "local" else DistributedDataParallel(linear()))
    outer = [LocalSGD(model.parameters(), 3)] if kind == "local" else []
    training = FaultTolerant(
        model,
        optimizer,
        *outer,
        snapshot_every=5,
        on_recovery=notice if notices.get(rank) == "recovery" else None,
    )
    await_set_up(rank, place)
    try:
        for step in training.steps(STEPS):
            with training:
                steps.append(step)
                if notices.get(rank) == step:
                    notice()
                is_update = kind != "accumulation" or step % 2
                with contextlib.nullcontext() if is_update else model.no_sync():
                    loss = model(training.shard(batch(step))).square().mean()
                    (loss * training.weight).backward()
                if is_update:
                    optimizer.step()
                    optimizer.zero_grad()
                for local_sgd in outer:
                    local_sgd.step()
        outcome = weights(model)
        say(place + ".finished")
    except SystemExit as error:
        outcome = error.code
        if len(notices) < ranks:  # the others do not wait for this process to end
            wait_until(place + ".finished")
    finally:
        dist.destroy_process_group()
    assert len(calls) == (rank in notices) and signal.getsignal(signal.SIGTERM) is handler
    return steps, outcome


@pytest.mark.slow(after=2)
@pytest.mark.parametrize(
    "notices, kind, counts",
    [
        ({0: 1}, "plain", [2, 8, 8]),
        ({0: 2, 2: 2}, "hosts", [3, 8, 3]),
        ({0: 2, 1: 2, 2: 3}, "exit", [3, 3, 4]),
        ({0: 2, 1: 3, 2: 3}, "plain", [3, 8, 8]),
        ({0: 7}, "plain", [8, 8, 8]),
        ({1: 0, 0: "recovery"}, "plain", [2, 1, 8]),
        ({1: 2}, "accumulation", [8, 4, 8]),
        ({0: 3}, "local", [6, 8, 8]),
    ],
    ids=[
        "one",
        "two hosts",
        "all",
        "the last have a handler",
        "last step",
        "in a recovery",
        "accumulation",
        "local SGD",
    ],
)
def test_a_rank_leaves_after_its_step(tmp_path, notices, kind, counts, build, monkeypatch):
    (tmp_path / "alone").mkdir()
    ((_, expected),) = run(1, tmp_path / "alone", leaving, {}, kind)
    monkeypatch.setenv("HOCKET_FLIGHT_RECORDER", str(tmp_path))
    for count, (steps, outcome) in zip(counts, run(3, tmp_path, leaving, notices, kind)):
        assert steps == list(range(count))
        assert (outcome == TERMINATED) == (count < STEPS)
        if count == STEPS and kind != "local":
            assert outcome == pytest.approx(expected, abs=1e-9)
    history, metrics = (
        subprocess.check_output([build / "bin/hocket", *arguments], text=True)
        for arguments in (["why", "--json"], ["top", "--prometheus"])
    )
    assert '"event": "failure"' not in history
    assert ('"event": "leave"' in history) == (min(counts) < STEPS)
    assert re.findall(r"hocket_job_step\{.*\} (.*)", metrics) == [str(max(counts))]


def saving(rank, ranks, place):
    start(rank, ranks, place)
    for has_handler in (False, True):
        notices = []
        if has_handler:
            signal.signal(signal.SIGTERM, lambda *_, notices=notices: notices.append(1))
        model, optimizer = with_sgd(DistributedDataParallel(linear()))
        training = FaultTolerant(model, optimizer)
        with contextlib.nullcontext() if has_handler else pytest.raises(SystemExit):
            for step in training.steps(STEPS):
                with training:
                    if notices and step % 3 == 0:
                        break
                    if step == 1:
                        notice()
                    update(model, optimizer, training, step)
        assert step == (3 if has_handler else 1)
        dist.barrier()  # as around a checkpoint


def test_the_script_can_save_after_a_notice_to_all_ranks(tmp_path):
    run(2, tmp_path, saving)


def waiting_to_join(rank, ranks, place):
    os.environ.update(HOCKET_JOIN="1", HOCKET_JOIN_DIR=os.path.dirname(place))
    start(1, 2, place)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
    signal.signal(signal.SIGALRM, lambda *_: notice())
    steps = FaultTolerant(*with_sgd(DistributedDataParallel(linear()))).steps(1)
    signal.setitimer(signal.ITIMER_REAL, 0.3)
    with pytest.raises(SystemExit, match="7"):
        next(steps)


def test_a_notice_ends_the_wait_for_admission(tmp_path):
    tmp_path.chmod(0o700)
    run(1, tmp_path, waiting_to_join)


def forking(rank, ranks, place):
    start(rank, ranks, place)
    training = FaultTolerant(*with_sgd(DistributedDataParallel(linear())))
    for _ in training.steps(2):
        if not (child := os.fork()):
            notice()
            os._exit(0)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGTERM
        break
    assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL


def test_the_handler_stays_out_of_children_and_ends_with_break(tmp_path):
    run(1, tmp_path, forking)


def losing_workers(rank, ranks, place, in_batches):
    os.setpgid(0, 0)
    multiprocessing.current_process().daemon = False  # such a process may have no workers
    start(rank, ranks, place)
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    data = torch.arange(4 * STEPS)
    sampler = ElasticBatchSampler(data, 4)
    loader = DataLoader(data, batch_sampler=sampler, num_workers=1, persistent_workers=True)
    training, steps = FaultTolerant(model, optimizer), []
    await_set_up(rank, place)
    own = None if in_batches else iter(loader)
    loop = training.batches(loader, 1) if in_batches else zip(training.steps(STEPS), data)
    try:
        for step, _ in loop:
            with training:
                steps.append(step)
                if (rank, step) == (0, 2):
                    os.killpg(0, signal.SIGTERM)
                    wait_for(lambda: not multiprocessing.active_children())
                    list(own or ())
                is_update = step % 2
                with contextlib.nullcontext() if is_update else model.no_sync():
                    model(batch(step)).sum().backward()
                if is_update:
                    optimizer.step()
    except SystemExit:
        return steps, "left"
    return steps, dist.get_world_size()


@pytest.mark.parametrize("in_batches", [True, pytest.param(False, marks=pytest.mark.full)])
def test_a_notice_may_kill_the_workers_of_a_loader(tmp_path, in_batches):
    leaver, (steps, ranks) = run(2, tmp_path, losing_workers, in_batches)
    assert leaver == (list(range(4 if in_batches else 3)), "left") and ranks == 1
    assert steps == list(range(STEPS)) if in_batches else steps[-1] == STEPS - 1


def finishing(rank, ranks, place, port, victim, moment):
    """The victim dies before its n-th barrier or message. The last rank is late for each."""
    if moment < 4:  # between two messages, the last rank has a quorum only on one host
        os.environ["HOCKET_HOST_KEY"] = f"host{rank}"
    init(rank, ranks, place, port)
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    training, calls = FaultTolerant(model, optimizer), []

    def disturbed(original):
        def call(comm, *arguments, **keywords):
            calls.append(original)
            if (rank, len(calls)) == (victim, moment):
                die()
            result = original(comm, *arguments, **keywords)
            if rank == ranks - 1 and len(calls) == 2:  # as if the death had overtaken the result
                time.sleep(0.1)
                comm.abort()
                original(comm)
            return result

        return call

    for name in ("barrier", "send", "recv"):
        setattr(hocket.Comm, name, disturbed(getattr(hocket.Comm, name)))
    await_set_up(rank, place)
    for step in training.steps(1):
        with training:
            update(model, optimizer, training, step)
            end = time.monotonic() + 20
    assert time.monotonic() < end, "a rank has waited for the timeout"
    result = dist.get_rank(), weights(model)
    dist.destroy_process_group()
    return result


@pytest.mark.sampled(3)
@pytest.mark.parametrize("victim, moment", [(0, 1), (0, 2), (0, 3), (0, 4), (1, 1), (1, 2), (1, 3)])
def test_one_rank_0_is_left_after_a_death_at_the_end(tmp_path, victim, moment):
    results = run(3, tmp_path, finishing, reserved_port(), victim, moment, lost=(victim,))
    ranks, ends = zip(*filter(None, results))
    assert len(ranks) == 2 and ranks.count(0) == 1 and ends[0] == ends[1]
