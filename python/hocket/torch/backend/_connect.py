# SPDX-License-Identifier: Apache-2.0
"""Creates the communicator of a new process group.

A subgroup of a default group that is hocket's derives from it. That takes no message and no order
between groups, except in Gloo's place. Any other group bootstraps through torch's store.
"""

from __future__ import annotations

import hashlib
import os
import time
from datetime import timedelta
from types import SimpleNamespace
from typing import Any, NamedTuple

import torch.distributed as dist

from ... import _bootstrap, _identity
from ..._errors import BootFailed, Invalid, Unsupported
from ..._library import Config
from .._errors import BY_STATUS
from ..base import _gloo_settings, _startup, _tree
from ..base._behavior import Behavior, recovery_loops
from ..extension import _selection
from ..optimization import _switch
from . import _group, _rendezvous
from ._group import Group, Joined, Options

_encrypted: set[str] = set()  # the names of rendezvous, which subgroups share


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


def _bootstrap_through_store(o: Any, pg_options: Any, behavior: Behavior) -> Joined:
    settings = settings_of(o.timeout, pg_options)
    made = _bootstrap.create_id() if o.group_rank == 0 else b""
    identity = _job_identity(o)
    deadline = time.monotonic() + o.timeout.total_seconds()
    is_basic = _rendezvous.is_basic(o.store)

    def join(at: int) -> int:
        nonlocal made
        if is_basic:
            made = _rendezvous.share(o.store, o.group_rank, o.timeout, made)
        elif not made:
            made = _rendezvous.ask(o.store, o.group_rank, o.timeout, identity)
            _rendezvous.listen(o.store, o.group_rank, made)
        return _bootstrap.create_at(at, o.group_rank, o.group_size, made, settings)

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


def bootstrap(o: Any, pg_options: Any, behavior: Behavior) -> Joined:
    """Returns a communicator that shares nothing with earlier ones."""
    with _gloo_settings.applied(behavior, o.group_rank):
        handle, name = _bootstrap_through_store(o, pg_options, behavior)
        if _gloo_settings.is_private():
            _encrypted.add(name)
    return handle, name


def derive(parent: Group, ranks: list[int], timeout: timedelta, behavior: Behavior) -> Joined:
    """Returns a communicator of these ranks of ``parent``.

    In Gloo's place it waits for them, since programs rely on that of Gloo's bootstrap.
    """
    name = parent._rendezvous_name
    if behavior.reads_gloo_variables and _gloo_settings.wants_tls() and name not in _encrypted:
        raise _gloo_settings.unencrypted_parent(parent._rank)
    # No tag: groups of the same ranks are told apart by how many there were before. torch's
    # names would not do, since with use_local_synchronization they differ between ranks.
    handle = parent._handle.group(ranks)
    if behavior.new_group_waits and not recovery_loops and not _gloo_settings.connects_lazily():
        try:
            handle.set_timeout(timeout.total_seconds())
            _tree.barrier(handle)
        except BaseException:
            handle.destroy(0.0)
            raise
    return handle, name


def connect(o: Any, pg_options: Any, behavior: Behavior) -> tuple[Joined, bool]:
    """Returns a new communicator, and whether its ranks use the native backend."""
    if isinstance(pg_options, Connected):
        return pg_options
    members = list(o.global_ranks_in_group)
    parent = _parent(members)
    if parent is not None and pg_options is None:
        return derive(parent, members, o.timeout, behavior), parent.is_native
    _selection.requested()  # a wrong value fails before any rank waits
    handle, name = bootstrap(o, pg_options, behavior)
    try:
        _startup.end()
        handle.set_timeout(o.timeout.total_seconds())
        if parent:
            return (handle, name), parent.is_native
        is_native, optimizes = _selection.select(handle, name, _switch.is_requested())
        if optimizes:
            _switch.install_together(handle, is_native, _is_default(o), o.timeout.total_seconds())
        return (handle, name), is_native
    except BaseException:
        handle.destroy(0.0)
        raise
