# SPDX-License-Identifier: Apache-2.0
"""Support for the tests of Gloo's contract (test_torch_contract_*.py) on the native backend.

With HOCKET_TEST_ORACLE=gloo they run on Gloo itself. A new test must pass there first.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import ranks as launcher
import torch
import torch.distributed as dist

import hocket.torch

ON_GLOO = os.environ.get("HOCKET_TEST_ORACLE") == "gloo"
LONG = timedelta(seconds=600)  # beyond the limit of a test, so it never expires
CPU = torch.device("cpu")
# Runs a test with hocket under its own name, and as the replacement of Gloo.
both_names = pytest.mark.parametrize("name", ["gloo"] if ON_GLOO else ["hocket", "gloo"])
_BACKENDS = ["python"] if os.getenv("HOCKET_TORCH_BACKEND") == "python" else ["native", "python"]
both_backends = pytest.mark.parametrize("backend", ["native"] if ON_GLOO else _BACKENDS)


def require_native() -> None:
    """Skips the test unless the native backend, or the oracle, can run."""
    if ON_GLOO:
        return
    if os.environ.get("HOCKET_TORCH_BACKEND") == "python":
        pytest.skip("HOCKET_TORCH_BACKEND=python: only the native backend has Gloo's contract")
    from hocket.torch.extension import _build

    if not _build.load_cached():
        try:
            _build.check_prerequisites()
        except _build.BuildError as error:
            pytest.skip(f"no native backend: {error}")
        _build.build()  # here, outside the time limit of the ranks


def run(n: int, place: Path, body: Callable[..., Any], *args: Any, **kwargs: Any) -> list[Any]:
    """Like ranks.run, where the contract applies."""
    require_native()
    return launcher.run(n, place, body, *args, **kwargs)


def run_on_backend(
    n: int, place: Path, body: Callable[..., Any], backend: str, *args: Any, **kwargs: Any
) -> list[Any]:
    """Like ranks.run, for a body that takes "native" or "python" first."""
    return (run if backend == "native" else launcher.run)(n, place, body, backend, *args, **kwargs)


def select(name: str, backend: str = "native") -> str:
    """Prepares this rank, and returns the backend to ask torch for.

    "gloo" as the CPU's backend in ``name`` means hocket as its replacement.
    """
    torch.set_num_threads(1)
    os.environ.setdefault("GLOO_SOCKET_IFNAME", "lo")
    os.environ.pop("HOCKET_REPLACE", None)
    if ON_GLOO:
        return name.replace("hocket", "gloo")
    os.environ["HOCKET_TORCH_BACKEND"] = backend
    if "hocket" not in name:
        hocket.torch.replace("gloo")
    return name


def start(rank: int, ranks: int, place: str, name: str = "hocket", backend: str = "native") -> Any:
    """Initializes and returns the default group, with a timeout that never expires."""
    dist.init_process_group(
        select(name, backend), f"file://{place}", rank=rank, world_size=ranks, timeout=LONG
    )
    check_backend(dist.group.WORLD)
    return dist.group.WORLD


def check_backend(group: Any) -> None:
    """Fails if Gloo itself serves the CPU in a test of hocket, or the reverse."""
    backend = group._get_backend(CPU)
    backend = getattr(backend, "wrapped_pg", backend)
    assert (type(backend) is dist.ProcessGroupGloo) == ON_GLOO, type(backend)


def summed(value: float, group: Any = None) -> Any:
    """Like total(), but through dist.all_reduce and with the timeout of the group."""
    dist.all_reduce(x := torch.tensor([value]), group=group)
    return x.item()


def total(value: float, group: Any = None) -> float:
    """Returns the sum of ``value`` over the group."""
    x = torch.tensor([float(value)])
    (group or dist.group.WORLD).allreduce(x, timeout=LONG).wait()
    return float(x.item())


def flat(model: torch.nn.Module) -> torch.Tensor:
    return torch.cat([p.detach().reshape(-1) for p in model.parameters()])


def same_everywhere(x: torch.Tensor, group: Any = None) -> bool:
    every = [torch.empty_like(x) for _ in range(dist.get_world_size(group))]
    dist.all_gather(every, x, group=group)
    return all(torch.equal(every[0], one) for one in every)


def times_out() -> Any:
    """Expects the error of an expired timeout."""
    return pytest.raises(RuntimeError, match="(?i)timed out|timeout")


def after_rank_0(rank: int, place: str) -> None:
    """Keeps the other ranks idle and alive until rank 0 gets here."""
    if rank == 0:
        launcher.say(place + ".rank0")
    launcher.wait_until(place + ".rank0")
