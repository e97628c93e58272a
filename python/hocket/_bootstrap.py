# SPDX-License-Identifier: Apache-2.0
"""Creates the first communicator: from the launcher's environment, an id or a store."""

from __future__ import annotations

import contextlib
import ctypes
import math
import os
import tempfile
import time
from collections.abc import Callable
from typing import Any

from . import _clock, _errors, _threads, _values
from ._comm import Comm
from ._handle import Handle
from ._library import Config, Id, check, library


def config(
    timeout: float | None = None,
    init_timeout: float | None = None,
    transport: str | None = None,
    algorithm: str | None = None,
    determinism: str | None = None,
    wire: str | None = None,
    heartbeat_timeout: float | None = None,
    eager_limit: int | None = None,
    site: str | None = None,
) -> Config:
    """hk_config; times in seconds, None: the default."""

    def text(s: str | None) -> bytes | None:
        return None if s is None else s.encode()

    def us(s: float | None) -> int:
        return 0 if s is None else max(int(min(s * 1e6, 2**64 - 1)), 1)

    if eager_limit is not None and not 0 <= eager_limit < 2**63:
        raise _errors.Invalid(f"eager_limit is {eager_limit}: use 0 to 1048576 bytes")
    return Config(
        ctypes.sizeof(Config),
        us(timeout),
        us(init_timeout),
        text(transport),
        text(algorithm),
        None,
        text(determinism),
        text(wire),
        us(math.inf if heartbeat_timeout == 0 else heartbeat_timeout),
        eager_limit or 0,
        text(site),
    )


def _new_id(create: Callable[[int], int]) -> bytes:
    made = Id()
    check(create(ctypes.addressof(made)))
    return bytes(made)


def create_id() -> bytes:
    """128 bytes that one rank makes, gives to the others by any means, and uses itself: the others
    meet at it, once.
    """
    return _new_id(library().hold.hk_id_create)


def create_local_id() -> bytes:
    """Like create_id, but opens no port: all ranks must be on this host."""
    return _new_id(library().hold.id_create_local)


def has_port(made: bytes) -> bool:
    return any(made[4:6])


def without_secret(made: bytes) -> bytes:
    """Returns an id for which other hosts need the secret file.

    Whoever reaches a store can read and replace the id in it. So each rank calls this.
    """
    return made[:-32] + bytes(32)


def meet(
    create: Callable[[int], int],
    errors: dict[int, type[_errors.Error]] = _errors.BY_STATUS,
    meanwhile: Callable[[], float] = lambda: 0.2,
) -> Handle:
    """Runs ``create(address of an hk_comm *)``, which blocks until all ranks are there.

    It does so in a thread, so that Ctrl-C works. ``meanwhile`` is called again and again until
    then, each time after the seconds that it returned.
    """
    at, lib = ctypes.c_void_p(), library()
    raised: list[BaseException] = []

    def body() -> None:
        try:
            check(create(ctypes.addressof(at)), errors)
        except BaseException as e:  # raised again by the caller
            raised.append(e)

    def discard() -> None:
        done.wait()
        if at.value:
            lib.free.hk_comm_abort(at.value)
            lib.free.hk_comm_destroy(at.value)

    done = _threads.start(body)
    try:
        while not done.is_set:
            done.wait(meanwhile())
    except BaseException:  # the bootstrap cannot be cancelled, and may still succeed
        _threads.start(discard)
        raise
    if raised:
        raise raised.pop()
    assert at.value is not None
    return Handle(at.value, errors)


def create_at(at: int, rank: int, ranks: int, made: bytes, settings: Config) -> int:
    """Calls hk_comm_create, for meet(). Returns its status."""
    held = Id.from_buffer_copy(made)
    return int(library().free.hk_comm_create(at, ranks, rank, held, settings))


def create(rank: int, ranks: int, made: bytes, settings: Config) -> Handle:
    """Meets the other ranks at an id of create_id(). Raises BootFailed, naming who is missing."""
    return meet(lambda at: create_at(at, rank, ranks, made, settings))


