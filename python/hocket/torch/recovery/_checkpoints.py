# SPDX-License-Identifier: Apache-2.0
"""The checkpoints of a FaultTolerant run, in a folder that each host may have on its own disk.

A file is written atomically, and then replaces the older ones. The name has the step, and a random
identifier of the run, so that the leftovers of another run are never mixed in.

Saving needs no other rank. Of those that share a disk, the first to take the lock writes.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import pickle
import re
import time
import warnings
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist

from ..._errors import escaped
from .._errors import Invalid
from ..diagnosis._checksums import Ranks
from . import _state_transfer, _tensor_table
from ._atomic_files import publish
from ._replica_checks import reject
from ._unpickler import AllowList

_VERSION = 1
_INTERVAL_SECONDS = 60.0
_INTERVAL_WRITES = 50  # so writing takes at most 2 % of the time
_LIVE, _WRITING = 0, 1  # bytes of the lock file, which contains the identifier of the live job
_used: set[str] = set()  # the folders of this script's runs


def _random_identifier() -> int:
    return 1 + int.from_bytes(os.urandom(6), "little")


@contextlib.contextmanager
def together(ranks: Ranks) -> Iterator[None]:
    """A collective. If the block raises Invalid on any rank, all ranks raise it."""
    text = ""
    try:
        yield
    except Invalid as error:
        text = str(error)
    if any(failed := ranks.gather(bool(text))):
        raise Invalid(ranks._broadcast(text, failed.index(1)))


class Checkpoints:
    """``every`` is a number of steps, or None for an interval in time."""

    def __init__(self, folder: str | os.PathLike[str], every: int | None) -> None:
        if "://" in str(folder):
            reject(f"checkpoint is {folder}: use a local or mounted folder")
        self.folder, self._every = Path(os.path.abspath(folder)), every
        self.job = self.run = 0  # the same on all ranks
        self._lock = -1  # open until the process ends
        self._step, self._due_seconds = -1, 0.0  # a joining rank delays no checkpoint

    def _files(self) -> list[tuple[int, int, Path]]:
        """Returns the step and the run of each, the newest last."""
        pattern = r"hocket-(\d{1,16})-step-(\d{1,12})\.pt"
        names = (re.fullmatch(pattern, name) for name in os.listdir(self.folder))
        return sorted((int(m[2]), int(m[1]), self.folder / m[0]) for m in names if m)

    def _path(self, step: int) -> Path:
        return self.folder / f"hocket-{self.run}-step-{step}.pt"

    @contextlib.contextmanager
    def _writing(self, wait: bool = True) -> Iterator[None]:
        fcntl.lockf(self._lock, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB), 1, _WRITING)
        try:
            yield
        finally:
            fcntl.lockf(self._lock, fcntl.LOCK_UN, 1, _WRITING)

    def _acquire(self) -> None:
        if (folder := os.path.realpath(self.folder)) in _used:
            reject(f"an earlier run of this script has used {folder}: give each its own checkpoint")
        try:
            os.makedirs(folder, exist_ok=True)
            self._lock = os.open(f"{folder}/hocket.lock", os.O_RDWR | os.O_CREAT, 0o666)
            with self._writing():
                job = self.job.to_bytes(8, "little")
                with contextlib.suppress(BlockingIOError, PermissionError):
                    fcntl.lockf(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, _LIVE)
                    os.pwrite(self._lock, job, 0)
                if os.pread(self._lock, len(job), 0) != job:
                    reject(f"another job is using {folder}: give each its own checkpoint")
                fcntl.lockf(self._lock, fcntl.LOCK_SH, 1, _LIVE)
        except OSError as error:
            reject(f"cannot use {folder} ({error}): pass a writable folder that supports locks")
        _used.add(folder)

    def _check_run(self) -> None:
        for _, run, path in self._files():
            if run != self.run:
                reject(f"{path} is of another run than the job's other checkpoints: remove one run")

    def open(self, ranks: Ranks) -> tuple[int, int]:
        """A collective. Returns the step of the last complete checkpoint or -1, and its rank."""
        self.job = ranks.gather(_random_identifier())[0]
        with together(ranks):
            self._acquire()
        files = self._files()
        self.run = max(ranks.gather(files[-1][1] if files else 0)) or self.job
        steps = ranks.gather(max((s for s, _, p in files if zipfile.is_zipfile(p)), default=-1))
        with together(ranks):
            self._check_run()
            if files and max(steps) < 0:
                reject(f"{files[-1][2]} is damaged, and no host has another: restore or remove it")
        return max(steps), steps.index(max(steps))

    def join(self, job: int, run: int) -> None:
        if self._lock < 0:
            self.job, self.run = job, run
            self._acquire()
            self._check_run()

    def load(self, step: int, allowed: AllowList) -> Any:
        try:
            saved = torch.load(self._path(step), map_location="cpu", weights_only=True)
            if saved["version"] != _VERSION:
                raise ValueError("another version of hocket has written it")
            pickled, archive, *storages = (t.untyped_storage() for t in saved["buffers"])
            first, second = (_tensor_table.bytes_of(s, False) for s in (pickled, archive))
            data = _state_transfer.Serialized(first, second, storages, json.loads(saved["rows"]))
            return _state_transfer.deserialize(data, allowed)
        except (pickle.PickleError, LookupError, OSError, RuntimeError, TypeError, ValueError) as e:
            text = "it is not hocket's" if isinstance(e, pickle.PickleError) else escaped(str(e))
            reject(f"cannot load {self._path(step)} ({text}). To start anew, remove it")

    def _write(self, step: int, state: Any) -> None:
        data, partial = _state_transfer.serialize(state), self.folder / ".hocket.partial"
        small = [torch.empty(len(b), dtype=torch.uint8, device="cpu") for b in data[:2]]
        for tensor, view in zip(small, data[:2]):
            _tensor_table.bytes_of(tensor.untyped_storage(), is_written=True)[:] = view
        large = [torch.empty(0, dtype=torch.uint8, device="cpu").set_(s) for s in data.storages]
        content = {"version": _VERSION, "rows": json.dumps(data.rows), "buffers": small + large}
        try:
            torch.save(content, partial)
            publish(partial, self._path(step))
        finally:
            partial.unlink(missing_ok=True)

    def save(self, step: int, state: Callable[[], Any], wait: bool) -> None:
        """With ``wait``, it returns only when any rank of this disk has finished writing."""
        try:
            with contextlib.ExitStack() as stack:
                try:
                    stack.enter_context(self._writing(wait))
                except (BlockingIOError, PermissionError):
                    return
                if not zipfile.is_zipfile(self._path(step)):
                    self._write(step, state())
                for older, run, path in self._files():
                    if older < step and run == self.run:
                        path.unlink()
        except (OSError, RuntimeError) as error:  # the training state is worth more than this file
            warnings.warn(
                f"FaultTolerant: rank {dist.get_rank()}: cannot write {self._path(step)} ({error})"
                ". The previous checkpoint stays. Check that the disk has room for two",
                stacklevel=2,
            )

    def is_due(self, step: int) -> bool:
        if self._every:
            return step // self._every > self._step // self._every
        return time.monotonic() >= self._due_seconds

    @contextlib.contextmanager
    def starting_interval(self, step: int) -> Iterator[None]:
        """The block writes the checkpoint. The longer that takes, the longer is the interval."""
        begin = time.monotonic()
        yield
        end = time.monotonic()
        self._step = step
        self._due_seconds = end + max(_INTERVAL_SECONDS, _INTERVAL_WRITES * (end - begin))
