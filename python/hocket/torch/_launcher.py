# SPDX-License-Identifier: Apache-2.0
"""Lets init_process_group("hocket") start under srun and mpirun, which set none of torch's
variables.

Where torch's env:// rendezvous would fail for lack of them, the ranks first create the default
group's communicator, over which rank 0 sends the address of a new TCPStore.
"""

from __future__ import annotations

import functools
import os
import socket
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist

from .._handle import Handle
from . import _patches
from .backend import _connect
from .base import _startup, _tree
from .diagnosis import _watch
from .recovery import _respawned
from .recovery._default_group import must_join
from .replacement._replace import _wanted
from .trainers import _restart

_TORCH_VARIABLES = ("RANK", "WORLD_SIZE", "MASTER_ADDR", "MASTER_PORT")
_LAUNCHER_VARIABLES = ("SLURM_PROCID", "OMPI_COMM_WORLD_RANK", "PMI_RANK", "PMIX_RANK")
_ENDPOINT_BYTES = 320

Rendezvous = Iterator[tuple[Any, int, int]]


def _listen(handle: Handle) -> tuple[str, socket.socket]:
    """Returns a host name or address at which all ranks reach this one, and a listener there."""
    routes = handle.routes()
    host = "127.0.0.1" if routes.is_loopback else routes.address.decode().removeprefix("::ffff:")
    if not host:
        return socket.gethostname(), socket.create_server(("", 0))
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return host, socket.create_server((host, 0), family=family)


def _start_store(handle: Handle, timeout: timedelta) -> tuple[Any, str]:
    """Returns the store, and a name that is the same on all ranks and new for each store."""
    descriptor = None

    def listen(_requests: list[bytes]) -> bytes:
        """The requests have opened the connections whose address _listen reads."""
        nonlocal descriptor
        host, listener = _listen(handle)
        endpoint = f"{host} {listener.getsockname()[1]} {os.urandom(8).hex()}"
        descriptor = listener.detach()
        return endpoint.encode().ljust(_ENDPOINT_BYTES)

    host, port, name = _tree.ask_root(handle, bytes(_ENDPOINT_BYTES), listen).decode().split()
    arguments = host, int(port), handle.ranks, handle.rank == 0, timeout
    try:
        return dist.TCPStore(*arguments, master_listen_fd=descriptor), name
    except NotImplementedError:  # in older releases, the default server takes no descriptor
        return dist.TCPStore(*arguments, master_listen_fd=descriptor, use_libuv=False), name


def _rendezvous(timeout: timedelta) -> Rendezvous:
    """init_process_group holds this generator until it returns."""
    pg_options = _patches.locals_of("init").get("pg_options")
    handle, facts = _connect.bootstrap_from_launcher(timeout, pg_options)
    try:
        store, name = _start_store(handle, timeout)
    except BaseException:
        handle.destroy(0.0)
        raise
    with _connect.offering(store, (handle, name), facts):
        yield store, handle.rank, handle.ranks


def _is_for_hocket() -> bool:
    """Returns whether the caller is an init_process_group that will use hocket."""
    backend = str(_patches.locals_of("init").get("backend"))
    if backend == "undefined":
        backend = dist.Backend.default_device_backend_map["cpu"]
    return "hocket" in backend


def _is_for_replaced_gloo() -> bool:
    backend = str(_patches.locals_of("init").get("backend"))
    by_default = backend == "undefined" and not torch.cuda.is_available()
    return (by_default or backend == "gloo" or "cpu:gloo" in backend) and _wanted({"cpu": "gloo"})


def _recorded(original: Callable[..., Rendezvous], url: str, options: dict[str, Any]) -> Rendezvous:
    """The stage lasts until the backend has its communicator."""
    _startup.begin_rendezvous(url)
    with _startup.ending(on_success=False):
        results = original(url, **options)
        first = next(results)
    _startup.note_store()
    yield first
    yield from results


def _handle(original: Callable[..., Rendezvous], url: str, **options: Any) -> Rendezvous:
    if must_join():
        return _respawned.rendezvous(url)
    _restart.end_set_up(options.get("timeout") or dist.default_pg_timeout)
    if (
        url in ("env://", "env:")  # an explicit rank or size is in the query
        and not all(map(os.environ.get, _TORCH_VARIABLES))
        and any(map(os.environ.get, _LAUNCHER_VARIABLES))
        and _is_for_hocket()
    ):
        return _rendezvous(options["timeout"])
    is_watched = _watch.is_requested() and _patches.locals_of("init")
    if _is_for_hocket() or _is_for_replaced_gloo() or is_watched:
        return _recorded(original, url, options)
    return original(url, **options)


def _wrap_handlers(handlers: dict[str, Any], _name: str) -> dict[str, Any]:
    for scheme in ("env", "tcp", "file"):
        handlers[scheme] = functools.partial(_handle, handlers[scheme])
    return handlers


def extend_rendezvous() -> None:
    _patches.apply("rendezvous", _wrap_handlers)
