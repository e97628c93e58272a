# SPDX-License-Identifier: Apache-2.0
"""A rank that ends in some way just when its monitor takes a stack. Usage: ENDING SEED"""

import atexit
import contextlib
import ctypes
import gc
import os
import random
import signal
import sys
import threading
import time
import tracemalloc
from pathlib import Path

import hocket

TURN_SECONDS = 0.25
LIBC, THREAD_NAME = ctypes.PyDLL(None), ctypes.create_string_buffer(16)  # its calls keep the GIL


class Garbage:
    """Fails the job if a collection runs in the monitor."""

    def __init__(self):
        self.cycle = self

    def __del__(self, prctl=LIBC.prctl, name=THREAD_NAME, abort=os.abort):
        prctl(16, name)  # PR_GET_NAME
        if name.value == b"hocket-worker":
            abort()


def fork(in_child=lambda: None):
    for _ in range(3):
        if not (child := os.fork()):
            in_child()
            sys.exit(5)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 5


def new_job():
    return hocket.init(rank=0, ranks=1)


def interrupt(number):
    os.kill(os.getpid(), number)
    time.sleep(99)


def interrupt_exit():
    hocket._handle.exit_hooks.append(lambda: interrupt(signal.SIGINT))
    hocket._comm._alive.clear()


def repeat_jobs():
    with contextlib.suppress(RuntimeError):  # no thread starts at exit
        while True:
            new_job().destroy()


def exit_beside_new_jobs(comm):
    threading.Thread(target=repeat_jobs, daemon=True).start()
    comm.destroy()


ENDINGS = {  # with their exit codes
    "return": (lambda comm: None, 0),
    "destroy": (lambda comm: (comm.destroy(), new_job()), 0),
    "sys.exit": (lambda comm: sys.exit(3), 3),
    "exception": (lambda comm: 1 / 0, 1),
    "os._exit": (lambda comm: os._exit(0), 0),
    "exit in C": (lambda comm: LIBC.exit(4), 4),
    "no exit handlers": (lambda comm: atexit._clear(), 0),
    "daemon thread": (exit_beside_new_jobs, 0),
    "new thread": (lambda comm: (comm.destroy(), hocket._threads.start(signal.pause)), 0),
    "exec": (lambda comm: os.execvp("true", ["true"]), 0),
    "fork": (lambda comm: fork(), 0),
    "job in a child": (lambda comm: fork(new_job), 0),
    "SIGINT": (lambda comm: interrupt(signal.SIGINT), -signal.SIGINT),
    "SIGINT at exit": (lambda comm: interrupt_exit(), 0),
    "SIGTERM": (lambda comm: interrupt(signal.SIGTERM), -signal.SIGTERM),
}


def descend(depth, action):
    return descend(depth - 1, action) if depth else action()


def await_stack():
    files = list(Path(os.environ["HOCKET_FLIGHT_RECORDER"]).glob("*flight"))
    while not any(b" in descend" in file.read_bytes() for file in files):
        Garbage()
        time.sleep(0.002)


def main(ending, seed):
    draw = random.Random(seed)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if draw.random() < 0.2:
        tracemalloc.start()
    comm = hocket.init()
    comm.barrier()
    gc.set_threshold(20)

    def end():
        await_stack()
        if draw.random() < 0.5:  # the monitor then waits for the GIL
            sys.setswitchinterval(draw.choice([0.005, 5]))
            LIBC.usleep(int(1.2e6 * TURN_SECONDS))
        else:
            time.sleep(TURN_SECONDS + draw.uniform(-0.005, 0.002))
        ENDINGS[ending][0](comm)

    descend(draw.randrange(1, 800), end)
    return comm


if __name__ == "__main__":
    kept = main(*sys.argv[1:])
