# SPDX-License-Identifier: Apache-2.0
"""Adds the native backend's collectives to the dumps of torch's flight recorder.

torch does not export its recorder to extensions, so the extension keeps its own records, and the
two functions that dump torch's are wrapped.
"""

from __future__ import annotations

import json
import math
import os
import pickle
import threading
import weakref
from collections.abc import Callable
from typing import Any

import torch

from .. import _patches

Dump = dict[str, Any]
_SIZE_VARIABLES = ("TORCH_FR_BUFFER_SIZE", "TORCH_NCCL_TRACE_BUFFER_SIZE")
_DEFAULT_SIZE = 2000  # as torch's
_FIRST_GROUP_ID = 1000  # beyond those of Gloo's groups in the same dump


class _GroupInfo:
    """What a dump says about a group. It outlives the group, as the records do."""

    def __init__(self, backend: Any) -> None:
        self.backend = weakref.ref(backend)
        self.number: int = _FIRST_GROUP_ID + backend._number
        self.ranks: list[int] = backend._global_ranks
        self.name, self.description = backend._key, ""

    def refresh(self) -> None:
        if (backend := self.backend()) is not None:
            backend._communicator.finish(0, 0)  # which retires those that nobody has waited for
            self.description = backend._desc


_groups: dict[int, _GroupInfo] = {}  # by the backend's number


def add_group(backend: Any) -> None:
    _groups[backend._number] = _GroupInfo(backend)


def _tensors(record: Dump, side: str) -> tuple[list[list[int]], list[str]]:
    """Returns sizes and dtypes. torch's analyzer expects one tensor for all blocks of a list."""
    tensors = record[side]
    has_blocks = (record["operation"], side) in (
        ("all_gather", "outputs"),
        ("reduce_scatter", "inputs"),
    )
    if has_blocks and len(tensors) > len(record["inputs" if side == "outputs" else "outputs"]):
        shapes = [shape for shape, _ in tensors]
        same = all(shape == shapes[0] for shape in shapes)
        stacked = [len(shapes), *shapes[0]] if same else [sum(map(math.prod, shapes))]
        tensors = [(stacked, tensors[0][1])]
    return [shape for shape, _ in tensors], [dtype for _, dtype in tensors]


def _entry(record: Dump, threads: dict[int | None, str], unknown_time: int | None) -> Dump:
    group = _groups[record["group_id"]]
    input_sizes, input_dtypes = _tensors(record, "inputs")
    output_sizes, output_dtypes = _tensors(record, "outputs")
    return {
        "pg_id": group.number,
        "process_group": (group.name, group.description),
        # torch's analyzer rejects backends that it does not know.
        "profiling_name": f"gloo:{record['operation']}",
        "collective_seq_id": record["collective_number"],
        "p2p_seq_id": 0,
        "op_id": record["sequence_number"],
        "is_p2p": False,
        "thread_id": str(record["thread_id"]),
        "thread_name": threads.get(record["thread_id"], ""),
        "time_created_ns": record["created_ns"],
        "time_discovered_started_ns": unknown_time,
        "time_discovered_completed_ns": unknown_time,
        "timeout_ms": record["timeout_us"] // 1000,
        "input_sizes": input_sizes,
        "input_dtypes": input_dtypes,
        "output_sizes": output_sizes,
        "output_dtypes": output_dtypes,
        "state": "completed" if record["succeeded"] else "scheduled",
        "retired": record["retired"],
    }


def _add_groups(dump: Dump, records: list[Dump], number: Callable[[int], Any]) -> None:
    for group_id in {record["group_id"] for record in records}:
        group = _groups[group_id]
        own = [record for record in records if record["group_id"] == group_id]
        completed = [record["collective_number"] for record in own if record["succeeded"]]
        dump["pg_config"][group.name] = {
            "name": group.name,
            "desc": group.description,
            "ranks": str(group.ranks),
        }
        dump["pg_status"][str(group.number)] = {
            "last_enqueued_collective": number(own[-1]["collective_number"]),
            "last_started_collective": number(-1),
            "last_completed_collective": number(max(completed, default=-1)),
        }


def _merge(
    dump: Dump, extension: Any, entries: Any, frames: Any, only_active: Any, *, as_json: bool
) -> None:
    """Adds the records to ``dump``. Takes torch's arguments, where None means its default."""
    for group in list(_groups.values()):
        group.refresh()
    records = extension.flight_records()
    _add_groups(dump, records, str if as_json else int)
    if entries is False or not records:
        return
    threads = {thread.ident: thread.name for thread in threading.enumerate()}
    merged = dump.setdefault("entries", [])
    for record in records:
        if only_active and record["succeeded"]:
            continue
        entry = _entry(record, threads, 0 if as_json else None)
        entry["record_id"] = record["id"] - 1
        if frames is not False:
            entry["frames"] = record["frames"]
        merged.append(entry)
    merged.sort(key=lambda entry: entry["time_created_ns"])


def install(extension: Any) -> None:
    """Call it once. Python stacks are recorded only if the buffer size is set explicitly."""
    given = next(filter(None, map(os.environ.get, _SIZE_VARIABLES)), "").strip()
    size = int(given) if given.isdecimal() else _DEFAULT_SIZE
    extension.configure_flight_recorder(size, bool(given))
    c10d = torch._C._distributed_c10d
    dump_pickle, dump_json = c10d._dump_fr_trace, c10d._dump_fr_trace_json

    def _dump_fr_trace(
        includeCollectives: bool | None = None,
        includeStackTraces: bool | None = None,
        onlyActive: bool | None = None,
    ) -> bytes:
        dump = pickle.loads(dump_pickle(includeCollectives, includeStackTraces, onlyActive))
        _merge(dump, extension, includeCollectives, includeStackTraces, onlyActive, as_json=False)
        return pickle.dumps(dump, protocol=2)

    def _dump_fr_trace_json(
        includeCollectives: bool | None = None, onlyActive: bool | None = None
    ) -> bytes:
        dump = json.loads(dump_json(includeCollectives, onlyActive))
        _merge(dump, extension, includeCollectives, False, onlyActive, as_json=True)
        return json.dumps(dump, separators=(",", ":")).encode()

    wrappers = {wrapper.__name__: wrapper for wrapper in (_dump_fr_trace, _dump_fr_trace_json)}
    _patches.apply("flight_recorder", lambda _, name: wrappers[name])
