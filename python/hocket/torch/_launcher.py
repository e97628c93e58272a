# SPDX-License-Identifier: Apache-2.0
"""Lets init_process_group("hocket") start under srun and mpirun, which set none of torch's
variables.

Where torch's env:// rendezvous would fail for lack of them, the ranks create a temporary
communicator, over which rank 0 broadcasts the address of a new TCPStore.
"""

from __future__ import annotations

import ctypes
import functools
import os
import socket
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist

from .. import _bootstrap
from .._comm import Comm
from .._library import library
from . import _patches
from ._errors import BY_STATUS
from .base import _startup
from .recovery._default_group import must_join
from .replacement._replace import _wanted

_TORCH_VARIABLES = ("RANK", "WORLD_SIZE", "MASTER_ADDR", "MASTER_PORT")
_LAUNCHER_VARIABLES = ("SLURM_PROCID", "OMPI_COMM_WORLD_RANK", "PMI_RANK", "PMIX_RANK")
_ENDPOINT_BYTES = 320

Rendezvous = Iterator[tuple[Any, int, int]]


def _listen(comm: Comm) -> tuple[str, socket.socket]:
    """Returns a host name or address at which all ranks reach this one, and a listener there."""
    routes = comm._handle.routes()
    host = "127.0.0.1" if routes.shared_ranks == comm.ranks else routes.address.decode()
    if not host:
        return socket.gethostname(), socket.create_server(("", 0))
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return host, socket.create_server((host, 0), family=family)


def _rendezvous(timeout: timedelta) -> Rendezvous:
    seconds = timeout.total_seconds()
    settings = _bootstrap.config(seconds, seconds, None, None, None)
    create = library().free.hk_comm_create_env
    endpoint = bytearray(_ENDPOINT_BYTES)
    with Comm(_bootstrap.meet(lambda at: create(at, ctypes.byref(settings)), BY_STATUS)) as comm:
        comm.barrier()  # opens the connections whose address _listen reads
        listener = None
        if comm.rank == 0:
            host, listener = _listen(comm)
            endpoint[:] = f"{host} {listener.getsockname()[1]}".encode().ljust(_ENDPOINT_BYTES)
        host, port = comm.broadcast(endpoint).decode().split()
    descriptor = listener.detach() if listener else None
    arguments = host, int(port), comm.ranks, comm.rank == 0, timeout
    try:
        store = dist.TCPStore(*arguments, master_listen_fd=descriptor)
    except NotImplementedError:  # in older releases, the default server takes no descriptor
        store = dist.TCPStore(*arguments, master_listen_fd=descriptor, use_libuv=False)
    yield store, comm.rank, comm.ranks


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


def _with_one_rank(original: Callable[..., Any], name: str) -> Callable[..., Any]:
    keyword, alone = ("group_size", 1) if name == "new_subgroups" else ("ranks", [0])

    @functools.wraps(original)
    def create(*arguments: Any, **keywords: Any) -> Any:
        if not must_join():
            return original(*arguments, **keywords)
        keywords.pop(keyword, None)
        return original(alone, *arguments[1:], **keywords)

    return create


@functools.cache
def _allow_any_subgroup() -> None:
    """Until this process has joined, it is the only member of every group that it creates."""
    _patches.apply("subgroups", _with_one_rank)


def _handle(original: Callable[..., Rendezvous], url: str, **options: Any) -> Rendezvous:
    # A respawned process starts in a group of one rank. The running ranks are past the collectives
    # of the program's set-up, such as DDP's constructor.
    if must_join():
        _allow_any_subgroup()
        return iter([(dist.HashStore(), 0, 1)])
    if (
        url in ("env://", "env:")  # an explicit rank or size is in the query
        and not all(map(os.environ.get, _TORCH_VARIABLES))
        and any(map(os.environ.get, _LAUNCHER_VARIABLES))
        and _is_for_hocket()
    ):
        return _rendezvous(options["timeout"])
    if _is_for_hocket() or _is_for_replaced_gloo():
        return _recorded(original, url, options)
    return original(url, **options)


def _wrap_handlers(handlers: dict[str, Any], _name: str) -> dict[str, Any]:
    for scheme in ("env", "tcp", "file"):
        handlers[scheme] = functools.partial(_handle, handlers[scheme])
    return handlers


def extend_rendezvous() -> None:
    _patches.apply("rendezvous", _wrap_handlers)
