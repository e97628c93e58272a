# SPDX-License-Identifier: Apache-2.0
"""Ranks for tests: forked children of the test process, which itself never communicates, so that
what it has imported is there already.
"""

from __future__ import annotations

import functools
import gc
import multiprocessing
import os
import signal
import socket
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable
from datetime import timedelta
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).parents[2] / "tests" / "support"))  # for use without pytest

import job  # noqa: E402
import testbed  # noqa: E402

LIMIT_S = 40.0  # of one wait
RUN_LIMIT_S = 3 * LIMIT_S
wait_for = functools.partial(job.wait_until, timeout_s=LIMIT_S, interval_s=0.005)


class Ranks:
    """Runs ``main(pipe, rank)`` in n forked processes. Leaving a with statement kills them."""

    def __init__(self, n: int, main: Callable[[Connection, int], None]) -> None:
        context = multiprocessing.get_context("fork")
        self.pipes: list[Connection] = []
        self.processes: list[Any] = []
        sys.stdout.flush()
        for rank in range(n):
            here, there = context.Pipe()
            process = context.Process(target=self._child, args=(main, there, rank), daemon=True)
            process.start()
            there.close()
            self.pipes.append(here)
            self.processes.append(process)
        # A running rank keeps threads of this process busy, whose locks a later fork would copy.
        for pipe in self.pipes:
            pipe.send(None)

    @staticmethod
    def _child(main: Callable[[Connection, int], None], pipe: Connection, rank: int) -> None:
        gc.freeze()  # a collection would copy each page that holds an inherited object
        pipe.recv()  # until all ranks are forked
        main(pipe, rank)

    def __enter__(self) -> Ranks:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.processes:
            process.kill()
        for process, pipe in zip(self.processes, self.pipes):
            process.join()
            pipe.close()


def _child(
    pipe: Connection,
    rank: int,
    ranks: int,
    place: str,
    body: Callable[..., Any],
    arguments: tuple[Any, ...],
) -> None:
    os.environ.update(
        RANK=str(rank),
        WORLD_SIZE=str(ranks),
        LOCAL_RANK=str(rank),
        LOCAL_WORLD_SIZE=str(ranks),
        HOCKET_JOB=place,
        HOCKET_RANK=str(rank),
        HOCKET_RANKS=str(ranks),
        OMP_NUM_THREADS="1",
    )
    if hosts := os.environ.get("TESTBED_HOSTS"):  # see tests/latency/run
        testbed.enter(rank % int(hosts))
        os.environ.update(GLOO_SOCKET_IFNAME="eth0", HOCKET_ADDR=testbed.address(0))
        del os.environ["LOCAL_RANK"], os.environ["LOCAL_WORLD_SIZE"]
    try:
        pipe.send((True, body(rank, ranks, place, *arguments)))
    except BaseException:  # told to the test
        pipe.send((False, traceback.format_exc()))
    finally:
        pipe.close()


def run(
    n: int, place: Path, body: Callable[..., Any], *arguments: Any, lost: tuple[int, ...] = ()
) -> list[Any]:
    """body(rank, ranks, path of a new file, *arguments) in n processes; what each returned.

    Ranks in ``lost`` may die without a word.

    Fails with the first rank's traceback, or after RUN_LIMIT_S with who is late.
    """
    path = str(place / "meet")
    with Ranks(n, lambda pipe, rank: _child(pipe, rank, n, path, body, arguments)) as forked:
        return _results(forked, lost)


def _results(forked: Ranks, lost: tuple[int, ...]) -> list[Any]:
    end = time.monotonic() + RUN_LIMIT_S
    results: list[Any] = [None] * len(forked.pipes)
    problems = []
    for rank, pipe in enumerate(forked.pipes):
        try:
            if not pipe.poll(max(0.0, end - time.monotonic())):
                problems.append(f"rank {rank}: nothing after {RUN_LIMIT_S:g} s")
                continue
            good, results[rank] = pipe.recv()
            if not good:
                problems.append(f"rank {rank}:\n{results[rank]}")
        except EOFError:
            if rank not in lost:
                problems.append(f"rank {rank}: died without a word")
    for rank, child in enumerate(forked.processes):
        child.join(0.1 if problems else max(0.1, end - time.monotonic()))
        if child.is_alive():
            if not problems:
                problems.append(f"rank {rank}: does not end")
        elif child.exitcode and rank not in lost and not problems:
            problems.append(f"rank {rank}: exit code {child.exitcode}")
    assert not problems, "\n".join(problems)
    return results


def start(rank, ranks, place, seconds=30.0, name="hocket", transport=None):
    """Initializes the default process group with the backend `name`."""
    import torch

    import hocket.torch

    torch.set_num_threads(1)
    torch.distributed.init_process_group(
        name,
        init_method=f"file://{place}",
        rank=rank,
        world_size=ranks,
        timeout=timedelta(seconds=seconds),
        pg_options=hocket.torch.Options(transport=transport) if transport else None,
    )


def stop():
    """Destroys the default process group when all ranks are done with it."""
    import torch

    torch.distributed.barrier()
    torch.distributed.destroy_process_group()


def die(*_: object) -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def say(place: str) -> None:
    """Lets others go on that wait_until(place)."""
    Path(place + ".said").touch()


def wait_until(place: str) -> None:
    """Returns when some rank has said so.

    The way between ranks that does not go through what is tested.
    """
    wait_for(Path(place + ".said").exists, what=f"a rank to say {place}")


def file_barrier(rank: int, members: Iterable[int], place: str) -> None:
    """A barrier that does not use hocket. Each needs a ``place`` of its own."""
    say(f"{place}.barrier{rank}")
    for member in members:
        wait_until(f"{place}.barrier{member}")


def when_blocked(issued: Callable[[], Any], action: Callable[[], Any]) -> None:
    """Runs ``action`` in a thread, once ``issued()`` holds and the call has had time to block."""

    def wait_and_act() -> None:
        wait_for(issued)
        time.sleep(0.1)
        action()

    threading.Thread(target=wait_and_act).start()


def ctrl_c() -> None:
    os.kill(os.getpid(), signal.SIGINT)


def on_monitored_arrival(action: Callable[[], Any]) -> None:
    """Runs ``action`` once, when this rank has checked in at its next monitored barrier."""
    from hocket.torch.backend import _monitored

    comes = _monitored._comes

    def act_first(*arguments: Any) -> bool:
        _monitored._comes = comes
        action()
        return comes(*arguments)

    _monitored._comes = act_first


def reserved_port() -> int:
    """Returns a TCP port that the kernel assigns to nobody else until this process ends.

    It stays bound but does not listen, so a server with SO_REUSEADDR can take it.
    """
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("", 0))
    port = int(reservation.getsockname()[1])
    reservation.detach()
    return port


def hocket_command() -> Path:
    """The command that was built with the library."""
    from hocket._library import find

    return find().parent / "bin" / "hocket"
