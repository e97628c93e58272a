# SPDX-License-Identifier: Apache-2.0
"""Runs the steps of one PyTorch job on Gloo and on hocket, for `run --gloo`.

All hosts share this machine's CPUs, so with many hosts, CPU time says more than wall time.
"""

from __future__ import annotations

import argparse
import functools
import gc
import json
import multiprocessing
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from datetime import timedelta
from multiprocessing.synchronize import Barrier, Event
from pathlib import Path
from statistics import mean
from typing import NamedTuple

import job
import testbed
import torch
import torch.distributed as dist
from common import interleave, number, table
from delay_switch import Link

import hocket.torch

BACKENDS = "Gloo", "hocket"
IDLE_S = 2
TIMEOUT_S = 300


class Cost(NamedTuple):
    """Of a step. Descriptors are those opened since the job's start."""

    wall_ms: float
    busiest_cpu_ms: float
    mean_cpu_ms: float
    sent_mb: float
    descriptors: float


def start(backend: str) -> None:
    dist.init_process_group(backend, timeout=timedelta(seconds=TIMEOUT_S))
    dist.all_reduce(torch.ones(1))


def call_with_objects() -> None:
    rank, ranks = dist.get_rank(), dist.get_world_size()
    dist.all_gather_object([None] * ranks, {"rank": rank})
    dist.gather_object(rank, [None] * ranks if rank == 0 else None)
    dist.broadcast_object_list(["settings"])
    hocket.torch.monitored_barrier(timeout=timedelta(seconds=TIMEOUT_S))


def create_groups() -> None:
    for _ in range(4):
        dist.barrier(dist.new_group())


def all_to_all() -> None:
    dist.all_to_all_single(*torch.ones(2, dist.get_world_size() * 1024))


LATER_STEPS: dict[str, Callable[[], object]] = {
    "object calls": call_with_objects,
    "4 groups": create_groups,
    "all_to_all 1": all_to_all,
    "all_to_all 2": all_to_all,
    "all_to_all 3": all_to_all,
    f"{IDLE_S} s idle": functools.partial(time.sleep, IDLE_S),
    "destroy": dist.destroy_process_group,
}
STEPS = ["start", *LATER_STEPS]


def launcher_variables(launcher: str, rank: int, ranks: int, port: int) -> dict[str, object]:
    root = testbed.address(0)
    if launcher == "torchrun":
        place = {"RANK": rank, "WORLD_SIZE": ranks, "LOCAL_RANK": 0, "LOCAL_WORLD_SIZE": 1}
        return {**place, "MASTER_ADDR": root, "MASTER_PORT": port}
    place = {"RANK": rank, "SIZE": ranks, "LOCAL_RANK": 0, "LOCAL_SIZE": 1}
    named = {f"OMPI_COMM_WORLD_{name}": value for name, value in place.items()}
    return {**named, "HOCKET_ADDR": root, "HOCKET_PORT": port}


def sent_bytes() -> int:
    counters = Path("/proc/thread-self/net/dev").read_text().partition("eth0:")[2]
    return int(counters.split()[8])


def is_listening(pid: int, port: int) -> bool:
    sockets = "".join(file.read_text() for file in Path(f"/proc/{pid}/net").glob("tcp*"))
    return bool(re.search(f":{port:04X} 0+:0000 0A ", sockets))


def run_rank(
    args: argparse.Namespace, backend: str, rank: int, barrier: Barrier, root_listens: Event
) -> None:
    """Prints each step's begin and end, CPU time, bytes sent and descriptors."""
    testbed.enter(rank)
    name = "hocket" if backend == "hocket" and args.launcher == "mpirun" else "gloo"
    if backend == "hocket" and name == "gloo":
        hocket.torch.replace("gloo")
    steps: list[Callable[[], object]] = [functools.partial(start, name), *LATER_STEPS.values()]
    records: list[list[float]] = []
    inherited = len(os.listdir("/proc/self/fd"))
    for step in steps[: args.steps]:
        barrier.wait()
        if rank and not records:
            root_listens.wait()  # a client that finds no store retries only after a second
        sent, cpu, begin = sent_bytes(), time.process_time(), time.monotonic()
        step()
        end, cpu = time.monotonic(), time.process_time() - cpu
        barrier.wait()
        opened = len(os.listdir("/proc/self/fd")) - inherited
        records.append([begin, end, cpu, sent_bytes() - sent, opened])
    barrier.wait()
    print(json.dumps(records))


