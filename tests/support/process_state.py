# SPDX-License-Identifier: Apache-2.0
"""Compares what a program can see of its own process, on Gloo and on hocket.

As a script, it is one rank of a DDP job, and prints that state during and after the job.
"""

from __future__ import annotations

import contextlib
import gc
import json
import logging
import os
import random
import re
import signal
import sys
import threading
import time
import warnings
from collections.abc import Iterator
from pathlib import Path
from types import FunctionType
from typing import Any

from job import Job, Variables, local

MODULES = r"sys|os|posix|builtins|signal|threading|_thread|time|gc|atexit|torch\.distributed(\..*)?"
States = dict[str, dict[str, str]]


def origin(value: Any, depth: int = 3) -> str:
    """Describes a callable alike in all processes, whichever names it has copied."""
    value = value.__func__ if type(value) in (staticmethod, classmethod) else value
    if type(value) is not FunctionType:
        kind = value if issubclass(type(value), type) else type(value)
        return f"{kind.__module__}.{getattr(kind, '__name__', '')}"
    wrapped = []
    for cell in (value.__closure__ or ()) * (depth > 0):
        with contextlib.suppress(ValueError):  # it is empty
            wrapped.append(origin(cell.cell_contents, depth - 1))
    return f"{value.__code__.co_filename}:{value.__code__.co_firstlineno}{wrapped}"


def functions() -> Iterator[tuple[str, str]]:
    torch = sys.modules["torch"]
    classes = {torch._C.Future, torch.nn.parallel.DistributedDataParallel}
    for name, module in sys.modules.copy().items():
        for key, value in vars(module).copy().items() if re.fullmatch(MODULES, name) else ():
            if callable(value):
                yield f"{name}.{key}", origin(value)
            if name == "torch.distributed" and issubclass(type(value), type):
                classes.add(value)
    for kind in sorted(classes, key=origin):  # two have the name Backend
        members = ((key, value) for key, value in vars(kind).items() if key != "__doc__")
        yield from ((f"{kind.__name__}.{key}", origin(value)) for key, value in members)


def kernel_state() -> Iterator[tuple[str, object]]:
    """Includes the signal handlers of native code, which `signal` does not know."""
    status = dict(re.findall(r"(\w+):\s*(.*)", Path("/proc/self/status").read_text()))
    for number in signal.Signals:
        bits = [int(status[mask], 16) >> number - 1 & 1 for mask in ("SigBlk", "SigIgn", "SigCgt")]
        yield number.name, (bits, origin(signal.getsignal(number)))
    yield from ((key, status.get(key)) for key in ("Name", "Umask", "Cpus_allowed", "THP_enabled"))
    for name, limits in re.findall(r"(Max.*?)  +(.*)", Path("/proc/self/limits").read_text()):
        yield name.replace(" ", "_"), limits
    yield "timers", [signal.getitimer(timer) for timer in range(3)]
    yield "wakeup descriptor", signal.set_wakeup_fd(-1)
    yield "folder", os.getcwd()


def environment() -> set[str]:
    """Returns what a child inherits, which includes changes by native code."""
    with os.popen("env -0") as pipe:
        return set(pipe.read().split("\0"))


def snapshot(first_environment: set[str]) -> dict[str, str]:
    torch = sys.modules["torch"]
    frames = []
    for _ in range(3):  # a thread may run Python for a moment, but not wait in it
        time.sleep(0.1)
        frames.append(len(sys._current_frames()))
    state: dict[str, object] = {
        "threads": [thread.name for thread in threading.enumerate()],
        "threads in Python": min(frames),
        "gc": (gc.isenabled(), gc.get_threshold(), gc.get_debug(), gc.get_freeze_count()),
        "gc.callbacks": list(map(origin, gc.callbacks)),
        "import hooks": list(map(origin, [*sys.meta_path, *sys.path_hooks])),
        "tracers": (sys.gettrace(), sys.getprofile(), sys.get_asyncgen_hooks()),
        "interpreter": (sys.getswitchinterval(), sys.getrecursionlimit(), sys.getdlopenflags()),
        "output": (sys.stdout, sys.stderr, logging.root.handlers, logging.root.level),
        "warnings": sorted(map(str, warnings.filters)),
        "random numbers": (random.random(), torch.rand(1)),
        "torch threads": torch.get_num_threads(),
    }
    for module in "torch.optim.optimizer", "torch.nn.modules.module":
        tables = vars(sys.modules[module]).items()
        state |= {k: len(v) for k, v in tables if re.fullmatch("_global.*hooks", k)}
    state |= {entry.partition("=")[0]: "changed" for entry in environment() ^ first_environment}
    state |= dict(kernel_state()) | dict(functions())
    return {key: str(value) for key, value in state.items()}


def main(backend: str, store: str) -> None:
    first_environment = environment()
    import torch
    import torch.distributed as dist
    import torch.distributed.fsdp

    if "TORCH_DEVICE_BACKEND_AUTOLOAD" not in os.environ:
        import hocket.torch  # noqa: F401
    random.seed(0)
    torch.manual_seed(0)
    dist.init_process_group(backend, store, rank=int(os.environ["HOCKET_RANK"]), world_size=2)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 4))
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for _ in range(5):
        model(torch.ones(4)).sum().backward()
        optimizer.step()
    dist.all_reduce(torch.ones(4).to_sparse(), group=dist.new_group())
    states = {"during": snapshot(first_environment)}
    dist.barrier()
    dist.destroy_process_group()
    print(json.dumps(states | {"after": snapshot(first_environment)}))


def states_on(backend: str, variables: Variables) -> States:
    with Job({"GLOO_SOCKET_IFNAME": "lo", **variables}) as job:
        limited = ["sh", "-c", 'ulimit -Sn 512 && exec "$@"', "sh"]
        command = [*limited, sys.executable, __file__, backend, f"file://{job.folder}/store"]
        first, _ = job.start_ranks(command, [local] * 2)
        assert job.wait(150) == [0, 0]
        return dict(json.loads(re.findall(r'(?m)^{"during".*', first.output)[0]))


def states_on_gloo() -> States:
    return states_on("gloo", {"TORCH_DEVICE_BACKEND_AUTOLOAD": 0})


def differences(a: States, b: States) -> set[str]:
    return {key for when in a for key, _ in a[when].items() ^ b[when].items()}


if __name__ == "__main__":
    main(*sys.argv[1:])
