# SPDX-License-Identifier: Apache-2.0
"""Did hocket do the work? Counts what each process had done by it, from the files that a run left
in the folder that HOCKET_TRACE named. A program that never asks hocket leaves none.

    HOCKET_TRACE=t HOCKET_REPLACE=gloo torchrun --nproc-per-node 2 train.py
    python served.py t [PROCESSES]         exit code 1 if fewer processes than that (1) were served
"""

from __future__ import annotations

import struct
import sys
from collections import Counter
from pathlib import Path

HEAD, EVENT, OPERATION = 128, 96, 1  # of src/diag/trace_form.h


def served(folder: Path | str) -> dict[int, int]:
    """Operations by process id; 0 for one that only made communicators."""
    count: Counter[int] = Counter()
    for path in Path(folder).glob("*.hktrace"):
        data = path.read_bytes()
        _, ranks, pid = struct.unpack_from("<3I", data, 48)
        events = data[HEAD::EVENT]  # the first byte of each: its kind
        count[pid] += events.count(OPERATION) if ranks > 1 else 0
    return dict(count)


def main(folder: str, processes: str = "1") -> int:
    count = served(folder)
    for pid, operations in sorted(count.items()):
        print(f"process {pid}: {operations} operations by hocket")
    busy = sum(operations > 0 for operations in count.values())
    if busy < int(processes):
        print(f"{busy} of {processes} processes were served by hocket", file=sys.stderr)
    return busy < int(processes)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