def run_job(args: argparse.Namespace, hosts: int, backend: str) -> list[Cost]:
    context = multiprocessing.get_context("fork")
    barrier, root_listens = context.Barrier(hosts, timeout=TIMEOUT_S), context.Event()
    launcher = args.launcher if backend == "hocket" else "torchrun"
    port = int(job.bootstrap_on(0)["HOCKET_PORT"])
    with job.Job() as started:
        started.variables["HOCKET_FLIGHT_RECORDER"] = started.folder
        ranks = [
            started.fork(
                functools.partial(run_rank, args, backend, rank, barrier, root_listens),
                launcher_variables(launcher, rank, hosts, port),
            )
            for rank in range(hosts)
        ]
        job.wait_until(lambda: ranks[0].code or is_listening(ranks[0].pid, port), interval_s=0.002)
        root_listens.set()
        while started.running() and not any(rank.code for rank in ranks):
            time.sleep(0.2)
        if failed := [rank.output for rank in ranks if rank.code]:
            sys.exit(f"scale: {backend}'s job of {hosts} hosts failed:\n{failed[0]}")
        records = [json.loads(rank.output.splitlines()[-1]) for rank in ranks]
    costs = []
    for step in zip(*records):
        begins, ends, cpu, sent, opened = zip(*step)
        wall = max(ends) - min(begins[1:])
        costs.append(
            Cost(1e3 * wall, 1e3 * max(cpu), 1e3 * mean(cpu), max(sent) / 1e6, max(opened))
        )
    return costs


def create_hosts(hosts: int, round_trip_ms: float) -> None:
    testbed.create(hosts, links=[Link(delay_ms=round_trip_ms / 4)] * hosts * bool(round_trip_ms))
    testbed.fill_neighbor_tables(hosts)
    # Without these names, each connection to PyTorch's store waits for a reverse lookup.
    with tempfile.NamedTemporaryFile("w") as names:
        print("127.0.0.1 localhost", file=names)
        for host in range(hosts):
            for prefix in "", "::ffff:":
                print(f"{prefix}{testbed.address(host)} host{host}", file=names, flush=True)
        subprocess.run(["mount", "--bind", names.name, "/etc/hosts"], check=True)


def cells(gloo: list[Cost], ours: list[Cost]) -> list[str]:
    """Returns "Gloo / hocket" for each field, and for times also their ratio."""
    texts = []
    for field, *rounds in zip(Cost._fields, zip(*gloo), zip(*ours)):
        theirs, own = map(mean, rounds)
        if field.endswith("_ms"):
            texts.append(f"{number(theirs)} / {number(own)} ({own / theirs:.2f})")
        else:
            digits = 2 if field == "sent_mb" else 0
            texts.append(f"{theirs:.{digits}f} / {own:.{digits}f}")
    return texts


def compare(args: argparse.Namespace, secret: str) -> None:
    os.environ.update(GLOO_SOCKET_IFNAME="eth0", HOCKET_SECRET_FILE=secret, HOCKET_QUIET="1")
    create_hosts(max(args.hosts), args.ms)
    gc.freeze()  # a collection in a rank would copy each page that holds an inherited object
    rows = []
    for hosts in args.hosts:
        jobs = interleave(BACKENDS, args.rounds, functools.partial(run_job, args, hosts))
        for step, gloo, ours in zip(STEPS, zip(*jobs["Gloo"]), zip(*jobs["hocket"])):
            rows.append([f"{hosts}: {step}", *cells(list(gloo), list(ours))])
    network = f"{args.ms:g} ms round trip" if args.ms else "LAN"
    caption = (
        f"{network}, {args.launcher}'s variables, Gloo / hocket (hocket's multiple), "
        f"mean of {args.rounds} rounds"
    )
    header = ["hosts: step", "ms", "busiest CPU ms", "mean CPU ms", "MB sent", "descriptors"]
    print(table(caption, header, rows))
