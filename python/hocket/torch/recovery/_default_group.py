# SPDX-License-Identifier: Apache-2.0
"""Replaces torch's default process group with one on a given communicator, without a store."""

from __future__ import annotations

import contextlib
import math
import sys
from collections.abc import Callable, Iterator
from typing import NoReturn

import torch.distributed as dist

from ... import _bootstrap, _recovery, _values, _variables
from ..._errors import Broken
from ..._handle import Handle
from ..._library import library
from .._errors import BY_STATUS, Unsupported
from ..backend._connect import Connected, settings_of
from ..backend._group import Group, all_backends, backend_of
from ..base import _gloo_settings
from ..base._behavior import recovery_loops

_has_joined = False


class _NoStore(dist.Store):  # type: ignore[misc]
    """The original store may have died with rank 0. This one fails instead of blocking."""

    def _refuse(self, *_: object) -> NoReturn:
        raise Unsupported(
            "after a recovery the process group has no store: create only hocket groups without "
            "pg_options"
        )

    set = get = add = wait = check = compare_set = delete_key = num_keys = _refuse


_no_store = _NoStore()  # C++ does not keep the Python object alive


def default_backend() -> Group:
    backend = backend_of(dist.group.WORLD)
    assert backend is not None
    return backend


@contextlib.contextmanager
def recovery_loop() -> Iterator[None]:
    """Meanwhile a lost rank fails all operations of its groups, in Gloo's place too."""
    recovery_loops.add(loop := object())
    try:
        for backend in all_backends():
            backend._update_scope()
        yield
    finally:
        recovery_loops.remove(loop)
        for backend in [] if sys.is_finalizing() else all_backends():
            backend._update_scope()


def failure_of(handle: Handle) -> Broken | None:
    """Returns what is known to have broken the communicator. Sends nothing."""
    try:
        if handle.at:
            handle.submit_group([]).wait()
    except Broken as failure:
        return failure
    return None


def finish_collectives() -> list[Broken]:
    """Waits for the collectives of all groups, and returns the failures of the broken ones."""
    handles = [backend._handle for backend in all_backends() if backend._handle.at]
    for handle in handles:
        handle.finish(0.0, collectives=math.inf)
    return [failure for failure in map(failure_of, handles) if failure]


def replace_default_group(handle: Handle) -> None:
    """Destroys all process groups, and creates the default one on ``handle``. Sends nothing."""
    old, name = default_backend(), dist.get_backend()
    timeout, watched = old._timeout, old._buckets is not None
    handle.set_timeout(timeout.total_seconds())
    for backend in all_backends():
        backend._lifetime.close(deliver=False)
    dist.destroy_process_group()
    excepthook = sys.excepthook  # each init_process_group would add a prefix to tracebacks
    dist.init_process_group(
        name,
        store=_no_store,
        rank=handle.rank,
        world_size=handle.ranks,
        timeout=timeout,
        pg_options=Connected((handle, old._rendezvous_name), old.is_native),
    )
    sys.excepthook = excepthook
    if watched:
        default_backend().watch_buckets()


def must_join() -> bool:
    """Returns whether this is a respawned process that the job has not admitted yet."""
    return _values.is_on("HOCKET_JOIN") and not _has_joined


def has_joined() -> bool:
    return _has_joined


def admit(max_ranks: int) -> Handle | None:
    """Returns a larger communicator than the default group's, if processes wait in join()."""
    backend = default_backend()
    with _gloo_settings.translated(backend._behavior, backend._rank) as variables:
        return _recovery.admit(backend._handle, max_ranks, variables)


def join(meanwhile: Callable[[], float] = lambda: 0.2) -> None:
    """Waits until the running job admits this process, and makes that job the default group.

    Calls ``meanwhile`` repeatedly, after the seconds that it has returned.
    """
    global _has_joined
    backend = default_backend()
    config = settings_of(backend._timeout, backend._pg_options)
    with _gloo_settings.translated(backend._behavior, backend._rank) as variables:
        create = _variables.overriding(variables)(library().free.hk_comm_create_env)
        handle = _bootstrap.meet(lambda at: create(at, config), BY_STATUS, meanwhile)
    _has_joined = True
    replace_default_group(handle)
