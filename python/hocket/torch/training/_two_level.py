# SPDX-License-Identifier: Apache-2.0
"""Sums in three phases: within each host on any backend, the shards between hosts on hocket, and
back within each host.

NCCL needs the same order of calls on all ranks, and callbacks run in an order that depends on
timing. So only the caller issues the phases within a host: the first when it starts a reduction,
and the last when it waits for it. All ranks must wait at the same points.

On an accelerator, all work is ordered on one side stream. A call of NCCL then blocks neither the
CPU nor the stream of the backward pass. A wait for any other backend blocks, so a Continuation
does that, and issues the second phase.
"""

from __future__ import annotations

import contextlib
import functools
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._errors import Aborted, Error, PeerLeft
from ..backend._group import Part, unwrapped
from ._continuations import Continuation
from ._side_stream import SideStream

_POLL_SECONDS, _CHECK_SECONDS = 2e-5, 0.1
_DEATH_SECONDS = 1.0  # a dying process closes its sockets before it is gone
Step = Callable[[], Any]


def is_nccl(backend: Any) -> bool:
    return isinstance(backend, getattr(dist, "ProcessGroupNCCL", ()))


class TwoLevel:
    """``intra`` has the ranks of this host. The first ``shards`` of them own a shard each, and
    ``inter`` has the owners of this rank's shard. It is a backend of hocket's that nothing else
    uses, or None if there is nothing to sum.

    ``check`` raises if a rank has failed. Without it, a wait for a dead rank of this host lasts as
    long as the backend of ``intra`` lets it.
    """

    def __init__(self, intra: Any, inter: Any, shards: int, check: Step | None = None) -> None:
        self.intra, self.inter, self._shards, self._check = intra, inter, shards, check
        self._size: int = intra.size() if intra else 1
        self._rank: int = intra.rank() if intra else 0
        self._stream = SideStream()

    @contextlib.contextmanager
    def _phase(self, device: torch.device, *, after_current: bool) -> Iterator[Any]:
        """Yields the side stream. An error that follows from a rank's death names that rank."""
        try:
            with self._stream.enter(device, after_current=after_current) as stream:
                yield stream
        except RuntimeError as error:
            if self._check and self.intra:
                self.intra.abort()  # NCCL's kernels would wait for good, and block the context
            if isinstance(error, (PeerLeft, Aborted)) or not isinstance(error, Error):
                deadline = time.monotonic() + _DEATH_SECONDS
                self._poll(lambda: time.monotonic() > deadline)
            raise

    def _reduce_scatter(self, output: Tensor, source: Tensor, works: list[Any]) -> Tensor:
        works.append(self.intra._reduce_scatter_base(output, source))
        return output

    def _sum_on_host(self, tensor: Tensor, works: list[Any]) -> tuple[Tensor | None, Step]:
        """Returns this rank's shard of the sum, and a function that gathers all into ``tensor``.

        The shard is valid after the Works that it appends.
        """
        length = -(-len(tensor) // self._shards)
        padding = length * self._shards - len(tensor)
        padded = torch.cat([tensor, tensor.new_zeros(padding)]) if padding else tensor
        shards = padded.split(length)
        if self._size > self._shards:  # NCCL's reduce_scatter would give each rank a shard
            works += [self.intra.reduce(shard, owner) for owner, shard in enumerate(shards)]
        own = shards[self._rank] if self._rank < self._shards else None
        if self._size == self._shards > 1:
            own = self._reduce_scatter(tensor.new_empty(length), padded, works)

        def gather() -> None:
            if self._size > self._shards:
                for owner, shard in enumerate(shards):
                    self.intra.broadcast(shard, owner).wait()
            elif self._size > 1:
                self.intra._allgather_base(padded, own).wait()
            if padding:
                tensor.copy_(padded[: len(tensor)])

        return own, gather

    def _between_hosts(
        self, device: torch.device, works: list[Any], issue: Callable[[Any], Any]
    ) -> Any:
        """Calls ``issue`` with a backend, after the Works. Returns what ``_finish`` waits for."""

        def wait() -> None:
            with self._stream.enter(device, after_current=False):
                for work in works:
                    work.wait()

        def issue_on_stream(inter: Any) -> Any:
            with self._stream.enter(device, after_current=False):
                return issue(inter)

        if not self.inter:
            return Reduction(wait)
        if works and not is_nccl(unwrapped(self.intra._get_backend(device))):
            return Continuation(self.inter, wait, issue_on_stream)
        wait()
        return issue(self.inter)

    def average(self, tensor: Tensor, ranks: int) -> Reduction:
        """Starts to average in place, with the compression that ``inter`` has by default."""
        works: list[Any] = []
        with self._phase(tensor.device, after_current=True):
            shard, gather = self._sum_on_host(tensor.div_(ranks), works)  # or it could overflow
            work = self._between_hosts(tensor.device, works, lambda inter: inter.allreduce([shard]))
        return Reduction(functools.partial(self._finish, [tensor], work, [gather]))

    def reduce_parts(
        self, parts: Sequence[Part], options: Any, hosts: Sequence[Sequence[int]]
    ) -> Reduction:
        """Is a backend's ``_reduce_parts``. ``inter`` is in the order of ``hosts``.

        A reduce_scatter needs equal hosts, and has no last phase.
        """
        ranks = sum(map(len, hosts))
        across: list[Part] = []
        steps: list[Step] = []
        works: list[Any] = []
        with self._phase(parts[0].input.device, after_current=True):
            for part in parts:
                if options.reduceOp == dist.ReduceOp.AVG:  # which then divides by the hosts
                    part.input.div_(ranks / len(hosts))
                if len(part.input) > len(part.output):
                    blocks = part.input.view(ranks, -1)
                    by_owner = torch.cat([blocks[r] for owned in zip(*hosts) for r in owned])
                    summed = by_owner.new_empty(len(by_owner) // self._shards)
                    self._reduce_scatter(summed, by_owner, works)
                    across.append(part._replace(input=summed))
                    continue
                shard, gather = self._sum_on_host(part.output, works)
                if shard is not None:
                    across.append(Part(shard, shard, part.wire))
                steps.append(gather)
                if part.targets:
                    sources = part.output.split([len(target) for target in part.targets])
                    steps.append(functools.partial(torch._foreach_copy_, part.targets, sources))
            work = self._between_hosts(
                parts[0].input.device,
                works,
                lambda inter: inter._reduce_parts(across, *across[0][:2], options),
            )
        return Reduction(functools.partial(self._finish, [p.input for p in parts], work, steps))

    def _finish(self, inputs: Sequence[Tensor], work: Any, steps: Sequence[Step]) -> None:
        """Blocks until the hosts have exchanged their shards. Then runs the last steps.

        The side stream reads the inputs, so they must not return to the allocator before this.
        """
        device = inputs[0].device
        with self._phase(device, after_current=False) as stream:
            if isinstance(work, Continuation):
                self._poll(work.is_done)
                work = work.result()
            if self.inter:
                self._poll(work.is_completed)
            work.wait()
            for step in steps:
                step()
            if stream is None or not steps:
                return
            self._poll((event := stream.record_event()).query)
        torch.accelerator.current_stream(device).wait_event(event)

    def _poll(self, is_done: Callable[[], bool]) -> None:
        check_time = time.monotonic() + _CHECK_SECONDS
        while self._check and not is_done():
            time.sleep(_POLL_SECONDS)
            if time.monotonic() > check_time:
                self._check()
                check_time = time.monotonic() + _CHECK_SECONDS


class Reduction:
    """Stands in for a Work."""

    def __init__(self, finish: Step) -> None:
        self._finish: Step | None = finish

    def wait(self) -> None:
        if self._finish:
            self._finish()
            self._finish = None
