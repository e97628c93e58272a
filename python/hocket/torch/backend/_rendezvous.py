# SPDX-License-Identifier: Apache-2.0
"""How the ranks of a group get the id that rank 0 made: through torch's store.

The store outlives the group, and under torchrun the processes too. So it may hold keys of an
earlier round, whose id leads nowhere. Hence each rank asks under a name that it draws anew, and
reads only what was written for that name.

Another job with the same MASTER_ADDR and MASTER_PORT reaches the same store. So a request carries
the job identity, and rank 0 gives the id only to its own job. Requests are appended to a list:
one of another job cannot overwrite them.

A firewall may leave only the store's port open on rank 0's host. So a rank on another host listens
too, and appends its address to a list that is named after the id. Rank 0 dials those that do not
join.

Rank 0 opens no port if all ranks are on its host. The store's address cannot tell: rank 0 of any
job may call it localhost. So each rank holds an abstract socket while it asks, for rank 0 to find.

A program's own store may have only set, get and wait, which suffice for Gloo. There rank 0 sets one
key, as Gloo's ranks do.
"""

from __future__ import annotations

import _socket  # gevent does not patch it
import contextlib
import ctypes
import hashlib
import logging
import os
import struct
import time
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import torch.distributed as dist

from ... import _threads, _identity
from ..._library import Id, library
from .._errors import BootFailed

_REQUESTS = "hocket/requests"  # the names of all requests, in order
_ID = "hocket/id"  # in a basic store
_DONE = b"done"  # replaces a request that needs no more replies, and those replies
_ADDRESS = struct.Struct(f"<I{ctypes.sizeof(Id)}s")  # a rank, and where it listens
_ABSENT = b"absent"  # no key has this value
_FINISH_SECONDS = 5.0
_LOCAL_SECONDS = 1.0  # how long rank 0 waits to learn whether all ranks are on its host
_REFUSED_SECONDS = 2.0  # how long a refused rank waits for its own rank 0 to use the same store
_used: set[tuple[bytes, int]] = set()  # ids that this process has used, and as which rank


def innermost(store: Any) -> Any:
    while isinstance(store, dist.PrefixStore):
        store = store.underlying_store
    return store


def _is_builtin(store: Any) -> bool:
    return type(innermost(store)) in (dist.TCPStore, dist.FileStore, dist.HashStore)


def _read(store: Any, key: str) -> bytes:
    """Returns the value, or b"" if there is none. A TCPStore's get alone takes two round trips."""
    if not _is_builtin(store):
        return bytes(store.get(key)) if store.check([key]) else b""
    value = bytes(store.compare_set(key, _ABSENT, _ABSENT))
    return b"" if value == _ABSENT else value


def _write(store: Any, values: dict[str, bytes]) -> None:
    if values and _is_builtin(store):
        store.multi_set(list(values), list(values.values()))
        return
    for key, value in values.items():
        store.set(key, value)


class _Requests:
    """Reads the list of requests, and each request once."""

    def __init__(self, store: Any, ranks: int) -> None:
        self._store, self._bytes_read = store, 0
        self._recent = 4 * ranks + 1024  # requests to read; older ones are of earlier rounds

    def new(self) -> dict[str, bytes]:
        """Returns the job identity of each new request that needs a reply, by name."""
        listed = _read(self._store, _REQUESTS)
        names = listed[self._bytes_read :].decode().split()[-self._recent :]
        self._bytes_read = len(listed)
        keys = [f"hocket/request/{name}" for name in names]
        in_one = keys and _is_builtin(self._store)
        peers = map(bytes, self._store.multi_get(keys) if in_one else map(self._store.get, keys))
        return {name: peer for name, peer in zip(names, peers) if peer != _DONE}


def _pauses() -> Iterator[float]:
    """Yields the seconds between rank 0's polls."""
    pause = 0.0005
    while True:
        yield (pause := min(pause * 1.25, 0.05))


def _socket_name(request: str) -> str:
    return f"\0hocket-request-{request}"


