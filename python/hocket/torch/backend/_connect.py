# SPDX-License-Identifier: Apache-2.0
"""Creates the communicator of a new process group.

A subgroup of a default group that is hocket's derives from it. That takes no message and no order
between groups, except in Gloo's place. Under srun and mpirun, the default group takes the
communicator that has distributed the store's address. Any other group bootstraps through the store.
"""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
import os
import time
from collections.abc import Iterator
from datetime import timedelta
from types import SimpleNamespace
from typing import Any, NamedTuple

import torch.distributed as dist

from ... import _bootstrap, _identity, _variables
from ..._errors import BootFailed, Invalid, Unsupported
from ..._handle import Handle
from ..._library import Config, library
from .._errors import BY_STATUS
from ..base import _gloo_settings, _startup, _tree
from ..base._behavior import Behavior, recovery_loops
from ..extension import _selection
from ..optimization import _switch
from . import _group, _rendezvous
from ._group import Group, Joined, Options

_offered: dict[int, tuple[Joined, _selection.Facts]] = {}  # by the id() of a store


class Connected(NamedTuple):
    """As ``pg_options``: the group takes over this communicator."""

    joined: Joined
    is_native: bool


def describe(store: Any, rank: int, size: int, timeout: timedelta, name: str = "") -> Any:
    """Returns the equivalent of what torch passes for a new group."""
    return SimpleNamespace(
        store=store,
        timeout=timeout,
        group_id=name,
        group_rank=rank,
        group_size=size,
        global_ranks_in_group=[],
    )


def _parent(members: list[int]) -> Group | None:
    """Returns the default group's backend, if a group of these ranks can derive from it."""
    if not members or not dist.is_initialized():
        return None
    group = _group.backend_of(dist.group.WORLD)
    usable = group is not None and group._handle.at and group._pid == os.getpid()
    return group if usable else None


def _is_default(o: Any) -> bool:
    return not dist.is_initialized() and str(o.group_id) == "0"


def _job_identity(o: Any) -> bytes:
    if o.global_ranks_in_group and dist.is_initialized():
        return _identity.read(dist.get_rank(), dist.get_world_size())
    if not _is_default(o):
        return _identity.NONE  # it may connect several jobs on purpose
    return _identity.read(o.group_rank, o.group_size)


def _create_id(o: Any, is_basic: bool, identity: bytes) -> bytes:
    """Opens no port if all ranks are known to be on this host."""
    is_subgroup = bool(o.global_ranks_in_group) and dist.is_initialized()
    job_size = dist.get_world_size() if is_subgroup else o.group_size
    if (
        o.group_size == 1
        or ((is_subgroup or _is_default(o)) and _rendezvous.is_of_local_launch(o.store, job_size))
        or (not is_basic and _rendezvous.are_all_local(o.store, o.group_size, o.timeout, identity))
    ):
        return _bootstrap.create_local_id()
    with _rendezvous.preferring_route_to(o.store):
        return _bootstrap.create_id()


def settings_of(timeout: timedelta, pg_options: Any) -> Config:
    seconds = timeout.total_seconds()
    given = pg_options if isinstance(pg_options, Options) else Options()
    return _bootstrap.config(
        seconds,
        seconds,
        given.transport,
        given.algorithm,
        given.determinism,
        given.wire,
        given.heartbeat_timeout,
    )


def _bootstrap_through_store(
    o: Any, pg_options: Any, behavior: Behavior, flags: int, variables: dict[str, str]
) -> Joined:
    settings = settings_of(o.timeout, pg_options)
    identity = _job_identity(o)
    deadline = time.monotonic() + o.timeout.total_seconds()
    is_basic = _rendezvous.is_basic(o.store)
    made = b""
    if o.group_rank == 0:
        with _variables.overriding(variables):
            made = _create_id(o, is_basic, identity)

    @_variables.overriding(variables)
    def join(at: int) -> int:
        nonlocal made
        if getattr(o, "is_optional", False):
            library().hold.hki_watch_mute()  # this thread runs nothing else
        if is_basic:
            made = _rendezvous.share(o.store, o.group_rank, o.timeout, made)
        elif not made:
            made = _rendezvous.ask(o.store, o.group_rank, o.timeout, identity)
        dials = o.group_rank != 0 and _bootstrap.has_port(made)
        with _rendezvous.preferring_route_to(o.store if dials else None):
            if dials and not is_basic:
                _rendezvous.listen(o.store, o.group_rank, made)
            library().hold.hki_comm_set_bootstrap_flags(flags)
            public = _bootstrap.without_secret(made)
            return _bootstrap.create_at(at, o.group_rank, o.group_size, public, settings)

    answers = _rendezvous.Answers(o.store, o.group_size, made, identity)
    try:
        handle = _bootstrap.meet(join, BY_STATUS, answers if made and not is_basic else lambda: 0.2)
    except (Invalid, Unsupported):
        if o.group_rank == 0 and not is_basic:
            answers.finish()  # the others check their settings only once they have the id
        raise
    except BootFailed as error:
        if answers.refused:
            raise type(error)(f"{error}. Refused: {answers.refused}") from None
        if time.monotonic() >= deadline:
            ms = round(o.timeout.total_seconds() * 1000)
            error.args = (f"{error}{behavior.bootstrap_timeout_suffix.format(ms=ms)}",)
        raise
    return handle, hashlib.blake2b(made, digest_size=8).hexdigest()


