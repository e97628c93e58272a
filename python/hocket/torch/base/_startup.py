# SPDX-License-Identifier: Apache-2.0
"""Tells the flight record about PyTorch's start-up, which the library cannot see."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from ... import _threads, _uncaught, _values
from ..._library import library

_INIT = "init_process_group"
_UPDATE_SECONDS = 0.2
_LOOPBACK = ("localhost", "127.0.0.1", "::1")
_updaters: list[tuple[_threads.Event, _threads.Event]] = []  # the ends of thread and stage
os.register_at_fork(after_in_child=_updaters.clear)


def _local_ranks(host: str | None, rank: int, size: int) -> tuple[int, int]:
    """Returns the first and the number of the ranks that are known to run on this host."""
    if host in _LOOPBACK:
        return 0, size
    with contextlib.suppress(KeyError, ValueError):
        first, count = rank - int(os.environ["LOCAL_RANK"]), int(os.environ["LOCAL_WORLD_SIZE"])
        if int(os.environ["RANK"]) == rank and 0 <= first <= size - count:
            return first, count
    return 0, 0


def begin(stage: str, job: str = "", host: str | None = None, rank: int = 0, size: int = 0) -> None:
    """Starts a stage, unless one is in progress. A thread keeps the record's time current."""
    if _updaters:
        return
    key = os.fsencode(f"{job} {_values.getenv('HOCKET_JOB') or None}") if job else None
    arguments = stage.encode(), key, rank, size, *_local_ranks(host, rank, size)
    announce, ended = library().free.hk_announce_startup, _threads.Event()

    def update() -> None:
        while not ended.wait(_UPDATE_SECONDS):
            announce(*arguments)

    with contextlib.suppress(RuntimeError):  # the process may start no thread
        _updaters.append((_threads.start(update), ended))
        announce(*arguments)


def end() -> None:
    while _updaters:
        thread_ended, ended = _updaters.pop()
        ended.set()
        thread_ended.wait()
        library().free.hk_announce_startup(None, None, 0, 0, 0, 0)


def note_store(listens: str = "", dials: str = "") -> None:
    """Without an address, it notes that the store is connected."""
    library().free.hk_tool_flight_store(os.fsencode(listens), os.fsencode(dials))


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


def begin_with_store(store: Any, rank: int, size: int) -> None:
    while hasattr(store, "underlying_store"):
        store = store.underlying_store
    place = getattr(store, "port", None) or getattr(store, "path", None) or os.getppid()
    begin(_INIT, str(place), None, rank, size)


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
