# SPDX-License-Identifier: Apache-2.0
"""HOCKET_WATCH: gives each backend of another library a communicator that records its calls.

The default group's ranks bootstrap one, and the others derive from it without a message. Whatever
fails here is logged, and the job runs on.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import os
import socket
import time
import zlib
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist

from ... import _exit, _handle, _teardown, _values
from ..._errors import escaped
from ..._handle import Handle
from ..._library import library
from .. import _patches
from ..backend import _connect
from ..backend._group import Group, backend_of, unwrapped
from ..base import _startup, _tree
from ..base._behavior import HOCKET
from ..base._messages import NO_TIMEOUT
from ..extension import _build, _selection
from ..extension._build_lock import report

_VARIABLE = "HOCKET_WATCH"
_OTHER_HOST = 1 << 30  # HK_FLIGHT_OTHER_HOST
_HOST_BACKENDS = "gloo", "mpi"  # they block the CPU, also for GPU tensors
# With these, NCCL has no watchdog, which would complete its futures.
_BLOCKING_WAIT = "TORCH_NCCL_BLOCKING_WAIT", "NCCL_BLOCKING_WAIT"

_job: tuple[Handle, list[int]] | None = None  # the bootstrap's communicator, and its global ranks
_watched: dict[Any, list[Handle]] = {}  # by group
_is_running = False  # there is a default group


def is_requested() -> bool:
    return _values.is_on(_VARIABLE)


def _warn(text: str) -> None:
    logging.getLogger("hocket").warning("hocket: %s: %s", _VARIABLE, escaped(text))


def _foreign_backends(group: Any) -> dict[str, list[torch.device]]:
    """Returns the devices of each backend that is neither hocket's nor a simulation, by name."""
    found: dict[str, list[torch.device]] = {}
    for device in group._device_types if type(group) is dist.ProcessGroup else ():
        backend = unwrapped(group._get_backend(device))
        if not isinstance(backend, Group) and backend.name() != "fake":
            found.setdefault(backend.name(), []).append(device)
    return found


def _bootstrap(store: Any, ranks: list[int], timeout: timedelta) -> Handle:
    o = _connect.describe(store, ranks.index(dist.get_rank()), len(ranks), timeout, "watch")
    o.global_ranks_in_group, o.is_optional = ranks, True
    with _startup.creating(o):
        return _connect.bootstrap(o, None, HOCKET)[0]


def _connect_ranks(world: Any) -> tuple[Handle, list[int]]:
    """Connects all ranks, or else those of this host."""
    size, timeout = world.size(), timedelta(seconds=_values.seconds("HOCKET_INIT_TIMEOUT") or 30)
    everyone, deadline = list(range(size)), time.monotonic() + timeout.total_seconds()
    if dist.get_backend(world) == "mpi":  # it has no store
        return _connect.bootstrap_from_launcher(timeout, None)[0], everyone
    store = dist.PrefixStore("hocket_watch", dist.distributed_c10d._get_default_store())
    attempt = (store.add("arrived", 1) - 1) // size  # a store may outlive its job
    name = f"{socket.gethostname()}/{os.stat('/proc/self/ns/net').st_ino}"
    host = dist.PrefixStore(f"{attempt}/{name}/{_values.getenv('HOCKET_HOST_KEY')}", store)
    host.append("ranks", f"{world.rank()} ")
    store.add(f"{attempt}/listed", 1)
    while store.add(f"{attempt}/listed", 0) < size and time.monotonic() < deadline:
        time.sleep(0.02)
    is_complete = store.add(f"{attempt}/listed", 0) >= size
    cause = f"not all ranks have come within {timeout.total_seconds():g} s"
    remedy = f"Set {_VARIABLE} on all ranks, or raise HOCKET_INIT_TIMEOUT"
    if store.compare_set(f"{attempt}/complete", "", str(is_complete)) == b"True":
        try:  # all ranks are here, so a failure need not take long
            return _bootstrap(store, everyone, timeout / 3), everyone
        except RuntimeError as error:
            cause = f"the ranks could not connect ({str(error).partition('. ')[0]})"
            remedy = "Give all hosts the same secret file and settings, and open hocket's ports"
    # The first rank to get here fixes the list, so that a late one is in nobody's.
    ranks = sorted(map(int, host.compare_set("final", "", host.get("ranks").decode()).split()))
    if world.rank() not in ranks:
        raise RuntimeError(f"{cause}. {remedy}")
    if world.rank() == ranks[0]:
        _warn(f"this host is watched alone, because {cause}. {remedy}")
    return _bootstrap(host, ranks, timeout), ranks


def _start_job(world: Any) -> tuple[Handle, list[int]] | None:
    handle, ranks = _connect_ranks(world)
    try:
        _startup.begin("the first-use build of the PyTorch extension")
        with _startup.ending():
            failure = _selection.why_no_extension()
        lacking = _tree.first_ranks(handle, {"extension": bool(failure)}, NO_TIMEOUT)
        if not lacking:
            is_quiet = world.rank() or len(ranks) < world.size() or _values.is_on("HOCKET_QUIET")
            if not is_quiet:
                report(f"watching {dist.get_backend(world)}: if the job hangs, run `hocket why`")
            return handle, ranks
        if lacking["extension"] == handle.rank:
            _warn(f"no rank is watched, because rank {world.rank()} has no extension: {failure}")
    except BaseException:
        handle.destroy(0.0)
        raise
    handle.destroy(0.0)
    return None


