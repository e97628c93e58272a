# SPDX-License-Identifier: Apache-2.0
"""Creates a program's groups in the ways of inference servers, and runs its listening threads."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist
from torch.distributed import distributed_c10d as c10d

_numbers = itertools.count()


def derived(members: tuple[int, ...], backend: str, timeout: timedelta) -> Any:
    return dist.new_group(list(members), timeout, backend)


def from_store(members: tuple[int, ...], backend: str, timeout: timedelta) -> Any:
    """Returns a group that bootstraps by itself, as SGLang's init_custom_process_group does."""
    name, rank = f"store{next(_numbers)}", dist.get_rank()
    if rank not in members:
        return dist.GroupMember.NON_GROUP_MEMBER
    arguments = len(members), members.index(rank), [], backend, c10d._get_default_store()
    group, _ = c10d._new_process_group_helper(*arguments, c10d.GroupName(name), timeout=timeout)
    c10d._world.pg_group_ranks[group] = {member: k for k, member in enumerate(members)}
    return group


@contextlib.contextmanager
def listening(backend: str, timeout: timedelta, gets_command: bool) -> Iterator[None]:
    """Meanwhile, a thread of each rank but 0 waits for a command, which may follow the block."""
    group: Any = dist.new_group(timeout=timeout, backend=backend)
    rank = dist.get_rank()
    command = torch.tensor([rank == 0])

    def broadcast() -> None:
        with contextlib.suppress(RuntimeError):  # a rank has left
            group.broadcast([command]).wait()

    thread = threading.Thread(target=broadcast, daemon=True)
    if rank:
        thread.start()
    yield
    if gets_command:
        thread.join() if rank else broadcast()
        assert command.item(), "the listening thread has got no command"
