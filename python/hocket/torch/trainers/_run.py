# SPDX-License-Identifier: Apache-2.0
"""One call of a trainer: after a failure or a notice, a survivor writes a checkpoint and all exit.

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
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NoReturn

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

from ... import _errors, _recovery
from ..._library import library
from .._errors import Unsupported
from ..backend._group import abort_all_groups, backend_of
from ..recovery import _default_group, _random_state
from ..recovery._notice import Notice
from ..recovery._replica import Replica
from . import _record
from ._record import Checkpoint, Record

_EXIT_CODE = os.EX_TEMPFAIL
_FAILURES = (_errors.PeerLost, _errors.Timeout, _errors.Aborted)
_MAX_BUFFER_ELEMENTS = 1 << 16  # of running statistics, which a forward pass changes
_HISTORY_BYTES = 1 << 13  # more than the library needs
_SHARDED = {"DTensor", "ShardedTensor", "FullyShardedDataParallel", "ZeroRedundancyOptimizer"}


def _prefix() -> str:
    rank = dist.get_rank() if dist.is_initialized() else os.environ.get("RANK", 0)
    return f"rank {rank}: checkpoint_on_failure: "


def reject(text: str, error: type[Exception] = Unsupported) -> NoReturn:
    raise error(_prefix() + text)


def reject_sharding(what: str) -> NoReturn:
    reject(f"{what} shards the state, so a rank's shard is lost with that rank: use DDP")


def _check(model: Any, optimizers: Sequence[Any]) -> None:
    for part in *model.modules(), *model.parameters(), *optimizers:
        for name in _SHARDED.intersection(c.__name__ for c in type(part).__mro__):
            reject_sharding(name)
    ranks = dist.get_world_size() if dist.is_initialized() else int(os.environ.get("WORLD_SIZE", 1))
    if ranks == 1:
        return
    if not any(isinstance(module, DistributedDataParallel) for module in model.modules()):
        reject(
            f"the trainer does not use DDP on the {ranks} ranks: pass use_cpu=True to "
            'TrainingArguments, or strategy="ddp" to Lightning'
        )
    if backend_of(dist.group.WORLD) is None:
        reject(f'the backend "{dist.get_backend()}" cannot recover: set HOCKET_REPLACE=gloo')
    if dist.get_debug_level() == dist.DebugLevel.DETAIL:
        reject("TORCH_DISTRIBUTED_DEBUG=DETAIL adds a Gloo group, which cannot shrink: unset it")


class Run:
    """A framework's subclass implements save(), and reports the steps from its callbacks."""

    def __init__(self, root: str, model: Any, requested: object) -> None:
        if "://" in root:
            reject(f"the output folder is {root}: use a folder that all hosts have mounted")
        self.record = Record(root, model, requested)
        self.rank, self.ranks, self.step = 0, 1, 0
        self.is_final = False
        self._model = model
        self._notice = Notice()
        self._hooks = contextlib.ExitStack()
        self._replica: Replica | None = None
        self._step_start: Any = None  # generators and buffers, while a step is in progress
        self._is_torn = False  # the weights are ahead of the step counter
        self._is_active = self._has_begun = self._is_stopping = False

    def save(self, is_writer: bool) -> Checkpoint | None:
        """All survivors call it. The writer returns a whole checkpoint of the last step."""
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

    def start(self, wrapped: Any, optimizers: Sequence[Any]) -> None:
        """A collective. ``wrapped`` is the model as the trainer calls it."""
        optimizers = [getattr(optimizer, "optimizer", optimizer) for optimizer in optimizers]
        _check(wrapped, optimizers)
        if dist.is_initialized():
            self.rank, self.ranks = dist.get_rank(), dist.get_world_size()
        self._hooks.enter_context(self._notice)
        if self.ranks > 1:
            self._hooks.enter_context(_default_group.recovery_loop())
            _default_group.admit(self.ranks)
        name = self._gather(self.record.begin() if self.rank == 0 else None)[0]
        self.partial: Path = self.record.folder / name
        views = self._gather((self.partial.is_dir(), self.record.resumed))
        for rank, view in enumerate(views):
            if view != views[0]:
                reject(
                    f"rank {rank} does not see rank 0's {self.record.folder}: put the output "
                    "folder on a shared file system, and set one HOCKET_JOB if the commands differ"
                )
        if history := self._gather(self.record.take_history() if self.rank == 0 else None)[0]:
            text = f"restarted at step {self.record.resumed.step if self.record.resumed else 0}"
            library().free.hk_tool_flight_resume(text.encode(), history, len(history))
        for optimizer in optimizers:
            if isinstance(optimizer, torch.optim.Optimizer):
                self._hooks.enter_context(optimizer.register_step_post_hook(self._note_update))
        if self.rank == 0 and self.record.resumed:
            self._say(
                f"resuming at step {self.record.resumed.step} from {self.record.resumed.path}. "
                f"To start anew, delete {self.record.folder}"
            )
        self._is_active = True

    def copy_each_step(self, objects: Sequence[Any]) -> None:
        """For steps that run collectives after their first update."""
        self._replica = Replica(objects)

    def begin_step(self) -> None:
        """Call it before each batch. The first one of a step counts."""
        if not self._has_begun:
            self._has_begun = True
            self._load_generators()
        if self._step_start is None:
            buffers = [b for b in self._model.buffers() if b.numel() <= _MAX_BUFFER_ELEMENTS]
            self._step_start = _random_state.save(), [(b, b.clone()) for b in buffers]
            if self._replica:
                self._replica.snapshot()
        self.poll()

    def end_step(self, step: int) -> None:
        """Call it when the optimizer, the scheduler and the counter have all advanced."""
        self.step, self._step_start, self._is_torn = step, None, False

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

    def barrier(self) -> None:
        if self.ranks > 1:
            dist.barrier()

    def _gather(self, value: Any) -> list[Any]:
        values = [value] * self.ranks
        if self.ranks > 1:
            dist.all_gather_object(values, value)
        return values

    def _say(self, text: str) -> None:
        print(f"hocket: rank {self.rank}: {text}", file=sys.stderr, flush=True)

    def _note_update(self, *_: object) -> None:
        self._is_torn = self._replica is None

    def _cause(self) -> str | None:
        if self._notice.exit:
            return "received SIGTERM"
        if self.ranks == 1:
            return None
        failure = _default_group.failure_of(_default_group.default_backend()._handle)
        return str(failure) if isinstance(failure, _FAILURES) else None

    def _finish(self) -> None:
        self.is_final = True
        self._write(self.rank == 0)
        self.poll()
        self.barrier()
        if self.rank == 0:
            self.record.remove_at_exit()

    def _write(self, is_writer: bool) -> None:
        if checkpoint := self.save(is_writer):
            self.record.add(checkpoint)

    def _stop(self, cause: str) -> NoReturn:
        """Raises NoQuorum, before it writes anything, if the others may go on without this rank."""
        self._is_stopping = True
        _record.keep_finished_runs()
        self._say(f"stopping at step {self.step}: {cause}")
        generators = _random_state.save()  # those of the next step, if others have ended this one
        is_writer = False
        for _ in range(self.ranks):
            with contextlib.suppress(*_FAILURES):
                step, is_writer = self._agree()
                if step is not None:
                    if step == self.step and self._step_start:
                        generators = self._undo_step()
                    if self._has_begun:
                        self._save_generators(step, generators)
                    self._write(is_writer)
                self.barrier()  # if the writer dies, another rank takes over
                break
        newest = self.record.newest()
        if is_writer:
            where = f"step {newest.step} from {newest.path}" if newest else "its start"
            self._say(f"a restart resumes the run at {where}")
        if self.ranks > 1:
            self._log_stop(newest, is_writer)
        raise SystemExit(_EXIT_CODE)

    def _log_stop(self, newest: Checkpoint | None, is_writer: bool) -> None:
        """The restarted ranks keep the job's id and history, so its alerts see a recovery."""
        text = f"with a checkpoint of step {newest.step}" if newest else "without a checkpoint"
        history = ctypes.create_string_buffer(_HISTORY_BYTES)
        size = library().free.hk_tool_flight_stop(text.encode(), history, len(history))
        if is_writer:
            self.record.save_history(history.raw[:size])

    def _agree(self) -> tuple[int | None, bool]:
        """Returns the newest step, if there is one to save, and whether this rank saves it."""
        is_new = (self._has_begun or self.is_final) and not self._is_torn
        if self.ranks == 1:
            return self.step if is_new else None, True
        # Among equals, the writer is a rank whose host is not about to be switched off.
        progress = 2 * (self.step + 1) + (not self._notice.exit) if is_new else 0
        abort_all_groups()
        handle, agreed = _recovery.shrink(_default_group.default_backend()._handle, progress)
        _default_group.replace_default_group(handle)
        return agreed.most // 2 - 1 if agreed.most else None, handle.rank == agreed.newest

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

    def _load_generators(self) -> None:
        file = self.record.folder / f"random-{self.rank}.pt"
        if self.record.resumed and file.exists():
            step, generators = torch.load(file, weights_only=True)
            if step == self.step:
                _random_state.restore(generators)