class _File:
    """A store of one value: a file that rank 0 writes and the others read.

    Only this user can read it: an id contains a secret.
    """

    def __init__(self, path: str) -> None:
        self.path = path

    def set(self, key: str, value: bytes) -> None:
        folder, name = os.path.split(self.path)
        # Nobody can have put a link there, as its name is new.
        made, draft = tempfile.mkstemp(prefix=f"{name}.", dir=folder or ".")
        with open(made, "wb") as f:
            f.write(value)
        os.replace(draft, self.path)  # others never see a part of it

    def get(self, key: str) -> bytes:
        try:
            with open(self.path, "rb") as f:
                return f.read(ctypes.sizeof(Id) + 1)  # a longer file is no id
        except FileNotFoundError:
            return b""


def _create_through(store: Any, rank: int, ranks: int, made: bytes, settings: Config) -> Handle:
    return create(rank, ranks, made if isinstance(store, _File) else without_secret(made), settings)


def _join(rank: int, ranks: int, store: Any, settings: Config, seconds: float) -> Handle:
    """Meets rank 0 at the id that it puts into the store.

    One whose maker has ended is of an earlier job.
    """
    end = _clock.now() + seconds
    old = b""
    while True:
        made = bytes(store.get("hocket/id"))
        if made != old and len(made) == ctypes.sizeof(Id):
            try:
                return _create_through(store, rank, ranks, made, settings)
            except _errors.PeerLost:
                old = made
        if _clock.now() > end:
            where = store.path if isinstance(store, _File) else "the store"
            left = "; an earlier job left what is there: give each job a new one" if made else ""
            why = f"rank 0 has not written to {where} within {seconds:g} s{left}"
            raise _errors.BootFailed(f"rank {rank}: {why}")
        time.sleep(0.01)


def init(
    rank: int | None = None,
    ranks: int | None = None,
    store: Any = None,
    *,
    timeout: float | None = None,
    init_timeout: float | None = None,
    transport: str | None = None,
    algorithm: str | None = None,
    determinism: str | None = None,
    wire: str | None = None,
    heartbeat_timeout: float | None = None,
    eager_limit: int | None = None,
    site: str | None = None,
) -> Comm:
    """Meets the other ranks and returns when all are there.

    Without arguments rank, ranks and rendezvous address come from the environment: hocket run,
    torchrun, mpirun, srun. Otherwise give all of ``rank``, ``ranks`` and, for more than one rank,
    ``store``: a path that all ranks see, best a new one for each job, or an object with
    ``set(key, bytes)`` and a ``get(key)`` that waits for the key (a torch.distributed store).
    With such an object, several hosts need the secret file.

    ``timeout``: seconds, the limit of each operation (default 300); ``init_timeout``: of the
    rendezvous (30); ``heartbeat_timeout``: after which a silent rank fails its peers (0: off).
    ``eager_limit``: bytes up to which a send completes once it is buffered; all ranks must agree.
    The others: hk_config in hocket.h. Raises BootFailed, naming who is missing; Invalid.
    """
    settings = config(
        timeout,
        init_timeout,
        transport,
        algorithm,
        determinism,
        wire,
        heartbeat_timeout,
        eager_limit,
        site,
    )
    if rank is None and ranks is None and store is None:
        lib = library()
        return Comm(meet(lambda at: lib.free.hk_comm_create_env(at, ctypes.addressof(settings))))
    if rank is None or ranks is None or (store is None and ranks > 1):
        raise _errors.Invalid(
            "init: give rank, ranks and store together, "
            "or none of them to take them from the environment"
        )
    if not (
        hasattr(rank, "__index__") and hasattr(ranks, "__index__") and 0 <= rank < ranks < 2**31
    ):
        raise _errors.Invalid(f"init: rank is {rank!r} of {ranks!r}: pass one from 0 to ranks - 1")
    if isinstance(store, (str, os.PathLike)):
        store = _File(os.fspath(store))
    if rank and store is not None:
        seconds = init_timeout or _values.seconds("HOCKET_INIT_TIMEOUT") or 30.0
        return Comm(_join(rank, ranks, store, settings, seconds))
    made = create_id() if ranks > 1 else create_local_id()
    if store is not None:
        store.set("hocket/id", made)
    try:
        return Comm(_create_through(store, rank, ranks, made, settings))
    finally:
        if isinstance(store, _File):
            with contextlib.suppress(FileNotFoundError):
                os.unlink(store.path)
