# SPDX-License-Identifier: Apache-2.0
"""Forked ranks under HOCKET_WATCH, and what `hocket why` says of them."""

import ctypes
import functools
import json
import logging
import os
import sys
import time
import traceback
from datetime import timedelta

import job
import torch
import torch.distributed as dist
from ranks import hocket_command, wait_for

from hocket.torch.diagnosis._watch import watch_by_variable


def line_of(function, text):
    """Returns "FILE:N" for the first line of the function that has the text."""
    code = function.__code__
    with open(code.co_filename) as file:
        lines = list(enumerate(file, 1))[code.co_firstlineno :]
    return f"{os.path.basename(code.co_filename)}:{next(n for n, s in lines if text in s)}"


class WatchedJob(job.Job):
    """Runs ``body(rank)``. ``hosts`` has a letter for each rank."""

    def __init__(self, body, hosts, backend="gloo", variables=lambda rank: {}, prepare=None):
        super().__init__({"HOCKET_WATCH": 1, "HOCKET_QUIET": 1, "GLOO_SOCKET_IFNAME": "lo"})
        self.variables["HOCKET_FLIGHT_RECORDER"] = self.folder / "records"
        for rank, host in enumerate(hosts):
            main = functools.partial(self._main, body, rank, len(hosts), backend, prepare)
            self.fork(main, {"HOCKET_HOST_KEY": host, **variables(rank)})

    def _main(self, body, rank, ranks, backend, prepare):
        """Ends as the interpreter does, with its exit handlers."""
        sys.stdout, sys.stderr = (open(n, "w", buffering=1, closefd=False) for n in (1, 2))
        logging.root.handlers.clear()  # pytest's
        code = 0
        try:
            torch.set_num_threads(1)
            watch_by_variable()
            if prepare:
                prepare(rank)
            store, timeout = f"file://{self.folder}/store", timedelta(seconds=60)
            dist.init_process_group(backend, store, timeout, ranks, rank)
            (self.folder / f"started{rank}").touch()
            body(rank)
        except Exception:
            traceback.print_exc()
            code = 3
        ctypes.pythonapi.Py_Exit(code)

    def ask(self, *command):
        words = [hocket_command(), *command]
        return job.run(words, self.variables, split_errors=True).stdout

    def answer(self, accept=lambda found: found["cause"] != "none", command="why"):
        """Returns the first report that is accepted. There must be only one job."""

        def get():
            jobs = json.loads(self.ask(command, "--json") or "{}").get("jobs", [])
            is_started = len(list(self.folder.glob("started*"))) == len(self.processes)
            return jobs[0] if is_started and len(jobs) == 1 else None

        return wait_for(get, lambda found: found and accept(found), interval_s=0.2)

    def outputs(self):
        return [process.output for process in self.processes]


def hang():
    time.sleep(1000)
