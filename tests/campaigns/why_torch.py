# SPDX-License-Identifier: Apache-2.0
"""The PyTorch rank of the why campaign. It runs a script of why_script.py in a forked process."""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import os
import signal
import struct
import sys
import threading
import time
import traceback
from datetime import timedelta
from pathlib import Path
from types import FunctionType
from typing import Any, NoReturn

import torch
import torch._dynamo  # DDP would import it in every rank
import torch.distributed as dist
import why_script as script
from why_faults import Fault
from why_script import Line

from hocket import _uncaught
from hocket.torch import create_group, original, replace
from hocket.torch.diagnosis._watch import watch_by_variable
from hocket.torch.extension import _build

DTYPES = [torch.float32, torch.int32, torch.float64, torch.int64]
REDUCTIONS = [dist.ReduceOp.SUM, dist.ReduceOp.MAX, dist.ReduceOp.MIN]
SIGNALS = {"sigkill": signal.SIGKILL, "segfault": signal.SIGSEGV, "sigstop": signal.SIGSTOP}
WIDTH = 64


class BadBatch(Exception):
    """The injected exception."""


def load_backend() -> None:
    """Compiles the native backend if necessary, which would take too long within a job."""
    if not _build.load_cached():
        _build.build()


def start(line: Line, group: Any) -> Any:
    """Makes a call. Returns its Work unless it is blocking."""
    blocking = line.mode == script.BLOCKING
    one = torch.zeros(line.size, dtype=DTYPES[line.dtype])
    if line.name == "send":
        send = dist.send if blocking else dist.isend
        return send(one, group=group, group_dst=line.peer, tag=line.tag)
    if line.name == "recv":
        if blocking and group in dist.distributed_c10d._world.pg_map:  # it needs global ranks
            return dist.recv(one, group=group, group_src=line.peer, tag=line.tag)
        work = dist.irecv(one, group=group, group_src=line.peer, tag=line.tag)
        return work.wait() if blocking and work else work
    each, op = one.repeat(group.size()), REDUCTIONS[line.reduction]
    options = {"group": group, "async_op": not blocking}
    if line.name == "all_reduce":
        return dist.all_reduce(one, op, **options)
    if line.name == "all_gather":
        return dist.all_gather(list(each.chunk(group.size())), one, **options)
    if line.name == "reduce_scatter":
        return dist.reduce_scatter(one, list(each.chunk(group.size())), op, **options)
    if line.name == "all_to_all":
        return dist.all_to_all_single(each.clone(), each, **options)
    if line.name == "broadcast":
        return dist.broadcast(one, group_src=line.peer, **options)
    if line.name == "reduce":
        return dist.reduce(one, op=op, group_dst=line.peer, **options)
    if line.name == "barrier":
        return dist.barrier(**options)
    raise ValueError(f"unknown instruction {line.name}")


def at_line(function: Any, number: int) -> Any:
    """Returns a copy whose file name tells the judge the line of the script."""
    return FunctionType(function.__code__.replace(co_filename=f"line{number}.py"), globals())


def listen(call: str, group: Any) -> None:
    with contextlib.suppress(RuntimeError):
        start(Line(call, size=1), group)


