# SPDX-License-Identifier: Apache-2.0
"""Arrays and CPU tensors in pinned memory follow the default stream. `make gpu-check` runs this."""

import ctypes
import os
from ctypes import byref, c_size_t, c_uint64, c_void_p

import numpy as np
import pytest
import torch
import torch.distributed as dist
from ranks import run

import hocket
import hocket.torch
from hocket._library import find

BYTES = 4096
DELAY_US = 50_000


def filled_late(delay_us=DELAY_US):
    """Returns pinned memory that the default stream is about to fill with ones."""
    cuda = ctypes.CDLL(str(find().resolve().parent / "mock_cuda" / "libcuda.so.1"))
    context, host, device, size = c_void_p(), c_void_p(), c_uint64(), c_size_t(BYTES)
    assert not (cuda.cuInit(0) or cuda.cuDevicePrimaryCtxRetain(byref(context), 0))
    assert not (cuda.cuCtxSetCurrent(context) or cuda.cuMemAllocHost_v2(byref(host), size))
    assert not cuda.cuMemAlloc_v2(byref(device), size)
    ctypes.memset(host, 0, BYTES)
    assert not cuda.mock_cuda_set_delay(None, c_uint64(delay_us))
    assert not cuda.cuMemsetD8Async(device, 1, size, None)
    assert not cuda.cuMemcpyDtoHAsync_v2(host, device, size, None)
    return np.frombuffer((ctypes.c_uint8 * BYTES).from_address(host.value), "u1")


def with_numpy(_rank, _ranks, _place):
    with hocket.init() as comm:
        assert (comm.all_reduce(filled_late()) == 2).all()


def test_numpy(tmp_path):
    run(2, tmp_path, with_numpy)


def with_torch(rank, ranks, place, backend):
    os.environ["HOCKET_TORCH_BACKEND"] = backend
    dist.init_process_group("hocket", f"file://{place}", world_size=ranks, rank=rank)
    x = torch.from_numpy(filled_late())
    dist.all_reduce(x)
    assert (x == 2).all()
    x = torch.from_numpy(filled_late()) if rank else torch.zeros_like(x)
    (dist.send if rank else dist.recv)(x, 1 - rank)
    assert (x == 1).all()
    dist.destroy_process_group()


@pytest.mark.parametrize("backend", ["native", "python"])
def test_torch(tmp_path, backend):
    run(2, tmp_path, with_torch, backend)


def beside_a_blocked_stream(rank, ranks, place, backend):
    os.environ["HOCKET_TORCH_BACKEND"] = backend
    hocket.torch.replace("gloo")
    dist.init_process_group("gloo", f"file://{place}", world_size=ranks, rank=rank)
    x = torch.from_numpy(filled_late(delay_us=3600 * 10**6)).fill_(3)
    dist.all_reduce(x)
    assert (x == 6).all()
    dist.destroy_process_group()


@pytest.mark.parametrize("backend", ["native", "python"])
def test_gloos_replacement_waits_for_no_stream(tmp_path, backend):
    run(2, tmp_path, beside_a_blocked_stream, backend)
