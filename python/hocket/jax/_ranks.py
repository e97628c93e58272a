# SPDX-License-Identifier: Apache-2.0
"""Creates one rank for each local device, and gives it to the handler."""

from __future__ import annotations

import atexit
import ctypes
import functools
import os
import re
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from .. import _bootstrap, _errors, _exit, _handle, _identity, _uncaught, _values
from .._library import Config, check, library
from . import _private

_XLA_TIMEOUT_S = 1800
_ID_TIMEOUT_MS = 300_000
_ID_KEY = "hocket/id"


@functools.cache
def _detach_at_exit() -> None:
    _handle.exit_hooks.append(library().free.hki_xla_detach)
    atexit.register(library().hold.hki_flight_files_defer)


def _config() -> Config:
    flags = re.findall(r"xla_cpu_collective_timeout_seconds=(\d+)", os.getenv("XLA_FLAGS", ""))
    seconds = int(flags[-1]) if flags else _XLA_TIMEOUT_S
    given = _values.getenv("HOCKET_TIMEOUT")
    return _bootstrap.config(None if given else seconds)


def _create(ranks: list[int], total: int) -> Any:
    comms, config = (ctypes.c_void_p * len(ranks))(), _config()
    store, process, processes = _private.coordinator()
    if processes == 1:
        check(library().free.hk_comm_create_local_config(comms, total, config))
        return comms
    # Under `hocket run --nodes`, another job's node may have reached the coordinator.
    own = _identity.read(process, processes) if "HOCKET_COMMAND" in os.environ else _identity.NONE
    if process == 0:
        store.key_value_set_bytes(_ID_KEY, own + _bootstrap.create_id())
    entry = store.blocking_key_value_get_bytes(_ID_KEY, _ID_TIMEOUT_MS)
    first, job = entry[: len(own)], _bootstrap.without_secret(entry[len(own) :])
    if _identity.NONE not in (own, first) and (conflict := _identity.conflict(own, first)):
        raise _errors.BootFailed(f"process {process}: JAX's coordinator is in use by {conflict}")

    def join(index: int) -> None:
        at = ctypes.addressof(comms) + index * ctypes.sizeof(ctypes.c_void_p)
        check(_bootstrap.create_at(at, ranks[index], total, job, config))

    with ThreadPoolExecutor(len(ranks)) as pool:
        list(pool.map(join, range(len(ranks))))
    if process == 0:
        store.key_value_delete(_ID_KEY)
    _uncaught.watch()
    _exit.install()
    return comms


def attach(client: Any) -> None:
    """Replaces the ranks of an earlier client, if any. All processes call it."""
    _detach_at_exit()
    library().free.hki_xla_detach()
    local = [device.id for device in client.local_devices()]
    process_of = dict(sorted((device.id, device.process_index) for device in client.devices()))
    table = _permanent_array(tuple(value for entry in process_of.items() for value in entry))
    comms = _create([list(process_of).index(device) for device in local], len(process_of))
    for device, comm in zip(local, comms):
        library().free.hki_xla_attach(device, comm, table)


@functools.cache
def _permanent_array(values: tuple[int, ...]) -> Any:
    return (ctypes.c_int * len(values))(*values)