@contextlib.contextmanager
def _marked_local(request: str) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # then rank 0 opens a port
            marker = _socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)
            stack.callback(marker.close)
            marker.bind(_socket_name(request))
        yield


def _is_local(request: str) -> bool:
    """Returns whether the process that asks is alive, and in this network namespace."""
    with contextlib.suppress(OSError):
        with contextlib.closing(_socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)) as probe:
            probe.connect(_socket_name(request))
            return True
    return False


def are_all_local(store: Any, ranks: int, limit: timedelta, identity: bytes) -> bool:
    """Returns, on rank 0, whether all other ranks soon ask from this host."""
    deadline = time.monotonic() + min(_LOCAL_SECONDS, limit.total_seconds() / 10)
    requests, missing, pauses = _Requests(store, ranks), ranks - 1, _pauses()
    while True:
        own = [n for n, peer in requests.new().items() if not _identity.conflict(identity, peer)]
        if not all(map(_is_local, own)):
            return False
        missing -= len(own)
        if missing <= 0 or time.monotonic() >= deadline:
            return missing <= 0
        _threads.sleep(next(pauses))


def is_of_local_launch(store: Any, ranks: int) -> bool:
    """Returns whether this is the store of a job of ``ranks`` that a launcher runs on one host."""
    tcp, get = innermost(store), os.environ.get
    return (
        isinstance(tcp, dist.TCPStore)
        and get("MASTER_PORT") == str(tcp.port)
        and get("LOCAL_WORLD_SIZE") == get("WORLD_SIZE") == str(ranks)
        and bool(get("TORCHELASTIC_RUN_ID") or get("HOCKET_LAUNCH"))  # not set by a script
    )


def _route_to(store: Any) -> tuple[bytes, bytes] | tuple[None, None]:
    """Returns this host's address on the way to a TCPStore, and the store's. Sends nothing."""
    if isinstance(tcp := innermost(store), dist.TCPStore):
        with contextlib.suppress(OSError):
            found = _socket.getaddrinfo(tcp.host.encode(), tcp.port, 0, _socket.SOCK_DGRAM)
            for family, kind, _, _, address in found:
                with contextlib.suppress(OSError):
                    with contextlib.closing(_socket.socket(family, kind)) as probe:
                        probe.connect(address)
                        return probe.getsockname()[0].encode(), probe.getpeername()[0].encode()
    return None, None


@contextlib.contextmanager
def preferring_route_to(store: Any) -> Iterator[None]:
    """Ids that this thread creates or joins then lead to the store's network first."""
    set_store, route = library().hold.hki_rendezvous_set_store, _route_to(store)
    try:
        set_store(*route)
        yield
    finally:
        set_store(None, None)


def is_basic(store: Any) -> bool:
    """Returns whether the store lacks a method that ask() and Answers need."""
    if _is_builtin(store):
        return False
    key = f"hocket/probe/{os.urandom(8).hex()}"
    try:
        store.append(key, "1")
        store.check([key])
        store.delete_key(key)
    except RuntimeError:  # which NotImplementedError is, too
        return True
    return False


def share(store: Any, rank: int, limit: timedelta, made: bytes) -> bytes:
    """Returns the id that rank 0 passes as ``made``, through a basic store."""
    if rank == 0:
        store.set(_ID, made)
        return made
    deadline = time.monotonic() + limit.total_seconds()
    store.wait([_ID], limit)
    while (made := bytes(store.get(_ID)), rank) in _used:  # of an earlier group with this store
        if time.monotonic() >= deadline:
            raise BootFailed(
                f"rank {rank}: rank 0 has not created the group in {limit.total_seconds():g} s: "
                "check that it runs, or raise the timeout"
            )
        _threads.sleep(0.05)
    _used.add((made, rank))
    return made


def _addresses_key(made: bytes) -> str:
    return f"hocket/addresses/{hashlib.blake2b(made, digest_size=8).hexdigest()}"


