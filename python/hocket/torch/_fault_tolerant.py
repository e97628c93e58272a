# SPDX-License-Identifier: Apache-2.0
"""FaultTolerant: a data-parallel training loop that continues after ranks have died."""

from __future__ import annotations

import contextlib
import io
from collections import Counter
from collections.abc import Iterator
from types import TracebackType
from typing import Any

import torch
import torch.distributed as dist

from .. import _errors, _recovery
from .._comm import Comm
from . import _default_group, _replica_checks
from ._default_group import default_backend, replace_default_group
from ._errors import BY_STATUS
from ._replica import Replica
from ._replica_checks import reject

_UPDATE_BITS = 24  # the low bits of a rank's progress count the optimizer steps since its snapshot
_NO_STATE = 0  # the progress of a new rank
_MAX_RETRIES = 3  # of a step that fails although no rank is lost


def _is_recoverable(error: BaseException) -> bool:
    if isinstance(error, _errors.Error):
        return isinstance(error, (_errors.PeerLost, _errors.Timeout, _errors.Aborted))
    if not isinstance(error, RuntimeError):
        return False
    # A future's callback, as in DDP's hooks, turns an exception into a RuntimeError with its text.
    handle = default_backend()._handle
    try:
        handle.submit_group([]).wait()  # sends nothing, but fails if the communicator is broken
    except _errors.Broken as cause:
        return _is_recoverable(cause) and handle.lib.last_error(handle.at) in str(error)
    return False


