# SPDX-License-Identifier: Apache-2.0
"""The block that keeps glibc from trimming its heap between two steps of DDP."""

import ctypes
import os

import pytest

torch = pytest.importorskip("torch")

from contract import require_native, run  # noqa: E402
from ranks import start, stop  # noqa: E402

MIB = 1 << 20
libc = ctypes.CDLL(None)
libc.sbrk.restype = libc.malloc.restype = ctypes.c_void_p
libc.free.argtypes = [ctypes.c_void_p]


@pytest.mark.parametrize(
    "mib, variable, is_kept",
    [(400, "UNUSED", True), (400, "MALLOC_TRIM_THRESHOLD_", False), (2000, "UNUSED", False)],
)
def test_the_memory_of_a_step_is_kept_until_the_group_ends(tmp_path, mib, variable, is_kept):
    require_native()

    def body(rank, ranks, place):
        os.environ[variable] = "0"
        start(rank, ranks, place)
        bucket = torch.ones(MIB)
        libc.free(libc.malloc(16 * MIB))  # raises the threshold for mmap
        gap = libc.malloc(8 * MIB)
        before = libc.sbrk(0)
        step = [libc.malloc(8 * MIB) for _ in range(mib // 8)]
        libc.free(gap)  # takes the small allocations, which would keep the heap too
        torch.distributed.all_reduce(bucket, async_op=True).get_future().wait()
        for block in step:
            libc.free(block)
        assert (libc.sbrk(0) > before + 100 * MIB) == is_kept
        stop()
        assert libc.sbrk(0) < before + 100 * MIB

    run(1, tmp_path, body)