def _watch_group(group: Any, members: list[int]) -> None:
    global _job, _is_running
    backends, is_default = _foreign_backends(group), group is dist.group.WORLD
    own = backend_of(dist.group.WORLD)
    if is_default and backends and own is None and not _is_running:
        _is_running = True
        _job = _start_job(group)
    job = (own._handle, list(range(own._size))) if own is not None and own.is_native else _job
    if not backends or job is None:
        return
    parent, reached = job
    in_parent = {rank: i for i, rank in enumerate(reached)}
    ranks = [rank for rank in members if rank in in_parent]
    in_group = {rank: i for i, rank in enumerate(ranks)}
    for name, devices in sorted(backends.items()):
        has_streams = name not in _HOST_BACKENDS and torch.device("cpu") not in devices
        if has_streams and not torch.version.cuda and _build.torch_version() < (2, 13):
            raise RuntimeError(f"{name} needs PyTorch 2.13 or later on this GPU")
        if _job and is_default and group not in _watched:
            handle = parent
        else:
            tag = zlib.crc32(f"{group.group_name} {name}".encode()) >> 1
            handle = parent.group([in_parent[rank] for rank in ranks], tag)
        _watched.setdefault(group, []).append(handle)
        if handle is not parent or ranks != members:
            has_description = group.group_desc != "undefined"
            label = group.group_desc if has_description else group.group_name
            handle.name_group(label if ranks == members else f"{label} on this host", ranks)
        if status := handle.lib.free.hk_tool_watch_start(handle.at):
            raise handle.error(status)
        peers = [in_group.get(rank, _OTHER_HOST | rank) for rank in members]
        polls = has_streams and any(map(_values.is_on, _BLOCKING_WAIT))
        _build.loaded().watch(group, devices, handle.at, peers, has_streams, not polls)
        if has_streams:
            _follow_streams()


def _unwatch(groups: list[Any]) -> None:
    handles = []
    for group in filter(_watched.__contains__, groups):
        _build.loaded().unwatch(group)
        handles += _watched.pop(group)
    for handle in reversed(handles):
        handle.destroy(0.0, overlaps=True)


def _end_job() -> None:
    global _job, _is_running
    _unwatch(list(_watched))
    if _job:
        _job[0].destroy(0.0)
    _job, _is_running = None, False
    _teardown.wait()


def _forget_in_child() -> None:
    global _job
    _job = None
    _watched.clear()


def _settle(is_clean_exit: bool) -> None:
    """The communicators stay, so that the library tells the other ranks the exit code."""
    if _watched:
        library().free.hki_watch_settle(is_clean_exit)
    for group in list(_watched) if is_clean_exit else ():
        _build.loaded().unwatch(group)


@contextlib.contextmanager
def _harmless(what: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        _warn(f"rank {dist.get_rank()} does not watch {what}: {error}")


class _GroupRanks(dict[Any, dict[int, int]]):
    """torch's table of each group's ranks. An entry is the last step of a group's creation."""

    def __setitem__(self, group: Any, ranks: dict[int, int]) -> None:
        super().__setitem__(group, ranks)
        _startup.end()
        if isinstance(group, dist.ProcessGroup) and group not in _watched:
            with _harmless("a group"):
                _watch_group(group, sorted(ranks, key=ranks.__getitem__))

    def __delitem__(self, group: Any) -> None:
        super().__delitem__(group)
        _unwatch([group])

    def pop(self, group: Any, *default: Any) -> Any:
        _unwatch([group])
        return super().pop(group, *default)

    def clear(self) -> None:
        super().clear()
        _end_job()


def _with_coalescing(original: Callable[..., Any], name: str) -> Callable[..., Any]:
    def method(group: Any, device: torch.device) -> Any:
        if group not in _watched:
            return original(group, device)
        return getattr(_build.loaded(), name)(group, device)

    return method


def _with_line(original: Callable[..., Any], _name: str) -> Callable[..., Any]:
    @functools.wraps(original)
    def run_backward(*arguments: Any, **options: Any) -> Any:
        _build.loaded().note_backward()
        return original(*arguments, **options)

    return run_backward


@functools.cache
def _follow_streams() -> None:
    _patches.apply("watched_coalescing", _with_coalescing)
    _patches.apply("watched_backward", _with_line)


def watch_by_variable() -> None:
    """Launchers and workers import torch too, so nothing else happens before a group exists."""
    if not is_requested():
        return
    _patches.apply("group_ranks", lambda table, _: _GroupRanks(table))
    for hooks in _handle.exit_hooks, _exit.before_clean_exit:
        hooks.append(lambda: _settle(True))
    _exit.before_abrupt_exit.append(lambda: _settle(False))
    os.register_at_fork(after_in_child=_forget_in_child)