def listen(store: Any, rank: int, made: bytes) -> None:
    """Lets rank 0 connect to this rank, which must join at once."""
    address = Id()
    if library().free.hki_id_listen_back(made, rank, ctypes.addressof(address)):
        store.append(_addresses_key(made), _ADDRESS.pack(rank, bytes(address)))


def ask(store: Any, rank: int, limit: timedelta, identity: bytes = _identity.NONE) -> bytes:
    """The id, for all ranks but 0. Raises what the store does when the limit passes, and
    BootFailed if the store is another job's.
    """
    while True:
        name = os.urandom(8).hex()
        request, reply, place = (f"hocket/{kind}/{name}" for kind in ("request", "reply", "id"))
        with _marked_local(name):
            store.set(request, identity)
            store.append(_REQUESTS, f"{name} ")
            store.wait([reply], limit)
        answer = _read(store, reply)
        made = answer[len(identity) :]
        conflict = _identity.conflict(identity, answer[: len(identity)])
        if conflict and not _appears(store, place, min(_REFUSED_SECONDS, limit.total_seconds())):
            raise BootFailed(f"rank {rank}: torch's store is in use by {conflict}")
        made = made or bytes(store.get(place))
        # Unlike a deletion, this waits for no round trip. A missing request would block rank 0.
        _write(store, dict.fromkeys((reply, place, request), _DONE))
        if (made, rank) not in _used:
            _used.add((made, rank))
            return made
        # Rank 0 has not yet noticed that the round is over which this rank has left already.


def _appears(store: Any, key: str, seconds: float) -> bool:
    deadline = time.monotonic() + seconds
    try:
        while not store.check([key]):
            if time.monotonic() >= deadline:
                return False
            _threads.sleep(0.05)
    except RuntimeError:  # the other job has ended, and its store with it
        return False
    return True


class Answers:
    """Rank 0's part. To be called again and again until all ranks have come."""

    def __init__(
        self, store: Any, ranks: int, made: bytes, identity: bytes = _identity.NONE
    ) -> None:
        self._store, self._made, self._identity = store, made, identity
        self._requests = _Requests(store, ranks)
        self._address_bytes = 0  # that were read
        self._peers = ranks - 1
        self._given: list[str] = []  # the requests that got the id
        self._pauses = _pauses()
        self.refused = ""  # the last other job that asked

    def _answer(self, name: str, peer: bytes, replies: dict[str, bytes]) -> None:
        conflict = _identity.conflict(self._identity, peer)
        if not conflict:
            replies[f"hocket/id/{name}"] = self._made  # another job may replace the reply
            self._given.append(f"hocket/request/{name}")
        elif conflict != self.refused:
            self.refused = conflict
            logging.getLogger("hocket").warning("hocket: rank 0 refused a rank of %s", conflict)
        replies[f"hocket/reply/{name}"] = self._identity + (b"" if conflict else self._made)

    def _read_addresses(self) -> None:
        entries = _read(self._store, _addresses_key(self._made)) if self._given else b""
        while self._address_bytes + _ADDRESS.size <= len(entries):
            rank, address = _ADDRESS.unpack_from(entries, self._address_bytes)
            self._address_bytes += _ADDRESS.size
            if 0 < rank <= self._peers:
                library().free.hki_id_add_back(self._made, rank, address)

    def __call__(self) -> float:
        """Answers those who have asked since. Returns the seconds to wait until the next call."""
        self._read_addresses()
        replies: dict[str, bytes] = {}
        for name, peer in self._requests.new().items():
            self._answer(name, peer, replies)
        _write(self._store, replies)
        return next(self._pauses)

    def finish(self) -> None:
        """Goes on for a moment after rank 0 has failed, until all ranks have read the id."""
        deadline = time.monotonic() + _FINISH_SECONDS
        while time.monotonic() < deadline and (
            len(self._given) < self._peers or any(self._store.get(k) != _DONE for k in self._given)
        ):
            _threads.sleep(self())
