# SPDX-License-Identifier: Apache-2.0
"""The folder of an unfinished run on one disk, which names its newest whole checkpoint.

A checkpoint, also a periodic one, gets its name only once it is complete. Training ends with one
more checkpoint, so that a failure in the rest of the script costs no step. At its exit, the script
deletes the folder and the checkpoints that it has not asked for.

resume_from_checkpoint and ckpt_path say where a run starts. A restart with the same value, or with
the run's last periodic checkpoint, resumes from the newest step. Any other value is obeyed.
"""

from __future__ import annotations

import atexit
import fcntl
import hashlib
import json
import os
import re
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from ... import _values
from .._errors import Invalid
from ..recovery._atomic_files import publish as publish
from ._refusal import reject

_PREFIX = "_hocket-run-"  # push_to_hub() leaves out names that begin with an underscore
_SAMPLE_BYTES = 1 << 16
_LIVE, _WRITING = 0, 1  # bytes of the lock file
_names: set[str | None] = set()  # of this script's runs
_finished: list[Record] = []


class Checkpoint(NamedTuple):
    path: str
    step: int
    ranks: int
    is_temporary: bool = False  # the program has not asked for it
    is_final: bool = False
    has_ended: bool = False  # the script may have gone on
    digest: str = ""  # a record of 0.10 has none


def check_name(what: str, name: object) -> None:
    if not isinstance(name, str) or not re.fullmatch(r"[\w.=+-]{1,100}", name, re.ASCII):
        reject(
            f"{what} is {name!r}: use up to 100 letters, digits and characters of _.=+-", Invalid
        )


def name_from_variable() -> str:
    if name := _values.getenv("HOCKET_RUN"):
        check_name("HOCKET_RUN", name)
    return name


def claim(name: str | None) -> None:
    """A restart may skip runs, so their order does not tell them apart."""
    if name in _names or (_names and None in {name, *_names}):
        reject("this script has several runs: pass each its own name=, such as name=f'fold{k}'")
    _names.add(name)


def unnamed_runs(root: Path) -> dict[str, set[str]]:
    """Returns the launchers of each."""
    runs = {}
    for folder in root.glob(f"{_PREFIX}*"):
        launch = _read(folder / "launch.json") or {"launchers": [], "is_named": False}
        if not launch["is_named"] and (launch["launchers"] or (folder / "newest.json").exists()):
            runs[folder.name.removeprefix(_PREFIX)] = set(launch["launchers"])
    return runs


def _read(file: Path) -> Any:
    try:
        return json.loads(file.read_text())
    except FileNotFoundError:
        return None


def files_of(path: Path) -> list[Path]:
    return [file for file in sorted([path, *path.rglob("*")]) if file.is_file()]


def _digest(path: str) -> str:
    """The end of a file of torch.save has checksums of all its tensors."""
    digest = hashlib.sha256()
    for file in files_of(Path(path)):
        if file == Path(path) or file.name == "optimizer.pt":
            with file.open("rb") as stream:
                stream.seek(max(0, file.stat().st_size - _SAMPLE_BYTES))
                digest.update(stream.read())
    return digest.hexdigest()[:16]


def is_unchanged(checkpoint: Checkpoint) -> bool:
    return checkpoint.digest in ("", _digest(checkpoint.path))


def write_whole(path: Path, write: Callable[[Path], object]) -> None:
    partial = path.with_name(f".{os.urandom(8).hex()}.partial")
    write(partial)
    publish(partial, path)


def _remove_if_temporary(checkpoint: Checkpoint | None) -> None:
    if checkpoint and checkpoint.is_temporary and is_unchanged(checkpoint):
        if os.path.isdir(checkpoint.path):
            shutil.rmtree(checkpoint.path, ignore_errors=True)
        else:
            Path(checkpoint.path).unlink(missing_ok=True)


