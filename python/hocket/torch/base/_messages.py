# SPDX-License-Identifier: Apache-2.0
"""The backend's own sends and receives on a group. Their tags are below any that Gloo accepts."""

from __future__ import annotations

import ctypes
from typing import Any

from torch import Tensor

from ..._handle import Handle
from ..._library import Options
from ..._request import Request
from ..._tables import CODES

ANY_SOURCE = -1
NO_TIMEOUT = 2**64 - 1
_TAGS_PER_USE = 1 << 20
MONITORED_BARRIER, MONITORED_PRESENCE, SPARSE_ALL_REDUCE = range(3)


class Messages:
    """The messages of one call: the ``number``-th one of that ``use``.

    Tensors are contiguous and on the CPU. Timeout 0 is the communicator's.
    """

    def __init__(self, handle: Handle, use: int, number: int, timeout_us: int = 0) -> None:
        self._handle = handle
        self._options = Options(ctypes.sizeof(Options), timeout_us)
        self._options.tag = -(2**31) + use * _TAGS_PER_USE + number % _TAGS_PER_USE

    def send(self, data: Tensor, peer: int) -> Request:
        return self._submit(self._handle.lib.hold.hk_send, data, peer)

    def receive(self, data: Tensor, peer: int) -> Request:
        return self._submit(self._handle.lib.hold.hk_recv, data, peer)

    def _submit(self, function: Any, data: Tensor, peer: int) -> Request:
        arguments = data.data_ptr(), data.numel() * data.element_size(), CODES["u8"], peer
        options = ctypes.addressof(self._options)
        return self._handle.submit(function, *arguments, options=options, keep=data)
