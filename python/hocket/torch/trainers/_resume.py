# SPDX-License-Identifier: Apache-2.0
"""Finds a run and its newest checkpoint on any host, and copies that to the hosts that lack it.

Ranks that see the same folder share a disk. The lowest of them, its leader, keeps the record there.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, NamedTuple

from ..._comm import Comm
from . import _record, _restart
from ._record import Checkpoint, Record
from ._refusal import reject, say

_CHUNK_BYTES = 16 << 20


class Opened(NamedTuple):
    record: Record
    partial: Path  # a folder for incomplete files
    disks: list[int]  # the leader of each rank
    first_ranks: int
    resumed: Checkpoint | None
    history: bytes | None


class _Found(NamedTuple):
    """By a leader."""

    refusal: str = ""
    first_ranks: int = 0
    newest: Checkpoint | None = None
    origin: str | None = None
    history: bytes | None = None
    has_lost_checkpoint: bool = False


def gather(comm: Comm | None, value: Any) -> list[Any]:
    return comm.all_gather_object(value) if comm else [value]


def _name_of_launch(comm: Comm | None, root: Path, launchers: set[str]) -> str:
    """Returns the name of the unnamed run that one of these launchers has begun, or a new one."""
    runs = _record.unnamed_runs(root)
    own = [name for name, others in runs.items() if launchers & others]
    found = gather(comm, (own, sorted(runs), os.urandom(6).hex()))
    for names, _, _ in found:
        if names:
            return str(names[0])
    if (others := sorted({n for _, names, _ in found for n in names})) and not (comm and comm.rank):
        say(f"starting a new run. To resume an earlier one, set HOCKET_RUN={' or '.join(others)}")
    return str(found[0][2])


def _find_disks(comm: Comm | None, partial: Path) -> list[int]:
    try:
        partial.mkdir(parents=True)
        (partial / "disk").write_text(os.urandom(8).hex())
    except FileExistsError:
        pass
    gather(comm, None)
    disks = gather(comm, (partial / "disk").read_text())
    return list(map(disks.index, disks))


def _look(record: Record, launchers: set[str], partial: Path) -> _Found:
    if not record.acquire(launchers):
        return _Found(f"another job is training the run in {record.folder}: give each its own name")
    newest = record.resumable()
    if newest and Path(newest.path).parent != record.folder and not _record.is_unchanged(newest):
        return _Found(
            f"another run has overwritten {newest.path}: give each its own output folder. To start "
            f"anew, delete {record.folder}"
        )
    record.remove_partial_files(partial)
    is_lost = not newest and record.has_lost_checkpoint()
    first_ranks = record.first_ranks(launchers, newest)
    return _Found("", first_ranks, newest, record.origin, record.take_history(), is_lost)


def _copy(comm: Comm, source: int, path: Path, partial: Path) -> None:
    """Writes the source's file or folder ``path`` into the others' ``partial``."""
    files = _record.files_of(path) if comm.rank == source else []
    sizes = [(str(file.relative_to(path.parent)), file.stat().st_size) for file in files]
    chunk = memoryview(bytearray(_CHUNK_BYTES))
    for name, size in comm.broadcast_object(sizes, source):
        file = (path.parent if comm.rank == source else partial) / name
        if comm.rank != source and not file.resolve().is_relative_to(partial.resolve()):
            reject(f"the checkpoint has a file outside its folder, {name!r}: remove it")
        file.parent.mkdir(parents=True, exist_ok=True)
        with file.open("rb" if comm.rank == source else "wb") as stream:
            for offset in range(0, size, _CHUNK_BYTES):
                part = chunk[: min(size - offset, _CHUNK_BYTES)]
                if comm.rank == source:
                    stream.readinto(part)  # type: ignore[attr-defined]
                comm.broadcast(part, source)
                if comm.rank != source:
                    stream.write(part)


def _content(checkpoint: Checkpoint) -> object:
    return checkpoint._replace(path="", is_temporary=False, has_ended=False)


def _spread(comm: Comm | None, record: Record, found: dict[int, _Found], partial: Path) -> None:
    """Afterwards the record on each disk names the newest checkpoint, or none does."""
    rank = comm.rank if comm else 0
    ranked = [
        (f.newest.step, f.newest.is_final, -r, f.newest) for r, f in found.items() if f.newest
    ]
    if not ranked:
        return record.forget() if rank in found else None
    *_, negated, newest = max(ranked)
    source = -negated
    lacking = [
        r for r, f in found.items() if not f.newest or _content(f.newest) != _content(newest)
    ]
    if comm and lacking and rank in (members := sorted([source, *lacking])):
        with comm.group(members) as group:
            _copy(group, members.index(source), Path(newest.path), partial)
        if rank != source:
            path = record.folder / Path(newest.path).name
            _record.publish(partial / path.name, path)
            if not found[rank].newest:
                record.forget()
            record.origin = found[source].origin
            record.add(newest._replace(path=str(path), is_temporary=True))


def open_run(comm: Comm | None, root: str, name: str | None, requested: object) -> Opened:
    """A collective. ``name`` is the script's, and ``requested`` its resume argument."""
    rank, ranks = (comm.rank, comm.ranks) if comm else (0, 1)
    given = "-".join(filter(None, (_record.name_from_variable(), name)))
    views = gather(comm, (_restart.launcher(), given, os.urandom(8).hex()))
    if len(names := {view[1] for view in views}) > 1:
        reject(f"the ranks name the runs {sorted(names)}: set the same HOCKET_RUN on all hosts")
    launchers = {view[0] for view in views} - {""}
    folder = Path(os.path.abspath(root))
    record = Record(folder, given or _name_of_launch(comm, folder, launchers), requested)
    disks = _find_disks(comm, partial := record.folder / f"partial-{views[0][2]}")
    each = gather(comm, _look(record, launchers, partial) if disks[rank] == rank else None)
    found: dict[int, _Found] = {r: f for r, f in enumerate(each) if f}
    for f in found.values():
        if f.refusal:
            reject(f.refusal)
        if f.has_lost_checkpoint and not any(other.newest for other in found.values()):
            reject(f"the checkpoint that {record.folder} names is gone: restore it, or delete that")
        if f.newest and f.newest.has_ended and not name:
            reject(
                f"the run in {record.folder} has finished, and this may be it or the script's next "
                "one: pass name= to checkpoint_on_failure. To continue from it, unset HOCKET_RUN "
                f'and pass name="{record.name}"'
            )
    first_ranks = max(found.values(), key=lambda f: (bool(f.newest), f.first_ranks)).first_ranks
    if rank in found:
        record.begin(launchers, first_ranks or ranks, is_named=bool(given))
    _spread(comm, record, found, partial)
    resumed = gather(comm, record.newest() if rank in found else None)[disks[rank]]
    record.hold()
    history = next((f.history for f in found.values() if f.history), None)
    return Opened(record, partial, disks, first_ranks or ranks, resumed, history)