class Record:
    """``requested`` is the program's resume argument. One rank at a time calls the other methods.

    A restart repeats that argument, or finds the last periodic checkpoint. The run's newest
    checkpoint continues either, and replaces it. Any other argument takes precedence.
    """

    def __init__(self, root: Path, name: str, requested: object) -> None:
        self.name, self.folder = name, root / f"{_PREFIX}{name}"
        self._file = self.folder / "newest.json"
        self.origin = os.path.abspath(str(requested)) if requested else None
        self._recorded_origin: str | None = None
        self._periodic: str | None = None
        self._pid = os.getpid()
        self._lock = -1

    def _take(self, byte: int, how: int) -> None:
        if self._lock < 0:
            self._lock = os.open(self.folder / "lock", os.O_RDWR | os.O_CREAT, 0o666)
        fcntl.lockf(self._lock, how, 1, byte)

    def _launch(self) -> dict[str, Any]:
        return _read(self.folder / "launch.json") or {"launchers": [], "ranks": 0}

    def acquire(self, launchers: set[str]) -> bool:
        """Returns False if another job has the run. Waits for a checkpoint that is being written.

        An excluded rank of the same launch may still be there, but it writes nothing.
        """
        try:
            self._take(_LIVE, fcntl.LOCK_EX | fcntl.LOCK_NB)
            self._take(_LIVE, fcntl.LOCK_SH)
        except (BlockingIOError, PermissionError):
            if launchers.isdisjoint(self._launch()["launchers"]):
                return False
        self._take(_WRITING, fcntl.LOCK_EX)
        self._take(_WRITING, fcntl.LOCK_UN)
        return True

    def hold(self, is_writing: bool = False) -> None:
        """Keeps other jobs out until this process ends, and with ``is_writing`` restarts too."""
        self._take(_WRITING if is_writing else _LIVE, fcntl.LOCK_SH)

    def newest(self) -> Checkpoint | None:
        if not (content := _read(self._file)):
            return None
        self._recorded_origin, self._periodic, fields = content
        path = self.folder.parent / fields[0]
        return Checkpoint(str(path), *fields[1:]) if path.exists() else None

    def has_lost_checkpoint(self) -> bool:
        is_asked_for = self._file.exists() and not self.newest()
        return is_asked_for and self.origin in (None, self._recorded_origin)

    def resumable(self) -> Checkpoint | None:
        """Returns the newest checkpoint, unless the program asks for another start."""
        newest = self.newest()
        if newest and self.origin in (None, self._recorded_origin, self._periodic, newest.path):
            self.origin = self._recorded_origin
            return newest
        self._periodic = None
        return None

    def first_ranks(self, launchers: set[str], resumed: Checkpoint | None) -> int:
        """Returns with how many ranks the run has begun, or 0 if it begins now."""
        launch = self._launch()
        if resumed:
            return launch["ranks"] or resumed.ranks
        return 0 if launchers.isdisjoint(launch["launchers"]) else int(launch["ranks"])

    def begin(self, launchers: set[str], first_ranks: int, is_named: bool) -> None:
        known = sorted(launchers.union(self._launch()["launchers"]))
        text = json.dumps({"launchers": known, "ranks": first_ranks, "is_named": is_named})
        write_whole(self.folder / "launch.json", lambda path: path.write_text(text))

    def remove_partial_files(self, kept: Path) -> None:
        for stale in {*self.folder.glob("partial-*")} - {kept}:
            shutil.rmtree(stale, ignore_errors=True)
        for stale in self.folder.glob(".*.partial"):
            stale.unlink(missing_ok=True)

    def forget(self) -> None:
        self._file.unlink(missing_ok=True)

    def _write(self, origin: str | None, checkpoint: Checkpoint) -> None:
        """The path is relative, so that the output folder may be moved."""
        path, root = Path(checkpoint.path), self.folder.parent
        stored = str(path.relative_to(root) if path.is_relative_to(root) else path)
        text = json.dumps([origin, self._periodic, checkpoint._replace(path=stored)])
        write_whole(self._file, lambda partial: partial.write_text(text))

    def expect_rewrite(self, path: Path) -> None:
        """Call it before this run replaces a file, so that a kill leaves no wrong digest."""
        if (newest := self.newest()) and newest.path == str(path):
            self._write(self._recorded_origin, newest._replace(digest=""))

    def add(self, checkpoint: Checkpoint) -> None:
        previous = self.newest()
        if not checkpoint.is_temporary:
            self._periodic = checkpoint.path
        origin = self._recorded_origin if previous else self.origin
        self._write(origin, checkpoint._replace(digest=_digest(checkpoint.path)))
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
            self.forget()
            os.close(self._lock)  # NFS would keep an open file, and so its folder
            _remove_if_temporary(newest)
            shutil.rmtree(self.folder, ignore_errors=True)


def keep_finished_runs() -> None:
    _finished.clear()


@atexit.register
def _remove_finished_runs() -> None:
    if not hasattr(sys, "last_value"):  # an uncaught exception
        for record in _finished:
            record._remove()