class FaultTolerant:
    """Repairs the default process group and the training state after a failure.

        training = hocket.torch.FaultTolerant(model, optimizer, scheduler)
        for step in training.steps(1000):
            with training:
                x, y = training.shard(*global_batch(step))
                loss = loss_function(model(x), y) * training.weight
                ...

    ``objects``: the models, their optimizers, and whatever else has a state_dict() that is equal on
    all ranks. Raises Unsupported for sharded state. See docs/recovery-torch.md.
    """

    def __init__(self, *objects: Any) -> None:
        _replica_checks.check_default_group()
        _replica_checks.check_objects(objects)
        self._replica = Replica(objects)
        _replica_checks.check_replica(self._replica)
        self.weight = 1.0  # the factor for a mean loss over the latest shard()
        self._max_ranks: int = dist.get_world_size()
        self._snapshot_step: int | None = None  # None until this rank has the job's state
        self._failure: BaseException | None = None
        self._blocks = 0  # `with` blocks entered in this iteration
        self._has_started = False
        self._retries: Counter[int] = Counter()  # recoveries that removed no rank, by progress

    def shard(self, *batches: Any) -> Any:
        """Returns this rank's share of a global batch, or a tuple for several, and sets ``weight``.

        A batch is a tensor, or a sequence such as a list of sample indices.
        """
        rank, ranks = dist.get_rank(), dist.get_world_size()
        lengths = sorted({len(batch) for batch in batches})
        if len(lengths) != 1 or lengths[0] < ranks:
            reject(f"shard: the lengths are {lengths}: pass batches of one length, {ranks} or more")
        shares = tuple(batch[rank::ranks] for batch in batches)
        self.weight = len(shares[0]) * ranks / lengths[0]  # DDP divides by the number of ranks
        return shares if len(shares) > 1 else shares[0]

    def __enter__(self) -> None:
        self._blocks += 1
        if self._snapshot_step is None or self._blocks > 1:
            reject("use `with` exactly once in each iteration of steps()")

    def __exit__(self, kind: object, error: BaseException | None, _: TracebackType | None) -> bool:
        if error is not None and _is_recoverable(error):
            self._failure = error
        return self._failure is not None

    def steps(self, stop: int, *, start: int = 0) -> Iterator[int]:
        """Yields the numbers of the steps that this rank must run, from ``start`` to ``stop - 1``.

        After a failure it repeats a number, or skips one whose result another rank has sent. It
        ends when all ranks have finished. Raises NoQuorum if this rank must not continue.
        """
        for name, value in (("stop", stop), ("start", start)):
            _recovery.check_unsigned(f"FaultTolerant: steps: {name}", value, 63 - _UPDATE_BITS)
        if self._has_started:
            reject("steps() was called before: use one loop for the steps of all epochs")
        _replica_checks.check_replica(self._replica)  # a hook may have been added since
        self._has_started = True
        return self._run(start, stop)

    def _run(self, start: int, stop: int) -> Iterator[int]:
        with contextlib.ExitStack() as hooks:
            for hook in self._replica.add_hooks():
                hooks.enter_context(hook)
            self._replica.snapshot()
            if _default_group.must_join():
                _default_group.join()
                with self._catching():
                    self._resume(root=0, is_stale=True)
            else:
                self._snapshot_step = start
            while True:
                if self._failure is not None:
                    self._recover()
                yield from self._run_until_failure(stop)
                if self._failure is None and self._finish():
                    return

    @contextlib.contextmanager
    def _catching(self) -> Iterator[None]:
        try:
            yield
        except _errors.Broken as error:
            if not _is_recoverable(error):
                raise
            self._failure = error

    def _run_until_failure(self, stop: int) -> Iterator[int]:
        assert self._snapshot_step is not None
        for step in range(self._snapshot_step, stop):
            if step == self._snapshot_step and dist.get_world_size() < self._max_ranks:
                with self._catching():
                    self._admit()
                if self._failure is not None:
                    return
            self._blocks = 0
            yield step
            if self._failure is not None:
                return
            if not self._blocks:
                reject("use `with` exactly once in each iteration of steps()")
            # Steps that only accumulate gradients are repeated together with their update.
            if self._replica.is_updated() or step == stop - 1:
                self._replica.snapshot()
                self._snapshot_step = step + 1

    def _admit(self) -> None:
        """Repeats until nobody joins, because a new rank also begins its first step here."""
        while grown := _recovery.admit(default_backend()._handle, self._max_ranks):
            replace_default_group(grown)
            self._resume(root=0, is_stale=False)

    def _finish(self) -> bool:
        """Returns whether all ranks have the final state.

        A rank that fails in the first barrier knows that none has left the second one. So all will
        take part in its recovery.
        """
        comm = Comm(default_backend()._handle)
        with self._catching():
            comm.barrier()
        if self._failure is not None:
            return False
        with self._catching():
            comm.barrier()
        if self._failure is None:
            return True
        with contextlib.suppress(_errors.NoQuorum):  # most ranks have finished and left
            self._recover()
            return False
        return True

    def _progress(self) -> int:
        if self._snapshot_step is None:
            return _NO_STATE
        return (self._snapshot_step + 1 << _UPDATE_BITS) + self._replica.applied_updates

    def _recover(self) -> None:
        while self._failure is not None:
            old, progress = default_backend()._handle, self._progress()
            _default_group.abort_all_groups()
            new, agreement = _recovery.shrink(old, progress)
            replace_default_group(new)
            failure, self._failure = self._failure, None
            self._retries[agreement.most] += new.ranks == old.ranks
            if self._retries[agreement.most] > _MAX_RETRIES:
                raise failure
            if agreement.most == _NO_STATE:
                text = "all ranks that had the training state are lost: restart from a checkpoint"
                reject(text, BY_STATUS[_errors.NoQuorum.status])
            root = agreement.newest if agreement.least < agreement.most else None
            with self._catching():
                self._resume(root, is_stale=progress < agreement.most)

    def _resume(self, root: int | None, is_stale: bool) -> None:
        """Prepares a step on a new group. ``root`` broadcasts its state, if any rank needs it."""
        self._replica.roll_back()
        if root is not None:
            data = self._broadcast_state(root)
            if is_stale:  # only now, as the root may die during the broadcast
                self._load_state(data)
        self._replica.reset_ddp()

    def _broadcast_state(self, root: int) -> memoryview:
        backend, stream = default_backend(), io.BytesIO()
        comm = Comm(backend._handle)
        if comm.rank == root:
            job = (self._snapshot_step, self._max_ranks, backend.is_native)
            torch.save((job, self._replica.state_dict()), stream)
        size = bytearray(stream.tell().to_bytes(8, "little"))
        comm.broadcast(size, root)
        length = int.from_bytes(size, "little")
        data = stream.getbuffer() if comm.rank == root else memoryview(bytearray(length))
        comm.broadcast(data, root)
        return data

    def _load_state(self, data: memoryview) -> None:
        job, state = torch.load(io.BytesIO(data), map_location="cpu", weights_only=False)
        step, self._max_ranks, is_native = job
        if is_native != default_backend().is_native:
            wanted = "native" if is_native else "python"
            reject(f"the job uses the {wanted} backend: set HOCKET_TORCH_BACKEND={wanted}")
        self._replica.load_state_dict(state)
        self._snapshot_step = step
