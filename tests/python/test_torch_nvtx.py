# SPDX-License-Identifier: Apache-2.0
"""PyTorch's collectives reach an NVTX tool (tests/diagnosis/nvtx_injection.c) as ranges."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from ranks import run, start, stop

from hocket._library import find

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")
pytest.importorskip("hocket.torch")
INJECTION = find().parent / "libnvtx_injection.so"


def communicate(rank, ranks, place):
    os.environ.update(NVTX_INJECTION64_PATH=str(INJECTION), NVTX_LOG=place)
    start(rank, ranks, place)
    dist.all_reduce(torch.ones(11))
    dist.broadcast(torch.ones(13), 1, async_op=True).wait()
    (dist.recv if rank else dist.send)(torch.ones(17), 1 - rank)
    stop()
    return Path(f"{place}.{os.getpid()}").read_text()


@pytest.mark.skipif(not INJECTION.exists(), reason="built without NVTX or without the C tests")
def test_operations_are_ranges(tmp_path):
    # A process looks for a tool only once, and other tests may have made this one do so.
    logs = json.loads(subprocess.check_output([sys.executable, __file__, tmp_path]))
    assert len(logs) == 2
    for rank, log in enumerate(logs):
        rows = [line.split("\t") for line in log.splitlines()]
        assert {row[2] for row in rows} == {"hocket"}
        begun = {row[3]: (row[5], int(row[4])) for row in rows if row[0] == "begin"}
        assert sorted(row[3] for row in rows if row[0] == "end") == sorted(begun)
        expected = [("all_reduce", 44), ("broadcast", 52), ("recv" if rank else "send", 68)]
        assert [call for call in begun.values() if call in expected] == expected


if __name__ == "__main__":
    print(json.dumps(run(2, Path(sys.argv[1]), communicate)))
