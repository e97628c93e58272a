# SPDX-License-Identifier: Apache-2.0
"""Bootstraps a collective group through the key-value store of Ray's GCS."""

from __future__ import annotations

import os
from typing import Any

import ray
from ray.experimental import internal_kv

from .._bootstrap import init
from .._comm import Comm
from .._errors import BootFailed

_KV_NAMESPACE = "hocket"
_joined: dict[bytes, bytes] = {}  # for each prefix, the key of the group that this process joined


class _Store:
    """Holds the id of one group. As for named actors, the Ray namespace scopes its name.

    Each id has a key of its own. Ranks can destroy a group and reuse its name before its rank 0 has
    deleted the id, and must then neither read the old id nor lose the new one.
    """

    def __init__(self, group_name: str) -> None:
        self.prefix = repr((ray.get_runtime_context().namespace, group_name)).encode()
        self.key = self.prefix + os.urandom(8).hex().encode()

    def set(self, _: str, value: bytes) -> None:
        # A rank 0 that died during bootstrap has left its id.
        internal_kv._internal_kv_del(self.prefix, del_by_prefix=True, namespace=_KV_NAMESPACE)
        internal_kv._internal_kv_put(self.key, value, namespace=_KV_NAMESPACE)

    def get(self, _: str) -> bytes:
        for key in internal_kv._internal_kv_list(self.prefix, namespace=_KV_NAMESPACE):
            if key != _joined.get(self.prefix):
                self.key = key
                return internal_kv._internal_kv_get(key, namespace=_KV_NAMESPACE) or b""
        return b""

    def delete(self) -> None:
        internal_kv._internal_kv_del(self.key, namespace=_KV_NAMESPACE)


def connect(rank: int, ranks: int, group_name: str, options: dict[str, Any]) -> Comm:
    """Returns the group's communicator. ``options`` are those of hocket.init."""
    store = _Store(group_name)
    try:
        comm = init(rank, ranks, store, **options)
    except BootFailed as error:
        raise BootFailed(f"collective group {group_name!r}: {error}") from None
    finally:
        if rank == 0:
            store.delete()
    _joined[store.prefix] = store.key
    return comm
