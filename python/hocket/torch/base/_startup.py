# SPDX-License-Identifier: Apache-2.0
"""Tells the flight record about PyTorch's start-up, which the library cannot see."""

from __future__ import annotations

import collections
import contextlib
import ctypes
import itertools
import os
import time
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import torch.distributed as dist

from ... import _handle, _threads, _uncaught, _values
from ..._library import library

_INIT = "init_process_group"
_UPDATE_SECONDS = 0.2
_LOOPBACK = ("localhost", "127.0.0.1", "::1")
_updaters: list[tuple[_threads.Event, _threads.Event]] = []  # the ends of thread and stage
_store_groups: dict[int, Iterator[int]] = collections.defaultdict(itertools.count)  # by size
os.register_at_fork(after_in_child=_updaters.clear)
os.register_at_fork(after_in_child=_store_groups.clear)


class _Creation(ctypes.Structure):
    """hki_py_creation"""

    _fields_ = (
        ("name", ctypes.c_char_p),
        ("job", ctypes.c_char_p),
        ("members", ctypes.POINTER(ctypes.c_uint32)),
        ("job_numbers", ctypes.c_uint32 * 4),
        ("group_numbers", ctypes.c_uint32 * 2),
        ("private", ctypes.c_void_p * 2),
    )


def _local_ranks(host: str | None, rank: int, size: int) -> tuple[int, int]:
    """Returns the first and the number of the ranks that are known to run on this host."""
    if host in _LOOPBACK:
        return 0, size
    with contextlib.suppress(KeyError, ValueError):
        first, count = rank - int(os.environ["LOCAL_RANK"]), int(os.environ["LOCAL_WORLD_SIZE"])
        if int(os.environ["RANK"]) == rank and 0 <= first <= size - count:
            return first, count
    return 0, 0


def _key(job: str) -> bytes:
    return os.fsencode(f"{job} {_values.getenv('HOCKET_JOB') or None}")


def _repeat(function: Callable[[], object]) -> tuple[_threads.Event, _threads.Event]:
    """Returns the end of a new thread, and the event that ends it. Raises RuntimeError."""
    ended = _threads.Event()

    def update() -> None:
        while not ended.wait(_UPDATE_SECONDS):
            function()

    return _threads.start(update), ended


def begin(stage: str, job: str = "", host: str | None = None, rank: int = 0, size: int = 0) -> None:
    """Starts a stage, unless one is in progress. A thread keeps the record's time current."""
    if _updaters:
        return
    key = _key(job) if job else None
    arguments = stage.encode(), key, rank, size, *_local_ranks(host, rank, size)
    announce = library().free.hk_announce_startup
    with contextlib.suppress(RuntimeError):  # the process may start no thread
        _updaters.append(_repeat(lambda: announce(*arguments)))
        announce(*arguments)


def end() -> None:
    with contextlib.suppress(IndexError):  # another thread may take the last one
        while True:
            thread_ended, ended = _updaters.pop()
            ended.set()
            thread_ended.wait()
            library().free.hk_announce_startup(None, None, 0, 0, 0, 0)


def note_store(listens: str = "", dials: str = "") -> None:
    """Without an address, it notes that the store is connected."""
    library().free.flight_store(os.fsencode(listens), os.fsencode(dials))


def begin_rendezvous(url: str) -> None:
    """Leaves it to torch to report a wrong URL or variable."""
    with contextlib.suppress(KeyError, ValueError):
        parts = urlsplit(url)
        query, host, job = dict(parse_qsl(parts.query)), parts.hostname, parts.netloc + parts.path
        if parts.scheme == "env":
            host = os.environ["MASTER_ADDR"]
            job = f"{host}:{os.environ['MASTER_PORT']}"
        rank, size = (int(query.get(n) or os.environ[n.upper()]) for n in ("rank", "world_size"))
        begin(_INIT, job, host, rank, size)
        if parts.scheme != "file":
            address = job if parts.scheme == "env" else parts.netloc
            serves = rank == 0 and os.environ.get("TORCHELASTIC_USE_AGENT_STORE") != "True"
            note_store(*((address, "") if serves else ("", address)))


def _address(store: Any) -> tuple[str | None, str]:
    """Returns the host of a store, if it has one, and its port or the like."""
    while hasattr(store, "underlying_store"):
        store = store.underlying_store
    place = getattr(store, "port", None) or getattr(store, "path", None) or os.getppid()
    return getattr(store, "host", None), str(place)


def begin_with_store(store: Any, rank: int, size: int, stage: str = _INIT) -> None:
    begin(stage, _address(store)[1], None, rank, size)


def _describe(o: Any, name: str) -> _Creation:
    members = list(o.global_ranks_in_group)
    creation = _Creation(f"{name} {members}".encode(), group_numbers=(o.group_rank, o.group_size))
    if members:
        creation.members = (ctypes.c_uint32 * len(members))(*members)
    if dist.is_initialized():
        host, place = _address(dist.distributed_c10d._get_default_store())
        rank, size = dist.get_rank(), dist.get_world_size()
        creation.job = _key(f"{host}:{place}")
        creation.job_numbers = rank, size, *_local_ranks(host, rank, size)
    return creation


@contextlib.contextmanager
def creating(o: Any) -> Iterator[None]:
    """Records the bootstrap of a group other than the default one, and this rank's global number.

    Several threads may do so at once. A group without a name is known by how many of its size came
    before. The first group of a process without a default group is its start-up.
    """
    name = str(o.group_id) or f"#{next(_store_groups[o.group_size])}"
    if not dist.is_initialized() and not any(handle.at for handle in list(_handle._handles)):
        begin_with_store(o.store, o.group_rank, o.group_size, "the creation of a group")
        with ending():
            yield
        return
    creation, record = _describe(o, name), library().free.flight_creation
    deadline, timeout, updater = time.monotonic() + o.timeout.total_seconds(), None, None
    try:
        record(creation, False, None)
        with contextlib.suppress(RuntimeError):  # the process may start no thread
            updater = _repeat(lambda: record(creation, False, None))
        yield
    except BaseException as error:
        if isinstance(error, Exception) and time.monotonic() >= deadline:
            timeout = str(error).encode(errors="replace")
        else:
            _uncaught.note_current()
        raise
    finally:
        if updater:
            updater[1].set()
            updater[0].wait()
        record(creation, True, timeout)


@contextlib.contextmanager
def ending(on_success: bool = True) -> Iterator[None]:
    """Ends the stage after the block. After an error, such as a timeout, the record stays."""
    try:
        yield
    except BaseException:
        if _updaters:
            _uncaught.note_current()
        end()
        raise
    if on_success:
        end()
