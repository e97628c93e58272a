# SPDX-License-Identifier: Apache-2.0
"""dist.shrink_group: replaces a group with one of the ranks that the program keeps.

The program names the ranks to exclude, so this needs neither hk_comm_shrink nor its quorum.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any, TypeVar

import torch.distributed as dist

from ... import _errors
from ..._comm import Comm
from ..._handle import Handle
from .. import _patches
from .._errors import Invalid, Timeout
from ..base._behavior import Behavior
from . import _connect
from ._group import Group, Joined, Options, abort_all_groups, backend_of, process_group_of

_SHRINK_DEFAULT, _SHRINK_ABORT = 0, 1  # as torch's
_Backend = TypeVar("_Backend", bound=Group)


def _check(parent: Group, excluded: Sequence[int], flags: int, options: Any) -> None:
    """dist.shrink_group checks the ranks and flags too, but a backend can be called directly."""
    what = f"rank {parent._rank}: shrink_group"
    if not set(excluded) <= set(range(parent._size)) - {parent._rank}:
        raise Invalid(
            f"{what}: ranks_to_exclude is {list(excluded)}: use 0 to {parent._size - 1}, and do "
            "not call it on an excluded rank"
        )
    if flags not in (_SHRINK_DEFAULT, _SHRINK_ABORT):
        raise Invalid(f"{what}: shrink_flags is {flags}: use SHRINK_DEFAULT or SHRINK_ABORT")
    if options is not None and not hasattr(options, "_timeout"):
        raise Invalid(f"{what}: pg_options is {options!r}: pass a hocket.torch.Options, or None")


def _wait_for_members(handle: Handle, timeout: timedelta, what: str) -> None:
    """Keeps a rank from destroying groups in which a slower one still has an operation to finish.

    The loss of a further rank is left to the new group's first operation. Raised here, it could
    leave some ranks with the new group and others with the old one.
    """
    try:
        handle.set_timeout(timeout.total_seconds())
        with contextlib.suppress(_errors.PeerLost, _errors.PeerLeft, _errors.Aborted):
            Comm(handle).barrier()
    except BaseException as error:
        handle.destroy(0.0)
        if isinstance(error, Timeout):
            raise Timeout(f"{what}: pass the same list on all other ranks. {error}") from None
        raise


def shrink(
    parent: Group,
    backend_class: Callable[[Any, Joined, Behavior], _Backend],
    excluded: Sequence[int],
    flags: int,
    options: Any,
) -> _Backend:
    """Returns the backend of the smaller group, when all its ranks have called this."""
    _check(parent, excluded, flags, options)
    _install()
    is_default = dist.is_initialized() and backend_of(dist.group.WORLD) is parent
    if flags == _SHRINK_ABORT:
        parent._handle.abort()
        if is_default:
            abort_all_groups()  # torch does so only after the wait for the other ranks
    kept = sorted(set(range(parent._size)) - set(excluded))
    timeout = getattr(options, "_timeout", None) or parent._timeout
    o = _connect.describe(parent._store, kept.index(parent._rank), len(kept), timeout)
    o.group_id = f"{parent._key}:shrunk"
    o.global_ranks_in_group = [parent._members[rank] for rank in kept] if parent._members else []
    if isinstance(options, Options):
        o.store = dist.PrefixStore(f"shrink/{_connect.digest(kept)}", parent._store)
        joined = _connect.bootstrap(o, options, parent._behavior)
    else:
        joined, options = (parent._handle.group(kept), parent._rendezvous_name), parent._pg_options
        what = f"rank {parent._rank}: shrink_group: ranks_to_exclude is {list(excluded)}"
        _wait_for_members(joined[0], timeout, what)
    if is_default:  # the survivors are the whole job
        _connect.set_parent(joined[0], None, [])
    backend = backend_class(o, joined, parent._behavior)
    backend._pg_options = options
    return backend


def _shrunk_group(original: Callable[..., Any], _name: str) -> Callable[..., Any]:
    def _create_shrunk_process_group(
        backend: Any, remaining_ranks: list[int], metadata: dict[str, Any], is_default: bool
    ) -> Any:
        if not isinstance(backend, Group):
            return original(backend, remaining_ranks, metadata, is_default)
        # The caller makes its table of global ranks from this list.
        remaining_ranks[:] = backend._members or range(backend._size)
        # Groups of the same ranks would get the same name.
        while metadata["new_group_name"] in dist.distributed_c10d._world.pg_names.values():
            metadata["new_group_name"] += "+"
        name = metadata["new_group_name"]
        group = process_group_of(backend, dist.PrefixStore(f"{name}/", metadata["store"]))
        if metadata["bound_device_id"] is not None:
            group.bound_device_id = metadata["bound_device_id"]
        group._set_group_name(name)
        parent_name = metadata["original_group_name"]
        group._set_group_desc("default:shrunken" if is_default else f"{parent_name}:shrunk")
        return group

    return _create_shrunk_process_group


def _always_destroying(original: Callable[..., None], _name: str) -> Callable[..., None]:
    def _cleanup_original_group(group: Any, is_default: bool, *flags: int) -> None:
        if flags and backend_of(group) is not None:  # shrink() has aborted it already
            flags = (_SHRINK_DEFAULT,)
        original(group, is_default, *flags)

    return _cleanup_original_group


@functools.cache
def _install() -> None:
    _patches.apply("shrunk_group", _shrunk_group)
    _patches.apply("shrink_cleanup", _always_destroying)
