# SPDX-License-Identifier: Apache-2.0
"""One call of a trainer: after a failure or a notice, survivors write a checkpoint and restart.

Weights, optimizer and scheduler change only once a step's gradients are reduced. So a rank that
fails in a collective holds the state of its last whole step, and needs no copy of it.

Survivors save their random number generators. A rank that replaces a dead one may repeat earlier
dropout masks.
"""

from __future__ import annotations

import contextlib
import copy
import ctypes
import os
from collections.abc import Iterator, Sequence
from typing import Any, NoReturn

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

from ... import _recovery
from ..._comm import Comm
from ..._library import library
from ..backend._group import abort_all_groups, backend_of
from ..recovery import _default_group, _leaving, _random_state
from ..recovery._notice import Notice
from ..recovery._replica import Replica
from . import _record, _restart, _resume
from ._record import Checkpoint
from ._refusal import reject, reject_sharding, say
from ._regrouping import Regrouping

_EXIT_CODE = os.EX_TEMPFAIL
_GENERATORS_RANK = "_HOCKET_GENERATORS_RANK"  # in their file's name: a restart renumbers ranks
_FAILURES = _restart.FAILURES
_MAX_BUFFER_ELEMENTS = 1 << 16  # of running statistics, which a forward pass changes
_HISTORY_BYTES = 1 << 13  # more than the library needs
_SHARDED = {"DTensor", "ShardedTensor", "FullyShardedDataParallel", "ZeroRedundancyOptimizer"}


@contextlib.contextmanager
def setting(target: Any, **values: Any) -> Iterator[None]:
    attributes = vars(target)
    before = {name: attributes[name] for name in values if name in attributes}
    attributes.update(values)
    try:
        yield
    finally:
        for name in values:
            del attributes[name]
        attributes.update(before)


def _check(model: Any, optimizers: Sequence[Any]) -> None:
    for part in *model.modules(), *model.parameters(), *optimizers:
        for name in _SHARDED.intersection(c.__name__ for c in type(part).__mro__):
            reject_sharding(name)
    ranks = dist.get_world_size() if dist.is_initialized() else int(os.environ.get("WORLD_SIZE", 1))
    if ranks > 1 and not any(isinstance(m, DistributedDataParallel) for m in model.modules()):
        reject(
            f"the trainer does not use DDP on the {ranks} ranks: pass use_cpu=True to "
            'TrainingArguments, or strategy="ddp" to Lightning'
        )
    if _restart.is_torchrun() and not all(p.is_cpu for p in model.parameters()):
        reject("torchrun may kill a rank while it saves a GPU's state: launch with `hocket run`")


def _default_comm() -> Comm | None:
    """Returns None for a process that trains alone, and without hocket's backend."""
    if not dist.is_initialized():
        return None
    if (backend := backend_of(dist.group.WORLD)) is None and dist.get_world_size() > 1:
        reject(
            f'the backend "{dist.get_backend()}" cannot recover: set HOCKET_REPLACE=gloo, and use '
            'the backend "gloo"'
        )
    if backend and dist.get_debug_level() == dist.DebugLevel.DETAIL:
        reject("TORCH_DISTRIBUTED_DEBUG=DETAIL adds a Gloo group, which cannot shrink: unset it")
    return Comm(backend._handle) if backend else None


