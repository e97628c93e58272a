# SPDX-License-Identifier: Apache-2.0
"""Steps that end a rank or a group. The interpreter prepares them; they have no tensors."""

from __future__ import annotations

import ctypes
import os
import signal

import torch.distributed as dist

from differential.call import Call
from differential.registry import operation

EXIT_CODES = {"exit": 0, "raise": 1, "kill": -signal.SIGKILL}


@operation("destroy exit raise kill", blocking=True, replacement_only=True)
def leave(c: Call) -> None:
    """Takes the root out of the job.

    A forked rank must not unwind its stack, which holds the parent's with statements. So it makes
    the calls that Python makes at the end of a script, which run exit handlers and destructors.
    """
    if c.form == "destroy":
        dist.destroy_process_group()
        return
    if c.form == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
    if c.form == "raise":
        ctypes.pythonapi.PyRun_SimpleString(b"raise RuntimeError('the program failed')")
    ctypes.pythonapi.Py_Exit(EXIT_CODES[c.form])


@operation("dist", blocking=True, replacement_only=True)
def destroy(c: Call) -> None:
    """Destroys a subgroup or all groups. The interpreter keeps the ProcessGroup objects."""
    dist.destroy_process_group(c.group if c.step.group else None)
