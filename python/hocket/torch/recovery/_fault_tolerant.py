# SPDX-License-Identifier: Apache-2.0
"""FaultTolerant: a data-parallel training loop that continues after ranks have died.

Rank 0 decides when the loop has ended. If it dies before that, a survivor becomes rank 0 and can
save the model. While there is room, the job looks for new processes after each snapshot.

Also under HOCKET_REPLACE=gloo, a dead rank fails all operations of its groups while the loop runs,
and new_group does not wait. gloo:cpu is refused, because its Gloo group cannot shrink.
"""

from __future__ import annotations

import array
import contextlib
import os
from collections import Counter
from collections.abc import Callable, Iterator
from types import TracebackType
from typing import Any, NoReturn

import torch
import torch.distributed as dist
from torch.optim.optimizer import register_optimizer_step_pre_hook

from ... import _errors, _recovery, _values
from ..._comm import Comm
from ..._library import library
from .._errors import BY_STATUS
from ..backend._group import abort_all_groups, all_backends
from ..diagnosis._checksums import Ranks
from ..extension._build_lock import report
from ..optimization import _switch
from . import (
    _accelerate,
    _cancelled_work,
    _ddp_reset,
    _default_group,
    _distributed_sampler,
    _leaving,
    _replica_checks,
    _sampler,
    _schedulers,
    _state_transfer,
    _stream,
)
from ._checkpoints import Checkpoints, together
from ._comparison import Comparison
from ._default_group import default_backend, failure_of, replace_default_group
from ._job_settings import JobSettings
from ._notice import Notice
from ._replica import Replica, _unsynchronized
from ._replica_checks import reject
from ._replica_state import ReplicaState

_STEP_BITS = 39
_NO_STATE = 0  # the progress of a new rank
_MAX_RETRIES = 3  # of a step that fails although no rank is lost
_JOIN_POLL_SECONDS = 0.05
_VERDICT_TAG = 1  # of its communicator, to tell it from the program's subgroups
_STALE_GROUP_TEXTS = ("communicator has been destroyed", "not initialized in the world group map")


def _is_recoverable(error: BaseException) -> bool:
    if isinstance(error, _errors.Error):
        return isinstance(error, (_errors.PeerLost, _errors.Timeout, _errors.Aborted))
    if not isinstance(error, RuntimeError):
        return False
    # A future's callback, as in DDP's hooks, turns an exception into a RuntimeError with its text.
    for handle in (backend._handle for backend in all_backends()):
        if (cause := failure_of(handle)) and handle.lib.last_error(handle.at) in str(error):
            return _is_recoverable(cause)
    return False


def _weight(share: int, batch: int) -> float:
    return share * int(dist.get_world_size()) / batch  # DDP divides by the number of ranks