class Run:
    """A framework's subclass implements save(), and reports the steps from its callbacks."""

    def __init__(self, root: str, name: str | None, model: Any, requested: object) -> None:
        if "://" in root:
            reject(f"the output folder is {root}: use a local or mounted folder")
        _record.claim(name)
        self._place = root, name, requested
        self._comm: Comm | None = None
        self.rank, self.ranks, self.first_ranks, self.step = 0, 1, 0, 0
        self.resumed: Checkpoint | None = None
        self._disk = -1  # its leader's first rank; a joining process has none
        self.is_final = False
        self._model = model
        self._notice = Notice()
        self._hooks = contextlib.ExitStack()
        self._replica: Replica | None = None
        self._step_start: Any = None  # generators and buffers, while a step is in progress
        self._is_torn = False  # the weights are ahead of the step counter
        self._is_active = self._has_begun = self._is_stopping = False

    def save(self, is_writer: bool) -> Checkpoint | None:
        """All survivors call it. Each disk's writer returns a whole checkpoint of the last step."""
        raise NotImplementedError

    def __enter__(self) -> None:
        """A subclass adds its callback here."""

    def __exit__(self, kind: object, error: BaseException | None, _: object) -> None:
        with self._hooks:
            if error is not None:
                self.on_error(error)
            elif self._is_active:
                try:
                    self._finish()
                except RuntimeError as failure:
                    self.on_error(failure)
                    raise

    def open(self) -> None:
        """A collective, which finds the checkpoint to resume. A joining process does not return."""
        if _default_group.must_join():
            say("waiting to join the job")
            _restart.carried[_GENERATORS_RANK] = "none"
            _default_group.join()
            self._comm = _default_comm()
            self._stop("this rank has joined", after_join=True)
        self._comm = _default_comm()
        if self._comm:
            self.rank, self.ranks = self._comm.rank, self._comm.ranks
        opened = _resume.open_run(self._comm, *self._place)
        self.record, self.partial, self.resumed = opened.record, opened.partial, opened.resumed
        self.first_ranks, self._disk = opened.first_ranks, opened.disks[self.rank]
        self.is_leader, self._shares_folder = self._disk == self.rank, not any(opened.disks)
        if opened.history:
            text = f"restarted at step {self.resumed.step if self.resumed else 0}".encode()
            library().free.flight_resume(text, opened.history, len(opened.history))

    def regrouping(self, accumulation: int) -> Regrouping | None:
        """Returns None on as many ranks as the run has begun with."""
        if self.ranks == self.first_ranks:
            return None
        return Regrouping(self.first_ranks, accumulation, self.rank, self.ranks)

    def _naming(self) -> str:
        return "" if self._place[1] else f". A new launch needs HOCKET_RUN={self.record.name}"

    def reject_regrouping(self, what: str) -> NoReturn:
        reject(
            f"with {what}, the run cannot keep its global batch on {self.ranks} ranks: start it on "
            f"{self.first_ranks}{self._naming()}"
        )

    def require_shared_folder(self, what: str) -> None:
        if not self._shares_folder:
            reject(
                f"{what} keeps the best model on one host, which may be lost: remove it, or put "
                "the output folder on a file system that all hosts share"
            )

    def start(self, wrapped: Any, optimizers: Sequence[Any]) -> None:
        """A collective, after open(). ``wrapped`` is the model as the trainer calls it."""
        optimizers = [getattr(optimizer, "optimizer", optimizer) for optimizer in optimizers]
        _check(wrapped, optimizers)
        self._hooks.enter_context(self._notice)
        if self._comm:
            self._hooks.enter_context(_default_group.recovery_loop())
            _default_group.admit(self.ranks)
        for optimizer in optimizers:
            if isinstance(optimizer, torch.optim.Optimizer):
                self._hooks.enter_context(optimizer.register_step_post_hook(self._note_update))
        if self.rank == 0 and self.resumed:
            say(f"resuming the run {self.record.name} at step {self.resumed.step}")
        self._is_active = True

    def copy_each_step(self, objects: Sequence[Any]) -> None:
        """For steps that run collectives after their first update."""
        self._replica = Replica(objects)

    def begin_step(self) -> None:
        """Call it before each batch. The first one of a step counts."""
        if not self._has_begun:
            self._has_begun = True
            self._load_generators()
        is_first_batch = self._step_start is None
        if is_first_batch:
            buffers = [b for b in self._model.buffers() if b.numel() <= _MAX_BUFFER_ELEMENTS]
            self._step_start = _random_state.save(), [(b, b.clone()) for b in buffers]
            if self._replica:
                self._replica.snapshot()
        self.poll()
        if is_first_batch and self._comm and _restart.is_hocket_run():
            self._admit(self.first_ranks)

    def _admit(self, max_ranks: int) -> None:
        """A collective. Does not return if a process has waited to join."""
        if grown := _default_group.admit(max_ranks):
            self._replace_group(grown)
            self._stop("a rank has joined", after_join=True)

    def end_step(self, step: int) -> None:
        """Call it when the optimizer, the scheduler and the counter have all advanced."""
        self.step, self._step_start, self._is_torn = step, None, False
        library().free.flight_step(step)

    def poll(self) -> None:
        """Does not return after a notice, or a failure that is known."""
        if self._is_active and (cause := self._cause()):
            self._stop(cause)

    def on_error(self, error: BaseException) -> None:
        """Returns only if neither a failure nor a notice explains the error."""
        if self._is_stopping:
            raise error
        if self._is_active and isinstance(error, Exception):
            if isinstance(error, _FAILURES) or self._cause():
                self._stop(f"{type(error).__name__}: {error}")
        elif self._comm and _restart.is_hocket_run() and isinstance(error, _FAILURES):  # in set-up
            self._stop(f"{type(error).__name__}: {error}")

    def barrier(self) -> None:
        if self._comm:
            self._comm.barrier()

    def _override(self, target: Any, **values: Any) -> None:
        """Sets attributes of the framework's object until the run ends."""
        self._hooks.enter_context(setting(target, **values))

    def _note_update(self, *_: object) -> None:
        self._is_torn = self._replica is None

    def _cause(self) -> str | None:
        if self._notice.exit:
            return "received SIGTERM"
        if not self._comm:
            return None
        failure = _default_group.failure_of(_default_group.default_backend()._handle)
        return str(failure) if isinstance(failure, _FAILURES) else None

    def _finish(self) -> None:
        self.is_final = True
        self._write(self.is_leader)
        self.poll()
        self.barrier()
        if self.is_leader:
            self.record.remove_at_exit()

    def _write(self, is_writer: bool) -> None:
        if checkpoint := self.save(is_writer):
            self.record.add(checkpoint._replace(has_ended=self.is_final and not self._is_stopping))

    def _write_in_child(self) -> bool:
        """torchrun kills a rank's process group after 30 s, so the writer leaves that group.

        Returns False if the child fails, as it does if a callback runs a collective.
        """
        reader, writer = os.pipe()
        if not (child := os.fork()):
            try:
                os.setsid()
                self.record.hold(is_writing=True)
                os.close(writer)
                torch.set_num_threads(1)  # OpenMP's threads do not survive a fork
                self._write(True)
                os._exit(0)
            finally:
                os._exit(1)
        os.close(writer)
        os.read(reader, 1)
        os.close(reader)
        return not os.waitpid(child, 0)[1]

    def _replace_group(self, handle: Any) -> None:
        _default_group.replace_default_group(handle)
        self._comm = Comm(handle)

    def _stop(self, cause: str, after_join: bool = False) -> NoReturn:
        """Raises NoQuorum, before it writes anything, if the others may go on without this rank."""
        self._is_stopping = True
        _record.keep_finished_runs()
        say(f"stopping {f'at step {self.step}' if self._is_active else 'in the set-up'}: {cause}")
        generators = _random_state.save()  # those of the next step, if others have ended this one
        is_writer = False
        with contextlib.suppress(*_FAILURES):
            if after_join:
                self.barrier()  # all have the new group, which an agreement aborts
        for _ in range(self._comm.ranks if self._comm else 1):
            with contextlib.suppress(*_FAILURES):
                step, is_writer = self._agree()
                if step is not None and self._disk >= 0:
                    if step == self.step and self._step_start:
                        generators = self._undo_step()
                    if self._has_begun:
                        self._save_generators(step, generators)
                    if not (is_writer and _restart.is_torchrun() and self._write_in_child()):
                        self._write(is_writer)
                self.barrier()  # if the writer dies, another rank takes over
                break
        newest = self.record.newest() if self._disk >= 0 else None
        if is_writer:
            where = f"step {newest.step} from {newest.path}" if newest else "its start"
            say(f"a restart resumes the run at {where}{self._naming()}")
        if self._comm and (self.ranks > 1 or after_join):
            self._log_stop(newest, is_writer)
        if self._comm and _restart.is_hocket_run():
            self._restart(has_advanced=newest != self.resumed)
        raise SystemExit(_EXIT_CODE)

    def _restart(self, has_advanced: bool) -> None:
        """Ranks with a notice leave first, so that the others keep their quorum."""
        for _ in range(self._comm.ranks + 1 if self._comm else 0):
            assert self._comm
            with contextlib.suppress(*_FAILURES):
                leaves = self._notice.exit is not None
                views = self._comm.all_gather_object(
                    (leaves, has_advanced, self.ranks, self.first_ranks)
                )
                if leaves:
                    _leaving.leave()
                    return
                if not any(view[0] for view in views):
                    self._has_begun = False  # its steps are saved
                    self._admit(max(len(views), *(view[3] for view in views)))
                    # The same ranks would fail at the same step again.
                    if any(advanced or ranks != len(views) for _, advanced, ranks, _ in views):
                        _restart.at_exit(self._comm)
                    return
                self._comm.barrier()  # fails, since they have left
            self._shrink()

    def _log_stop(self, newest: Checkpoint | None, is_writer: bool) -> None:
        """The restarted ranks keep the job's id and history, so its alerts see a recovery."""
        text = f"with a checkpoint of step {newest.step}" if newest else "without a checkpoint"
        history = ctypes.create_string_buffer(_HISTORY_BYTES)
        size = library().free.flight_stop(text.encode(), history, len(history))
        if is_writer:
            self.record.save_history(history.raw[:size])

    def _shrink(self) -> None:
        abort_all_groups()
        self._replace_group(_recovery.shrink(_default_group.default_backend()._handle, 0)[0])

    def _agree(self) -> tuple[int | None, bool]:
        """Returns the newest step, if there is one to save, and whether this rank saves it."""
        is_new = (self._has_begun or self.is_final) and not self._is_torn
        if before := self._comm:
            self._shrink()
        # Among equals, a disk's writer is a rank that has no notice.
        own = self.step if is_new else -1, not self._notice.exit, -self.rank, self._disk
        views = _resume.gather(self._comm, own)
        reasons = [f"rank {r} received SIGTERM" for r, view in enumerate(views) if not view[1]]
        reasons += [f"rank {r} has joined" for r, view in enumerate(views) if view[3] < 0]
        if reasons and before and before.ranks == len(views):  # so the abort was no failure
            library().free.flight_leave(reasons[0].encode())
        step = max(views)[0]
        is_writer = own == max(view for view in views if view[3] == self._disk) and own[0] == step
        return step if step >= 0 else None, is_writer and self._disk >= 0

    def _undo_step(self) -> Any:
        """Returns the generators' states at its start."""
        generators, buffers = self._step_start
        if self._replica:
            self._replica.roll_back()
        with torch.no_grad():
            for buffer, saved in buffers:
                if not torch.equal(buffer, saved):
                    buffer.copy_(saved)
        return generators

    def _save_generators(self, step: int, generators: Any) -> None:
        saved = copy.deepcopy(generators)
        if state := saved.get("numpy", {}).get("state"):  # weights_only refuses arrays
            state.update({k: v.tolist() for k, v in state.items() if hasattr(v, "tolist")})
        file = self.record.folder / f"random-{self.rank}.pt"
        _record.write_whole(file, lambda path: torch.save((step, saved), path))
        _restart.carried[_GENERATORS_RANK] = str(self.rank)

    def _load_generators(self) -> None:
        file = self.record.folder / f"random-{os.environ.get(_GENERATORS_RANK, self.rank)}.pt"
        if self.resumed and file.exists():
            step, generators = torch.load(file, weights_only=True)
            if step == self.step:
                _random_state.restore(generators)
