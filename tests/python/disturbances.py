# SPDX-License-Identifier: Apache-2.0
"""Delays and replaces ranks of jobs that use FaultTolerant."""

import os
from datetime import timedelta
from pathlib import Path

import torch
import torch.distributed as dist
from ranks import file_barrier, say, wait_until

import hocket.torch


def init(rank, ranks, place, port, replacements=0, name="hocket"):
    """As under a launcher: rank 0 hosts the store. A process beyond `ranks` is a replacement."""
    if replacements:
        os.environ["HOCKET_JOIN_DIR"] = str(Path(place).parent)
    if rank >= ranks:
        wait_until(place + ".respawn")
        os.environ["HOCKET_JOIN"] = "1"
    elif replacements:
        _await_replacement(place)
    os.environ.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=str(port), WORLD_SIZE=str(ranks))
    torch.set_num_threads(1)
    dist.init_process_group(name, timeout=timedelta(seconds=30))


def _await_replacement(place):
    """Without it the job might finish before the new process is ready."""
    admit = hocket._recovery.admit

    def insist(handle, max_ranks, *arguments):
        if handle.ranks == max_ranks:
            return admit(handle, max_ranks, *arguments)
        hocket._recovery.admit = admit
        say(place + ".respawn")
        while not (grown := admit(handle, max_ranks, *arguments)):
            pass
        return grown

    hocket._recovery.admit = insist


def await_set_up(rank, place):
    """No rank may die while another is in DDP's constructor."""
    if "HOCKET_JOIN" not in os.environ:
        file_barrier(rank, range(dist.get_world_size()), place + ".ready")


def lag(place):
    """Loses the result of a step that a rank with the action `lead` has finished."""
    wait_until(place + ".led")
    hocket.torch.backend_of(dist.group.WORLD)._handle.abort()
    dist.barrier()


def lead(place):
    """Releases the ranks that lag, once this one is past the check for failures of its step."""
    finish = hocket.torch.recovery._default_group.finish_collectives

    def finish_and_say():
        hocket.torch.recovery._default_group.finish_collectives = finish
        failures = finish()
        say(place + ".led")
        return failures

    hocket.torch.recovery._default_group.finish_collectives = finish_and_say