def digest(value: object) -> str:
    """Returns a short store key that differs between ranks with different values."""
    return hashlib.blake2b(repr(value).encode(), digest_size=8).hexdigest()


def bootstrap(o: Any, pg_options: Any, behavior: Behavior, flags: int = 0) -> Joined:
    """Returns a communicator that shares nothing with earlier ones."""
    with _gloo_settings.translated(behavior, o.group_rank) as variables:
        return _bootstrap_through_store(o, pg_options, behavior, flags, variables)


def bootstrap_from_launcher(timeout: timedelta, pg_options: Any) -> tuple[Handle, _selection.Facts]:
    """Returns a communicator of all ranks that the launcher has started, for offering()."""
    facts, settings = _selection.own_facts(_switch.is_requested()), settings_of(timeout, pg_options)

    def create(at: int) -> int:
        library().hold.hki_comm_set_bootstrap_flags(facts.flags)
        return int(library().free.hk_comm_create_env(at, settings))

    return _bootstrap.meet(create, BY_STATUS), facts


@contextlib.contextmanager
def offering(store: Any, joined: Joined, facts: _selection.Facts) -> Iterator[None]:
    """Gives the communicator to the default group that uses ``store``, or else destroys it."""
    _offered[id(store)] = joined, facts
    try:
        yield
    finally:
        if _offered.pop(id(store), None):
            joined[0].destroy(0.0)


def derive(parent: Group, ranks: list[int], timeout: timedelta, behavior: Behavior) -> Joined:
    """Returns a communicator of these ranks of ``parent``.

    In Gloo's place it waits for them, since programs rely on that of Gloo's bootstrap.
    """
    if behavior.reads_gloo_variables:
        _gloo_settings.check_tls(parent._rank)
    # No tag: groups of the same ranks are told apart by how many there were before. torch's
    # names would not do, since with use_local_synchronization they differ between ranks.
    handle = parent._handle.group(ranks)
    if behavior.new_group_waits and not recovery_loops and not _gloo_settings.connects_lazily():
        try:
            handle.name_group("", [parent._handle.job_ranks[rank] for rank in ranks])
            handle.set_timeout(timeout.total_seconds())
            _tree.barrier(handle)
        except BaseException:
            handle.destroy(0.0)
            raise
    return handle, parent._rendezvous_name


def set_parent(handle: Handle, parent: Group | None, ranks: list[int]) -> None:
    """Gives it the order of summation of those ranks' group in ``parent``, or of a whole job."""
    numbers = (ctypes.c_int * len(ranks))(*ranks)
    if status := handle.lib.hold.set_parent(handle.at, parent and parent._handle.at, numbers):
        raise handle.error(status)


def connect(o: Any, pg_options: Any, behavior: Behavior) -> tuple[Joined, bool]:
    """Returns a new communicator, and whether its ranks use the native backend."""
    if isinstance(pg_options, Connected):
        return pg_options
    members = list(o.global_ranks_in_group)
    parent = _parent(members)
    if parent is not None and pg_options is None:
        return derive(parent, members, o.timeout, behavior), parent.is_native
    if _is_default(o) and (offer := _offered.pop(id(_rendezvous.innermost(o.store)), None)):
        (handle, name), facts = offer
    else:
        facts = _selection.own_facts(_switch.is_requested())
        handle, name = bootstrap(o, pg_options, behavior, facts.flags)
    try:
        _startup.end()
        handle.set_timeout(o.timeout.total_seconds())
        if parent or _is_default(o):
            set_parent(handle, parent, members)
        if parent:
            return (handle, name), parent.is_native
        is_native, optimizes = _selection.select(handle, name, facts)
        if optimizes:
            _switch.install_together(handle, is_native, _is_default(o), o.timeout.total_seconds())
        return (handle, name), is_native
    except BaseException:
        handle.destroy(0.0)
        raise
