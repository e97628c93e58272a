# SPDX-License-Identifier: Apache-2.0
"""Creates the backend of a new process group.

A subgroup of a default group that is hocket's derives from it. That takes no message and no order
between groups, except in Gloo's place. Any other group bootstraps through torch's store.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import sys
from datetime import timedelta
from typing import Any, NamedTuple

import torch
import torch.distributed as dist

from .. import _bootstrap, _identity
from .._errors import BootFailed
from .._library import Config
from . import _gloo_settings, _group, _rendezvous, _selection, _tree
from ._errors import BY_STATUS
from ._group import Group, Joined, Options

_encrypted: set[str] = set()  # the names of rendezvous, which subgroups share


class Connected(NamedTuple):
    """As ``pg_options``: the group takes over this communicator."""

    joined: Joined
    is_native: bool


def torch_locals() -> dict[str, Any]:
    """Returns the variables of the torch function that is creating a group.

    torch does not tell a backend about the other backends of its group.
    """
    frame: Any = sys._getframe(1)
    while frame is not None and "backend_config" not in frame.f_locals:
        frame = frame.f_back
    return dict(frame.f_locals) if frame is not None else {}


def _parent(members: list[int]) -> Group | None:
    """Returns the default group's backend, if a group of these ranks can derive from it."""
    if not members or not dist.is_initialized():
        return None
    group = _group.backend_of(dist.group.WORLD)
    usable = group is not None and group._handle.at and group._pid == os.getpid()
    return group if usable else None


def _job_identity(o: Any) -> bytes:
    if o.global_ranks_in_group and dist.is_initialized():
        return _identity.read(dist.get_rank(), dist.get_world_size())
    if dist.is_initialized() or str(o.group_id) != "0":
        return _identity.NONE  # not a default group: it may connect several jobs on purpose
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


def _bootstrap_through_store(o: Any, pg_options: Any) -> Joined:
    settings = settings_of(o.timeout, pg_options)
    made = _bootstrap.create_id() if o.group_rank == 0 else b""
    identity = _job_identity(o)
    is_basic = _rendezvous.is_basic(o.store)

    def join(at: int) -> int:
        nonlocal made
        if is_basic:
            made = _rendezvous.share(o.store, o.group_rank, o.timeout, made)
        made = made or _rendezvous.ask(o.store, o.group_rank, o.timeout, identity)
        return _bootstrap.create_at(at, o.group_rank, o.group_size, made, settings)

    answers = _rendezvous.Answers(o.store, o.group_size, made, identity)
    try:
        handle = _bootstrap.meet(join, BY_STATUS, answers if made and not is_basic else lambda: 0.2)
    except BootFailed as error:
        if answers.refused:
            raise type(error)(f"{error}. Refused: {answers.refused}") from None
        raise
    return handle, hashlib.blake2b(made, digest_size=8).hexdigest()


def derive(parent: Group, ranks: list[int], timeout: timedelta, called: str) -> Joined:
    """Returns a communicator of these ranks of ``parent``.

    In Gloo's place it waits for them, since programs rely on that of Gloo's bootstrap.
    """
    name = parent._rendezvous_name
    if called == "gloo" and _gloo_settings.wants_tls() and name not in _encrypted:
        raise _gloo_settings.unencrypted_parent(parent._rank)
    # No tag: groups of the same ranks are told apart by how many there were before. torch's
    # names would not do, since with use_local_synchronization they differ between ranks.
    handle = parent._handle.group(ranks)
    if called == "gloo" and not _gloo_settings.connects_lazily():
        try:
            handle.set_timeout(timeout.total_seconds())
            _tree.barrier(handle)
        except BaseException:
            handle.destroy(0.0)
            raise
    return handle, name


def connect(o: Any, pg_options: Any, called: str) -> tuple[Joined, bool]:
    """Returns a new communicator, and whether its ranks use the native backend."""
    if isinstance(pg_options, Connected):
        return pg_options
    members = list(o.global_ranks_in_group)
    parent = _parent(members)
    if parent is not None and pg_options is None:
        return derive(parent, members, o.timeout, called), parent.is_native
    _selection.requested()  # a wrong value fails before any rank waits
    with _gloo_settings.applied(o.group_rank) if called == "gloo" else contextlib.nullcontext():
        handle, name = _bootstrap_through_store(o, pg_options)
        if _gloo_settings.is_private():
            _encrypted.add(name)
    try:
        handle.set_timeout(o.timeout.total_seconds())
        return (handle, name), parent.is_native if parent else _selection.use_native(handle, name)
    except BaseException:
        handle.destroy(0.0)
        raise


def is_idle_nccl(backend: str) -> bool:
    """Returns whether this is NCCL on a machine without a GPU, where torch cannot create it."""
    return backend == "nccl" and not torch.cuda.is_available()


def create(o: Any, pg_options: Any = None, called: str = "hocket") -> Any:
    """What torch calls on the members of a new group. ``called`` is the backend's name in Python.

    Raises BootFailed, naming who is missing; Invalid; Unsupported.
    """
    found = torch_locals()
    devices = found["backend_config"].get_device_backend_map() if found else {}
    if is_idle_nccl(devices.get("cuda", "")):
        devices["cuda"] = devices["cpu"]  # so "cpu:hocket,cuda:nccl" runs on any machine
    backends = set(devices.values())
    if "pg" in found and not backends & {"nccl", "xccl"}:
        # torch has chosen the type by name. For "gloo", DDP would cast ours to Gloo's class.
        found["pg"]._set_default_backend(dist.ProcessGroup.BackendType.CUSTOM)
    joined, is_native = connect(o, pg_options, called)
    backend = _new_backend(o, joined, is_native, called, len(backends) > 1)
    if isinstance(backend, Group):
        backend._pg_options = pg_options
    return backend


def _new_backend(o: Any, joined: Joined, is_native: bool, called: str, is_mixed: bool) -> Any:
    if is_native:
        from ._native import NativeBackend

        return NativeBackend(o, joined, called)
    if is_mixed and _group._Beside is not None:
        return _group._Beside(o, joined, called)
    if is_mixed and called == "gloo" and torch.cuda.is_available():
        # This torch would let the Python backend serve the GPU too, so Gloo has to stay.
        joined[0].destroy(0.0)
        return dist.ProcessGroupGloo(o.store, o.group_rank, o.group_size, o.timeout)
    return _group.ProcessGroup(o, joined, called)
