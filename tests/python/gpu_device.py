# SPDX-License-Identifier: Apache-2.0
"""The device of test_torch_gpu*.py: "cuda" if torch has a GPU, and otherwise the test device of
tests/gpu/torch_device on the mock driver. Only ranks use it, because CUDA does not survive a fork.
"""

from __future__ import annotations

import functools
import hashlib
import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import ranks as launcher
import torch
import torch.distributed as dist

import hocket.torch
from hocket._library import find
from hocket.torch.backend import _group
from hocket.torch.extension import _build

MOCK = "mockgpu"
_GPU_TESTS = Path(__file__).parents[2] / "tests" / "gpu"


@functools.cache
def device_type() -> str:
    """Returns the device under test. Call it before ranks are forked."""
    if os.environ.get("HOCKET_TEST_GPU") == "mock" or not torch.version.cuda:
        return MOCK
    probe = [sys.executable, "-c", "import torch; exit(not torch.cuda.is_available())"]
    return MOCK if subprocess.call(probe) else "cuda"


@functools.cache
def _library() -> Path:
    """Returns the test device, which it compiles into the build folder unless it is there."""
    build = find().resolve().parent
    driver = build / "mock_cuda" / "libcuda.so.1"
    assert driver.exists(), f"{driver} is missing: run `make gpu-check`"
    cache = dict(line.partition("=")[::2] for line in (build / "CMakeCache.txt").open())
    command = [
        *shlex.split(os.environ.get("CXX") or "c++"),
        *_build.compile_flags(),
        *("-O0", f"-I{_GPU_TESTS}", f"-idirafter{cache['HOCKET_CUDA_INCLUDE:PATH'].strip()}"),
        *("-shared", "-xc++", "-", "-xnone", str(driver), f"-Wl,-rpath,{driver.parent}"),
        *(f"-L{Path(torch.__file__).parent / 'lib'}", "-lc10", "-ltorch_cpu"),
    ]
    files = [*sorted((_GPU_TESTS / "torch_device").glob("*.?pp")), _GPU_TESTS / "mock_cuda.h"]
    key = repr((torch.__version__, command, [file.read_bytes() for file in files]))
    library = build / f"torch_device-{hashlib.sha256(key.encode()).hexdigest()[:16]}.so"
    if not library.exists():
        # One translation unit, since most of the time goes into torch's headers.
        unit = "".join(f'#include "{file}"\n' for file in files if file.suffix == ".cpp")
        with tempfile.TemporaryDirectory(dir=build) as folder:
            subprocess.run([*command, "-o", f"{folder}/new"], input=unit, text=True, check=True)
            Path(folder, "new").replace(library)
    return library


@contextmanager
def _stream_context(stream: Any) -> Iterator[None]:
    with stream:
        yield


def _load_test_device() -> None:
    torch.ops.load_library(_library())
    torch.utils.rename_privateuse1_backend(MOCK)
    module = SimpleNamespace(
        is_available=lambda: True,
        is_initialized=lambda: True,
        device_count=lambda: 2,
        current_device=torch.accelerator.current_device_index,
        set_device=torch.accelerator.set_device_index,
        current_stream=torch.accelerator.current_stream,
        stream=_stream_context,
        Stream=torch.Stream,
        Event=torch.Event,
        # Random numbers come from the CPU's generator.
        manual_seed_all=lambda seed: None,
        get_rng_state=lambda device: torch.get_rng_state(),
        set_rng_state=lambda state, device: torch.set_rng_state(state),
        _is_in_bad_fork=lambda: False,
    )
    torch._register_device_module(MOCK, module)
    # A CUDA build of torch lists "cuda" for both.
    for backend in "gloo", "hocket":
        dist.Backend.backend_capability[backend].append(MOCK)


def is_real() -> bool:
    """Returns false on the mock driver, also under the CUDA build of torch."""
    return device_type() == "cuda" and "MOCK_CUDA_PROFILE" not in os.environ


def nccl_variables(rank: int, interface: str) -> dict[str, str]:
    """NCCL accepts ranks on one GPU only if it takes them for different hosts."""
    return {"NCCL_HOSTID": f"host{rank}", "NCCL_NET": "Socket", "NCCL_SOCKET_IFNAME": interface}


def prepare() -> None:
    """Call it before ranks are forked, outside their time limit."""
    if device_type() == MOCK:
        _library()


def select(rank: int) -> torch.device:
    """Returns the rank's device, and makes it the current one."""
    if device_type() == MOCK:
        _load_test_device()
    device = torch.device(device_type(), rank % torch.accelerator.device_count())
    torch.accelerator.set_device_index(device)
    return device


def _rank(
    rank: int,
    ranks: int,
    place: str,
    body: Callable[..., Any],
    name: str,
    bind: bool,
    hosts: str,
    destroys: bool,
    *args: Any,
) -> Any:
    torch.set_num_threads(1)
    device = select(rank)
    if hosts:
        os.environ["HOCKET_HOST_KEY"] = hosts[rank]
    os.environ.update(nccl_variables(rank, os.environ.setdefault("GLOO_SOCKET_IFNAME", "lo")))
    vars(dist).setdefault("all_gather_single", dist.all_gather_into_tensor)  # before PyTorch 2.13
    vars(dist).setdefault("reduce_scatter_single", dist.reduce_scatter_tensor)
    hocket.torch.compress_by_variable()  # as the import of torch does
    if name == "gloo":
        hocket.torch.replace("gloo")
    dist.init_process_group(
        name.removeprefix("real ").format(device=device.type),
        f"file://{place}",
        timedelta(seconds=40 if is_real() else 20),
        world_size=ranks,
        rank=rank,
        device_id=device if bind else None,
    )
    is_hocket = _group._backend_for(dist.group.WORLD, device) is not None
    assert is_hocket == (name not in ("nccl", "real gloo"))
    result = body(rank, ranks, device, *args)
    if destroys:  # NCCL would wait for a lost rank
        dist.destroy_process_group()
    return result


def run(
    ranks: int,
    place: Path,
    body: Callable[..., Any],
    name: str,
    *args: Any,
    bind: bool = False,
    hosts: str = "",
    lost: tuple[int, ...] = (),
) -> list[Any]:
    """Runs ``body(rank, ranks, device, *args)`` in a default group, and returns the results.

    The backend "gloo" means hocket in its place, unlike "real gloo". ``bind`` passes ``device_id``.
    ``hosts`` has a letter for each rank.
    """
    prepare()
    return launcher.run(ranks, place, _rank, body, name, bind, hosts, not lost, *args, lost=lost)


def delay(milliseconds: float) -> None:
    """Keeps the current stream busy for about this long, and returns at once."""
    if device_type() == MOCK:
        torch.ops.test_device.sleep(int(milliseconds * 1000))
    else:
        torch.cuda._sleep(int(milliseconds * 2e6))