class Rank:
    def __init__(self, fault: Fault, position: Path) -> None:
        self.fault, self.position = fault, os.open(position, os.O_WRONLY)
        self.lines = fault.scripts[dist.get_rank()]
        everyone = list(range(dist.get_world_size()))
        world = dist.group.WORLD if fault.groups == "derived" else self.new_group("world", everyone)
        self.groups = {script.WORLD: world}
        self.commands = self.new_group("commands", everyone) if fault.listener else None
        self.works: dict[int, list[Any]] = {script.NONBLOCKING: [], script.BACKGROUND: []}
        self.lingers = False
        self.deferred: list[int] = []
        if any(line.name == "ddp" for lines in fault.scripts for line in lines):
            layers = torch.nn.Sequential(*(torch.nn.Linear(WIDTH, WIDTH) for _ in range(4)))
            layers[1].weight.register_hook(lambda _: self.run_deferred())
            self.model = torch.nn.parallel.DistributedDataParallel(
                layers, process_group=world, bucket_cap_mb=0.01
            )
        if fault.listener and dist.get_rank():
            arguments = fault.listener, self.commands
            threading.Thread(target=listen, args=arguments, daemon=True).start()

    def new_group(self, name: str, ranks: list[int]) -> Any:
        if self.fault.groups != "stores" or name == "world":
            return dist.new_group(ranks, backend=self.fault.backend)
        if dist.get_rank() not in ranks:
            return None
        store = dist.PrefixStore(name, dist.distributed_c10d._get_default_store())
        return create_group(store, ranks.index(dist.get_rank()), len(ranks))

    def run_deferred(self) -> None:
        while self.deferred:
            at_line(Rank.execute, self.deferred[-1])(self, self.deferred.pop())

    def wait(self, mode: int) -> None:
        while self.works[mode]:
            self.works[mode].pop(0).wait()

    def execute(self, number: int) -> None:
        line = self.lines[number]
        if line.name in SIGNALS:
            signal.raise_signal(SIGNALS[line.name])
        elif line.name == "exception":
            raise BadBatch("bad batch")
        elif line.name == "exit":
            sys.exit(1)
        elif line.name == "sleep":
            signal.pause()
        elif line.name == "spin":
            while True:
                pass
        elif line.name == "compute":
            time.sleep(line.size / 1000)
        elif line.name == "linger":
            self.lingers = True
        elif line.name == "timeout":
            for group in self.groups.values():
                group.set_timeout(timedelta(milliseconds=line.size))
        elif line.name == "group":
            ranks = [r for r in range(dist.get_world_size()) if line.size >> r & 1]
            group = self.new_group(str(line.comm), ranks)
            if dist.get_rank() in ranks:
                self.groups[line.comm] = group
        elif line.name == "wait":
            self.wait(script.NONBLOCKING)
        elif line.name == "ddp":
            self.model(torch.ones(2, WIDTH)).sum().backward()
        else:
            work = at_line(start, number)(line, self.groups[line.comm])
            if line.mode != script.BLOCKING:
                self.works[line.mode].append(work)

    def run(self) -> None:
        i = 0
        try:
            while i < len(self.lines):
                if self.lines[i].name == "repeat":
                    i -= self.lines[i].size
                if self.lines[i].name == "defer":
                    self.deferred.append(i + 1)
                    i += 2
                os.pwrite(self.position, struct.pack("i", i), 0)
                at_line(Rank.execute, i)(self, i)
                i += 1
            self.wait(script.BACKGROUND)
        except RuntimeError:
            if not self.lingers:
                raise
            traceback.print_exc()
            signal.pause()


def main(fault: Fault, position: Path, store: str) -> NoReturn:
    """Ends as the interpreter would end a program, but without unwinding the parent's frames."""
    code = 0
    try:
        rank, size = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
        if fault.watch == "on":
            os.environ["HOCKET_WATCH"] = "1"
            watch_by_variable()
        elif fault.backend == "gloo":
            replace("gloo")
        is_foreign = fault.groups != "derived"
        with original() if is_foreign else contextlib.nullcontext():
            backend = "gloo" if is_foreign else fault.backend
            dist.init_process_group(backend, store, rank=rank, world_size=size)
        if fault.groups == "stores":  # torch's log of an error raises for a group that it lacks
            dist.c10d_logger._get_msg_dict = lambda *_, **__: {}
        program = Rank(fault, position)  # a group from a store ends with its last reference
        program.run()
        dist.destroy_process_group()
    except SystemExit:
        code = 1
    except BaseException as error:
        sys.excepthook(type(error), error, error.__traceback__)
        atexit.register(_uncaught.report, error)
        code = 1
    ctypes.pythonapi.Py_Exit(code)
    raise AssertionError("Py_Exit returned")
