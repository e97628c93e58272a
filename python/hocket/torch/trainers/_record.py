# SPDX-License-Identifier: Apache-2.0
"""The folder of an unfinished run, which names its newest whole checkpoint.

A checkpoint, also a periodic one, gets its name only once it is complete. Training ends with one
more checkpoint, so that a failure in the rest of the script costs no step. When rank 0 exits, it
deletes the folder and the checkpoints that the script has not asked for.

resume_from_checkpoint and ckpt_path say where a run starts. A restart with the same value, or with
the run's last periodic checkpoint, resumes from the newest step. Any other value is obeyed.
"""

from __future__ import annotations

import atexit
import hashlib
import itertools
import json
import os
import re
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from ... import _values

_calls = itertools.count()  # tells the stages of one script apart
_finished: list[Record] = []


class Checkpoint(NamedTuple):
    path: str
    step: int
    ranks: int
    is_temporary: bool = False  # the program has not asked for it
    is_final: bool = False


def _identity(model: Any) -> str:
    run_id = os.environ.get("TORCHELASTIC_RUN_ID", "")
    if re.fullmatch(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", run_id):
        run_id = ""  # torchrun --standalone draws one at each launch
    job = _values.getenv("HOCKET_JOB") or (run_id, os.path.basename(sys.argv[0]), sys.argv[1:])
    shapes = [(name, tuple(p.size())) for name, p in model.named_parameters()]
    return hashlib.sha256(repr((job, shapes, next(_calls))).encode()).hexdigest()[:12]


def _flush(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def publish(partial: Path, path: Path) -> None:
    """Gives a completely written file or folder its final name."""
    for part in *partial.rglob("*"), partial:
        _flush(part)
    replaced = partial.with_name(f"{partial.name}.replaced")
    if path.is_dir():
        path.rename(replaced)
    partial.replace(path)
    shutil.rmtree(replaced, ignore_errors=True)


def write_whole(path: Path, write: Callable[[Path], object]) -> None:
    partial = path.with_name(f".{os.urandom(8).hex()}.partial")
    write(partial)
    publish(partial, path)


def _remove_if_temporary(checkpoint: Checkpoint | None) -> None:
    if checkpoint and checkpoint.is_temporary:
        if os.path.isdir(checkpoint.path):
            shutil.rmtree(checkpoint.path, ignore_errors=True)
        else:
            Path(checkpoint.path).unlink(missing_ok=True)


class Record:
    """``requested`` is the program's resume argument. One rank at a time calls the other methods.

    A restart repeats that argument, or finds the last periodic checkpoint. The run's newest
    checkpoint continues either, and replaces it. Any other argument takes precedence.
    """

    def __init__(self, root: str, model: Any, requested: object) -> None:
        # push_to_hub() leaves out names that begin with an underscore.
        self.folder = Path(os.path.abspath(root)) / f"_hocket-run-{_identity(model)}"
        self._file = self.folder / "newest.json"
        self._origin = os.path.abspath(str(requested)) if requested else None
        self._periodic: str | None = None
        self._pid = os.getpid()
        self.resumed: Checkpoint | None = None
        origin, newest = self._origin, self.newest()
        if newest and origin in (None, self._origin, self._periodic, newest.path):
            self.resumed = newest
        else:
            self._origin, self._periodic = origin, None

    def newest(self) -> Checkpoint | None:
        try:
            self._origin, self._periodic, fields = json.loads(self._file.read_text())
        except FileNotFoundError:
            return None
        return Checkpoint(*fields) if os.path.exists(fields[0]) else None

    def begin(self) -> str:
        """Removes what earlier attempts have left, and names a new subfolder for partial files."""
        for stale in self.folder.glob("partial-*"):
            shutil.rmtree(stale, ignore_errors=True)
        if not self.resumed:
            self._file.unlink(missing_ok=True)
        (partial := self.folder / f"partial-{os.urandom(8).hex()}").mkdir(parents=True)
        return partial.name

    def add(self, checkpoint: Checkpoint) -> None:
        previous = self.newest()
        if not checkpoint.is_temporary:
            self._periodic = checkpoint.path
        text = json.dumps([self._origin, self._periodic, checkpoint])
        write_whole(self._file, lambda path: path.write_text(text))
        if previous and previous.path != checkpoint.path:
            _remove_if_temporary(previous)

    def save_history(self, history: bytes) -> None:
        write_whole(self.folder / "history", lambda path: path.write_bytes(history))

    def take_history(self) -> bytes | None:
        """Only one restart may continue it, or the records of two would look like one job's."""
        try:
            history = (file := self.folder / "history").read_bytes()
        except FileNotFoundError:
            return None
        file.unlink()
        return history

    def remove_at_exit(self) -> None:
        """Until then the script may fail, and its restart must not train again."""
        _finished.append(self)

    def _remove(self) -> None:
        if os.getpid() == self._pid:
            newest = self.newest()
            self._file.unlink(missing_ok=True)
            _remove_if_temporary(newest)
            shutil.rmtree(self.folder, ignore_errors=True)


def keep_finished_runs() -> None:
    _finished.clear()


@atexit.register
def _remove_finished_runs() -> None:
    if not hasattr(sys, "last_value"):  # an uncaught exception
        for record in _finished:
            record._remove()