class FaultTolerant:
    """Repairs the default process group and the training state after a failure.

        training = hocket.torch.FaultTolerant(model, optimizer, scheduler)
        for step in training.steps(1000):
            with training:
                x, y = training.shard(*global_batch(step))
                loss = loss_function(model(x), y) * training.weight
                ...

    ``objects``: the models, their optimizers, and whatever else has a state_dict() that is equal on
    all ranks. A failure rolls them back to a snapshot, which is taken every ``snapshot_every``
    steps. ``on_recovery()`` runs on all ranks whenever the default group has been replaced. The job
    admits new ranks up to ``max_ranks``, by default its first size. Raises Unsupported for sharded
    state.

    ``checkpoint`` is a folder that names the run, and need not be shared. The loop resumes from the
    newest checkpoint on any host. It saves every ``checkpoint_every`` steps or else about once a
    minute, on a notice, and at its end. See docs/guides/recovery-pytorch.md.
    """

    def __init__(
        self,
        *objects: Any,
        snapshot_every: int = 1,
        on_recovery: Callable[[], object] | None = None,
        max_ranks: int | None = None,
        checkpoint: str | os.PathLike[str] | None = None,
        checkpoint_every: int | None = None,
    ) -> None:
        _replica_checks.check_default_group()
        _replica_checks.check_objects(objects)
        if not isinstance(snapshot_every, int) or snapshot_every < 1:
            reject(f"snapshot_every is {snapshot_every!r}: pass a number of steps, 1 or more")
        if on_recovery is not None and not callable(on_recovery):
            reject(f"on_recovery is {on_recovery!r}: pass a function without arguments")
        if checkpoint is not None and not (
            isinstance(checkpoint, (str, os.PathLike)) and checkpoint
        ):
            reject(f"checkpoint is {checkpoint!r}: pass the name of a folder")
        if (every := checkpoint_every) is not None:
            if not (checkpoint and isinstance(every, int) and every > 0):
                reject(f"checkpoint_every is {every!r}: pass 1 or more steps, and checkpoint too")
        self._checkpoints = Checkpoints(checkpoint, every) if checkpoint else None
        self._sampler: _sampler.ElasticBatchSampler | None = None
        self._stream: _stream.Stream | None = None
        self._first_ranks: int = dist.get_world_size()
        self._max_ranks = self._first_ranks if max_ranks is None else max_ranks
        _recovery.check_unsigned("FaultTolerant: max_ranks", self._max_ranks)
        self._max_ranks = int(self._max_ranks)
        if self._max_ranks < self._first_ranks:
            reject(f"max_ranks is {max_ranks}: pass the job's size, {self._first_ranks}, or more")
        self._replica = Replica(objects)
        _replica_checks.check_replica(self._replica)
        _state_transfer.check(self._replica)
        self._snapshot_every, self._on_recovery = snapshot_every, on_recovery
        self._settings, self._notice = JobSettings(), Notice()
        self._settings.require("the number of arguments", len(objects), of_run=True)
        self._settings.require("saving of checkpoints", "on" if checkpoint else "off")
        self._settings.add("snapshot_every", self, "_snapshot_every")
        for number, outer in enumerate(self._replica.local_sgd, 1):
            self._settings.add_local_sgd(number, outer)
        self._is_past_snapshot = False  # a step has run since
        self.weight = 1.0  # the factor for a mean loss over the latest share
        self._snapshot_step: int | None = None  # None until this rank has the job's state
        self._failure: BaseException | None = None
        self._blocks = 0  # `with` blocks entered in this iteration
        self._has_started = self._has_resumed = self._has_updated = self._was_last = False
        self._retries: Counter[int] = Counter()  # recoveries that removed no rank, by progress

    def shard(self, *batches: Any) -> Any:
        """Returns this rank's share of a global batch, or a tuple for several, and sets ``weight``.

        A batch is a tensor, a sequence such as a list of sample indices, or a dictionary of those.
        """
        shares = self._divide(batches, lambda values: values is batches, self._max_ranks)
        return shares if len(shares) > 1 else shares[0]

    def _divide(self, batch: Any, is_row: Callable[[Any], bool], least: int) -> Any:
        """A rank for which no sample is left gets the first one, with a weight of 0."""
        rank, ranks = dist.get_rank(), dist.get_world_size()
        lengths = sorted(set(map(len, _stream.columns(batch, is_row))))
        if len(lengths) != 1 or lengths[0] < least:
            reject(f"the lengths are {lengths}: pass batches of one length, {least} or more")
        self.weight = _weight(len(range(rank, lengths[0], ranks)), lengths[0])
        share = slice(rank, None, ranks) if self.weight else slice(1)
        return _stream.map_columns(batch, lambda column: column[share], is_row)

    def __enter__(self) -> None:
        self._blocks += 1
        if self._snapshot_step is None or self._blocks > 1:
            reject("use `with` exactly once in each iteration of steps()")

    def __exit__(self, kind: object, error: BaseException | None, _: TracebackType | None) -> bool:
        if isinstance(error, RuntimeError) and _cancelled_work.is_handled(error):
            reject("a recovery has cancelled the operation of this future: use Work.wait() instead")
        if self._has_resumed and any(text in str(error) for text in _STALE_GROUP_TEXTS):
            reject(
                "a recovery has destroyed this group: create subgroups in on_recovery, do not "
                f"cache dist.group.WORLD, and create no DDP model in the loop. {error}"
            )
        if error is not None and _is_recoverable(error):
            self._failure = error
        elif self._notice.exit and isinstance(error, _leaving.WORKER_ERRORS):
            abort_all_groups()
            self._leave(None)
        return self._failure is not None

    def steps(self, stop: int, *, start: int = 0) -> Iterator[int]:
        """Yields the numbers of the steps that this rank must run, from ``start`` to ``stop - 1``.

        After a failure it repeats numbers, or skips those whose result another rank has sent. It
        ends when all ranks have finished. Raises NoQuorum if this rank must not continue, and
        SystemExit after the step in which it gets SIGTERM. If all ranks get it, a handler of the
        program decides instead.
        """
        for name, value in (("stop", stop), ("start", start)):
            _recovery.check_unsigned(f"FaultTolerant: steps: {name}", value, _STEP_BITS)
        if self._has_started:
            reject("steps() was called before: use one loop for the steps of all epochs")
        _replica_checks.check_replica(self._replica)  # a hook may have been added since
        self._adopt()
        _state_transfer.check(self._replica)  # or a checkpoint loaded
        self._has_started, self._start, self._stop = True, start, stop
        self._settings.add_replica(self._replica)
        self._settings.add("the number of steps", self, "_stop")
        return self._run(start)

    def _adopt(self) -> None:
        """Adds the state that belongs to the arguments."""
        old = self._replica
        more = _schedulers.forgotten(old) + _accelerate.adopt(old.optimizers, self._first_ranks)
        if more := more + ([self._stream] if self._stream else []):
            self._replica = Replica([*old.objects, *more])
            self._replica.ddp_models = old.ddp_models  # layers may have been frozen since

    def batches(
        self, loader: Any, epochs: int, *, start: int = 0, stop: int | None = None
    ) -> Iterator[tuple[int, Any]]:
        """Like steps(), but also yields this rank's batch for each step, and sets ``weight``.

        ``loader`` is a DataLoader whose batch_sampler is an ElasticBatchSampler. Or it has a
        state_dict(), and yields the same global batches on all ranks. The loop ends after
        ``epochs``, or before step ``stop``.
        """
        _recovery.check_unsigned("FaultTolerant: batches: epochs", epochs)
        if not getattr(loader, "in_order", True):
            reject("batches: loader has in_order=False: a step needs the batch with its number")
        stop = 2**_STEP_BITS - 1 if stop is None else stop
        if isinstance(getattr(loader, "batch_sampler", None), _sampler.ElasticBatchSampler):
            self._sampler = loader.batch_sampler
            loader.batch_sampler._check(self._max_ranks)
            self._settings.add_sampler(self._sampler)
            steps = self.steps(min(stop, epochs * len(loader)), start=start)
            return self._with_batches(steps, loader)
        if not hasattr(loader, "load_state_dict") or type(loader).__module__.startswith(
            "accelerate"
        ):
            reject(
                "batches: loader cannot follow a change of ranks: create it with "
                "DataLoader(dataset, batch_sampler=hocket.torch.ElasticBatchSampler(dataset, size))"
                ", and do not pass it to accelerator.prepare(). ElasticBatchSampler also takes a "
                "WeightedRandomSampler. For a stream, use torchdata's StatefulDataLoader"
            )
        if start or any(loader is known for known in self._replica.objects):
            reject(
                "batches: the loop keeps the position of a stream: do not pass its loader to "
                "FaultTolerant, and resume with checkpoint= instead of start="
            )
        self._stream = _stream.Stream(loader, epochs, self._notice)
        self._settings.require("the number of epochs of the stream", epochs, of_run=True)
        return self._with_stream(self.steps(stop, start=start), self._stream)

    def _with_stream(
        self, steps: Iterator[int], stream: _stream.Stream
    ) -> Iterator[tuple[int, Any]]:
        for step in steps:
            with self._catching():
                self._compare_batches(step, stream.digest())
            if self._failure is None:
                share = self._divide(stream.batch, stream.is_row, 1)
                stream.advance()
                yield step, share

    def _compare_batches(self, step: int, digest: int) -> None:
        """If only ranks that have joined differ, they leave, and the others repeat the step."""
        table = Ranks(dist.group.WORLD).gather(2 * digest + _default_group.has_joined())
        if others := [rank for rank, entry in enumerate(table) if entry // 2 != table[0] // 2]:
            if all(table[rank] % 2 for rank in others):
                if dist.get_rank() not in others:
                    raise _errors.PeerLeft("a rank with other data has left")
                _leaving.leave()
            reject(
                f"batches: in step {step}, ranks {others} have another batch than rank 0: give all "
                "ranks the whole stream and the same seeds, and augment samples in the loop"
            )

    def _with_batches(self, steps: Iterator[int], loader: Any) -> Iterator[tuple[int, Any]]:
        sampler, expected = loader.batch_sampler, None

        def restart(step: int, is_extra: bool) -> Iterator[Any]:
            sampler._seek(step, self._max_ranks)
            if self._notice.exit:
                loader._iterator = None  # the signal may have killed persistent workers
            # An iterator draws a seed, which it would not do here in a run without failures.
            with torch.random.fork_rng(devices=[], enabled=is_extra or loader.persistent_workers):
                return iter(loader)

        for step in steps:
            handle, index = default_backend()._handle, step % len(sampler)
            has_notice = self._notice.exit is not None
            try:
                if not index or (step, handle, has_notice) != expected:  # prefetches are void
                    iterator = restart(step, is_extra=bool(index))
                batch = next(iterator)
            except _leaving.WORKER_ERRORS:
                if has_notice or not self._notice.exit:
                    raise
                batch = next(iterator := restart(step, is_extra=True))
            expected, positions = (step + 1, handle, has_notice), sampler._positions(index)
            self.weight = _weight(len(positions[handle.rank :: handle.ranks]), len(positions))
            yield step, batch

    def _run(self, start: int) -> Iterator[int]:
        with contextlib.ExitStack() as stack:
            for context in self._contexts():
                stack.enter_context(context)
            self._state = ReplicaState(self._replica)
            self._comparison = Comparison(self._replica, self._state, self._transfer)
            self._replica.snapshot()
            if _default_group.must_join():
                self._join()
            else:
                self._snapshot_step = start
                if self._checkpoints:
                    self._open_checkpoints(self._checkpoints)
                with self._catching():
                    self._state.generators.compare(Comm(default_backend()._handle), is_new=False)
                    self._count_originals()
            while True:
                self._recover()
                yield from self._run_until_failure()
                if self._failure is None and self._finish():
                    return self._save(wait=True)

    def _open_checkpoints(self, checkpoints: Checkpoints) -> None:
        """Belongs to the set-up: after a failure here, the survivors might lack the newest one."""
        step, root = checkpoints.open(ranks := Ranks(dist.group.WORLD))
        if step >= self._start:
            self._state.generators.compare(Comm(default_backend()._handle), is_new=False)
            with together(ranks):
                if dist.get_rank() == root:
                    self._load_checkpoint(checkpoints, step)
            self._transfer(root, dist.get_rank() != root)
            self._replica.use_default_group()
            _accelerate.follow_default_group(self._first_ranks)
            if not dist.get_rank() and not _values.is_on("HOCKET_QUIET"):
                report(f"resuming the run in {checkpoints.folder} at step {step}")
        with checkpoints.starting_interval(max(step, self._start)):
            if step >= self._start:
                self._save(wait=False)

    def _checkpoint(self) -> Any:
        return self._first_ranks, self._max_ranks, self._settings.of_run(), self._state.save()

    def _save(self, wait: bool, step: int | None = None) -> None:
        """Without ``step``, the state is that of the snapshot."""
        if self._checkpoints and (step := step or self._snapshot_step) is not None:
            self._checkpoints.save(step, self._checkpoint, wait)

    def _load_checkpoint(self, checkpoints: Checkpoints, step: int) -> None:
        allowed = _state_transfer.allow_list(self._checkpoint(), self._replica)
        self._first_ranks, max_ranks, settings, state = checkpoints.load(step, allowed)
        self._settings.check_run(settings)
        if step > self._stop:
            reject(f"the run in {checkpoints.folder} is at step {step}: pass that many, or more")
        self._max_ranks = max(self._max_ranks, max_ranks)
        if self._sampler and self._sampler._moves(step, max_ranks, self._max_ranks):
            reject(f"more ranks would divide the rest of this epoch anew: resume on {max_ranks}")
        self._load(state, step, f"the checkpoint in {checkpoints.folder}")

    def _count_originals(self) -> int:
        """A collective. Returns how many ranks have not joined, and checks that they began alike.

        The newest state cannot win, because DDP's constructor may have replaced it by rank 0's.
        """
        starts = Ranks(dist.group.WORLD).gather(-1 if _default_group.has_joined() else self._start)
        if len(set(starts) - {-1}) > 1:
            reject(
                f"the ranks pass start={starts}: load the same state on all, or pass checkpoint="
            )
        return len(starts) - starts.count(-1)

    def _contexts(self) -> Iterator[Any]:
        replica, optimized = self._replica, set(self._replica.optimized())
        trained = [m for m in replica.models if not optimized.isdisjoint(m.parameters())]
        self._trained = [m.module for m in replica.ddp_models] or trained
        self._was_training = self._is_training()
        yield _distributed_sampler.watching(self._is_evaluating, replica.optimizers[0])
        yield _schedulers.refusing_new_ones(replica)
        yield _default_group.recovery_loop()
        yield from replica.add_hooks()
        for model, reduced in replica.ddp_models.items():
            assert reduced is not None
            yield _ddp_reset.average_unfrozen(model, reduced)
        yield register_optimizer_step_pre_hook(self._before_update)
        yield self._notice

    def _before_update(self, optimizer: Any, *_: object) -> None:
        _replica_checks.check_optimizer(self._replica, optimizer)
        self._has_updated, self._was_training = True, self._is_training()

    def _is_training(self) -> list[bool]:
        return [model.training for model in self._trained]

    def _is_evaluating(self) -> bool:
        """The mode alone does not tell, because some programs train after eval()."""
        modes = zip(self._was_training, self._is_training())
        return not torch.is_grad_enabled() or any(before and not now for before, now in modes)

    def _join(self) -> None:
        def check_notice() -> float:
            if self._notice.exit:
                raise self._notice.exit
            return _JOIN_POLL_SECONDS

        _default_group.join(check_notice)
        try:
            with self._catching():
                self._resume(root=0, is_stale=True)
            self._recover()
            self._save(wait=False)
        except _errors.Invalid:  # the job continues without this rank
            abort_all_groups()
            _leaving.leave()
            raise

    def _leave(self, step: int | None) -> NoReturn:
        """``step`` is the next one, or None within a step. The others may soon get a notice too."""
        assert self._notice.exit is not None
        _leaving.leave()
        if step is None and self._checkpoints:
            self._replica.roll_back()
        self._save(wait=True, step=step)
        raise self._notice.exit

    @contextlib.contextmanager
    def _catching(self) -> Iterator[None]:
        try:
            yield
        except RuntimeError as error:
            if not _is_recoverable(error):
                raise
            self._failure = error

    def _run_until_failure(self) -> Iterator[int]:
        assert self._snapshot_step is not None
        self._common_step = self._snapshot_step  # of the latest snapshot that all ranks have taken
        for step in range(self._snapshot_step, self._stop):
            if self._is_out_of_data():
                return
            with self._catching():
                if step == self._common_step:
                    self._admit()
                self._comparison.before_step(step)
            if self._failure is not None:
                return
            self._blocks, self._is_past_snapshot, self._has_updated = 0, True, False
            yield step
            if self._failure is not None:
                return
            if not self._blocks:
                reject("use `with` exactly once in each iteration of steps()")
            library().free.flight_step(step + 1)
            with self._catching():
                self._end_step(step)
            if self._failure is not None:
                return

    def _is_out_of_data(self) -> bool:
        return self._stream is not None and self._stream.batch is None

    def _end_step(self, step: int) -> None:
        replica, is_last = self._replica, step == self._stop - 1 or self._is_out_of_data()
        # All ranks must decide alike, so this does not depend on the values of gradients.
        is_local = any(model in _unsynchronized for model in replica.ddp_models)
        if not is_last and ((is_local and not self._has_updated) or replica.is_in_interval()):
            return
        for outer in replica.local_sgd if is_last else ():
            outer.finish()
        for failure in _default_group.finish_collectives():  # even one that nobody waited for
            if _is_recoverable(failure):
                raise failure
        if is_last:
            self._snapshot(step + 1)
        else:
            self._vote(step + 1)

    def _snapshot(self, step: int) -> None:
        if self._snapshot_step != step:
            self._replica.snapshot()
            self._snapshot_step, self._is_past_snapshot = step, False

    def _vote(self, step: int) -> None:
        """Takes a snapshot if it is due, and lets the ranks with a notice leave before ``step``."""
        is_possible, leaves = self._replica.is_replicated(), self._notice.exit is not None
        is_due = step - self._common_step >= self._snapshot_every
        has_handler = leaves and self._notice.is_left_to_program
        is_early = not (self._checkpoints and self._checkpoints.is_due(step))
        ballot = array.array("i", [leaves, not leaves, has_handler, is_early, not is_possible])
        vote = Comm(default_backend()._handle).all_reduce(ballot, "max", async_op=True)
        if is_possible and is_due:
            self._snapshot(step)
        result: Any = False, True, False, True, not is_possible
        with self._catching():
            result = vote.wait()
        any_leaves, any_stays, any_handles, any_early, any_objects = map(bool, result)
        # Others have acted on the result. After a death, this rank stays for the quorum.
        if isinstance(self._failure, (_errors.Aborted, _errors.PeerLeft)):
            any_leaves = leaves
        if not any_stays and not any_objects:  # the groups stay, for the program's own checkpoint
            if not (any_handles and self._was_last):
                self._save(wait=True, step=step)
            if self._notice.exit and not any_handles:
                raise self._notice.exit
            self._was_last = True
        elif any_leaves and not any_objects:
            if leaves:
                self._leave(step)
            self._failure = self._failure or _errors.PeerLeft("a rank has left on notice")
        if self._checkpoints and not (any_early or any_objects):
            with self._checkpoints.starting_interval(step):
                self._save(wait=False, step=step)
        if self._failure is not None and is_possible:
            self._snapshot(step)
        elif is_due and not any_objects:
            self._common_step = step

    def _admit(self) -> None:
        """Repeats until nobody joins, because a new rank also begins its first step here."""
        while grown := _default_group.admit(self._max_ranks):
            replace_default_group(grown)
            self._resume(root=0, is_stale=False)

    def _finish(self) -> bool:
        """Returns whether all ranks have the final state.

        A barrier can succeed on some ranks and fail on others. So rank 0 decides, and tells each
        rank in a message that the death of a third cannot stop. If it finishes, no other rank
        recovers and becomes a second rank 0.
        """
        comm = Comm(default_backend()._handle)
        with self._catching():
            verdicts = comm.group(range(comm.ranks), _VERDICT_TAG)
        if self._failure is not None:
            return False
        try:
            verdicts._handle.set_peer_scope(True)
            is_awaited = False
            with self._catching():
                self._comparison.after_loop()
                comm.barrier()  # now rank 0 will send a verdict
                is_awaited = True
                comm.barrier()  # now all ranks will wait for it
            verdict = bytearray([not comm.rank and self._failure is None])
            if not comm.rank:
                self._send_verdict(verdicts, verdict)
            elif is_awaited:
                with self._catching():
                    verdicts.recv(answer := bytearray(1), 0)
                    verdict = answer
            if not verdict[0]:
                self._failure = self._failure or _errors.Aborted("rank 0 has begun a recovery")
                self._recover()
            return bool(verdict[0])
        finally:
            verdicts._handle.destroy(0.0, deliver=False)

    def _send_verdict(self, verdicts: Comm, verdict: bytearray) -> None:
        sends = []
        for rank in range(1, verdicts.ranks):
            with self._catching():
                sends.append(verdicts.send(verdict, rank, async_op=True))
        for send in sends if verdict[0] else ():  # after a failure, not all ranks receive it
            with self._catching():
                send.wait()

    def _recover(self) -> None:
        while self._failure is not None:
            old = default_backend()._handle
            progress = _NO_STATE if self._snapshot_step is None else self._snapshot_step + 1
            abort_all_groups()
            _cancelled_work.note_failures(self._replica)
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
        self._has_resumed, self._is_past_snapshot = True, False
        self._replica.roll_back()
        comm = Comm(default_backend()._handle)
        self._state.generators.compare(comm, is_new=self._snapshot_step is None)
        if root is not None:
            self._transfer(root, is_stale)
        self._comparison.after_recovery(self._count_originals(), root or 0)
        self._replica.use_default_group()
        _distributed_sampler.follow_default_group()
        _accelerate.follow_default_group(self._first_ranks)
        if self._on_recovery is not None:
            self._on_recovery()

    def _transfer(self, root: int, is_receiver: bool) -> None:
        """If the root dies meanwhile, the receivers return to their snapshots."""
        comm, is_native = Comm(default_backend()._handle), default_backend().is_native

        def own_state() -> Any:
            _replica_checks.check_parameters(self._replica)  # add_param_group may have added some
            step = None if self._is_past_snapshot else self._snapshot_step
            sizes = self._first_ranks, self._max_ranks
            job = step, sizes, is_native, _switch.is_adam_fused(), self._settings.save()
            owners = self._checkpoints and (self._checkpoints.job, self._checkpoints.run)
            return job, owners, self._state.save()

        received = _state_transfer.transfer(
            comm, root, is_receiver, own_state, self._replica, not self._is_past_snapshot
        )
        if not is_receiver:
            return
        job, owners, state = received
        step, (self._first_ranks, self._max_ranks), job_is_native, is_adam_fused, settings = job
        if job_is_native != is_native:
            wanted = "native" if job_is_native else "python"
            reject(f"the job uses the {wanted} backend: set HOCKET_TORCH_BACKEND={wanted}")
        if self._snapshot_step is None:
            self._settings.load(settings)
            _switch.follow_job(is_adam_fused)
            if self._checkpoints:
                self._checkpoints.join(*owners)
        self._load(state, step, f"the state of rank {root}")

    def _load(self, state: Any, step: int | None, origin: str) -> None:
        try:
            # Between two snapshots, gradients may be this rank's own sum from no_sync.
            self._state.load(state, with_gradients=step is not None)
        except (RuntimeError, LookupError) as error:
            reject(
                f"{origin} does not fit: add all modules, parameters and buffers before the loop, "
                f"as a new rank has only those. {error}"
            )
        if step is not None:
            self._replica.snapshot()
            self._snapshot_step, self._is_past_snapshot = step, False
