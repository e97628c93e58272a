# SPDX-License-Identifier: Apache-2.0
"""A reconfigurable process group for torchft, on hocket.

    manager = torchft.Manager(pg=hocket.torchft.ProcessGroupHocket(), ...)

See docs/guides/torchft.md.

Each new quorum aborts and replaces the communicator. If wait(timeout) expires on a send or receive,
the group raises Aborted until the next quorum, so a late checkpoint cannot overwrite weights.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from datetime import timedelta
from typing import Any

try:
    from torchft.process_group import ProcessGroupWrapper
except ImportError as error:
    raise ImportError(
        f"hocket.torchft needs torchft 0.2 or later: pip install 'hocket[torchft]' ({error})"
    ) from error

import torch
import torch.distributed as dist

from ._errors import WaitExpired
from .torch import Options, create_group
from .torch._errors import Aborted, Invalid

__all__ = ["ProcessGroupHocket"]


class _Transfer(dist.Work):  # type: ignore[misc]
    """A send or receive that ends when a wait for it expires.

    torchft's checkpoint transport relies on that: a late message would overwrite live weights.
    """

    def __init__(self, work: Any, on_expiry: Callable[[Exception], None]) -> None:
        super().__init__()
        self._work, self._on_expiry = work, on_expiry

    def wait(self, timeout: timedelta | None = None) -> bool:
        try:
            return bool(self._work.wait(timeout))
        except WaitExpired as error:
            failure = Aborted(f"the group is aborted, because a wait timed out ({error})")
            self._on_expiry(failure)
            raise failure from error

    def is_completed(self) -> bool:
        return bool(self._work.is_completed())

    def get_future(self) -> Any:
        return self._work.get_future()

    def get_future_result(self) -> Any:
        return self._work.get_future_result()


class ProcessGroupHocket(ProcessGroupWrapper):  # type: ignore[misc]
    """Takes the place of torchft.ProcessGroupGloo. Each quorum gets a new communicator.

    ``timeout`` limits each bootstrap and each operation. ``options`` applies to every communicator.
    """

    def __init__(
        self, timeout: timedelta = timedelta(seconds=60), *, options: Options | None = None
    ) -> None:
        if not isinstance(timeout, timedelta) or timeout <= timedelta(0):
            raise Invalid(f"ProcessGroupHocket: timeout is {timeout!r}: pass a positive timedelta")
        if options is not None and not isinstance(options, Options):
            raise Invalid(
                f"ProcessGroupHocket: options is {options!r}: pass a hocket.torch.Options, or None"
            )
        super().__init__(timeout)
        self._pg: Any
        self._options = options
        self._error: Exception | None = None
        # Checks the options and builds the native backend now, while no other replica waits.
        create_group(dist.HashStore(), 0, 1, options=options).shutdown()

    def _create_pg(self, store: dist.Store, rank: int, world_size: int) -> dist.ProcessGroup:
        try:
            group = create_group(
                store, rank, world_size, timeout=self._timeout, options=self._options
            )
        except Exception as error:
            self._error = Aborted(f"rank {rank}: the latest configure failed: {error}")
            raise
        self._error = None
        return group

    def _fail(self, group: dist.ProcessGroup, error: Exception) -> None:
        if self._pg is group:  # an earlier one has been destroyed
            self.abort()
            self._error = error

    def abort(self, errored: bool = True) -> None:
        """Ends the operations of all ranks, and frees the communicator. configure() calls it."""
        group = self._pg
        if group is None:
            return
        if errored:
            self._error = Aborted(f"rank {self._rank}: the group is aborted: call configure")
        super().abort(errored)
        group.shutdown()

    def shutdown(self) -> None:
        """Frees the communicator. Unlike abort(), it lets other ranks finish their operations."""
        group, self._pg = self._pg, None
        if group is not None:
            group.shutdown()

    def errored(self) -> Exception | None:
        """Returns why there is no communicator, after an abort or a failed configure()."""
        return self._error

    @property
    def parent(self) -> dist.ProcessGroup:
        group = self._pg
        if group is not None:
            return group
        if self._error is not None:
            raise Aborted(str(self._error))
        raise Invalid("ProcessGroupHocket: process group not initialized: call configure first")

    def set_timeout(self, timeout: timedelta) -> None:
        super().set_timeout(timeout)
        if (group := self._pg) is not None:
            group._get_backend(torch.device("cpu"))._set_default_timeout(timeout)

    def getBackendName(self) -> str:
        return "torchft-hocket"

    def allreduce(self, tensors: list[Any], opts: Any) -> dist.Work:
        if isinstance(opts, (dist.ReduceOp, dist.ReduceOp.RedOpType)):
            operation, opts = opts, dist.AllreduceOptions()  # the Python backend takes only these
            opts.reduceOp = operation
        return super().allreduce(tensors, opts)

    def send(self, tensors: list[Any], dst_rank: int, tag: int) -> dist.Work:
        group = self.parent
        return _Transfer(group.send(tensors, dst_rank, tag), functools.partial(self._fail, group))

    def recv(self, tensors: list[Any], src_rank: int, tag: int) -> dist.Work:
        group = self.parent
        return _Transfer(group.recv(tensors, src_rank, tag), functools.partial(self._fail, group))
