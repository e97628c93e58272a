# SPDX-License-Identifier: Apache-2.0
"""Which backend gets CUDA tensors on a GPU machine. torch registers them without using a GPU."""

import pytest

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import contract  # noqa: E402
import ranks as launcher  # noqa: E402

import hocket.torch  # noqa: E402
from hocket.torch.backend import _gpu  # noqa: E402
from hocket.torch.backend._group import Group  # noqa: E402

IF_REPLACED = "hocket" if torch.__version__ >= (2, 9) else "gloo"


def cuda_backend(group):
    if torch.device("cuda") not in group._device_types:
        return None
    return "hocket" if isinstance(group._get_backend(torch.device("cuda")), Group) else "gloo"


def on_gpu_machine(rank, ranks, place, name, cuda_version):
    torch.version.cuda, torch.version.hip = cuda_version, None if cuda_version else "7.0"
    torch.cuda._device_count_nvml = torch.cuda.device_count = lambda: 1
    torch.cuda.is_available = lambda: pytest.fail("this initializes CUDA")
    _gpu._find_gpu.cache_clear()
    del dist.Backend._plugins["HOCKET"]
    del dist.Backend.HOCKET
    hocket.torch.register("hocket", hocket.torch.create)
    hocket.torch.replace("gloo")
    launcher.start(rank, ranks, place, name=name)
    assert dist.Backend.default_device_backend_map["cuda"] == "nccl"
    groups = dist.group.WORLD, dist.new_group()
    for group in groups:
        dist.all_reduce(x := torch.ones(1), group=group)
        assert x.item() == ranks
    found = {cuda_backend(group) for group in groups}
    launcher.stop()
    return found


@pytest.mark.parametrize(
    "name, cuda_version, expected",
    [
        ("hocket", "13.0", "hocket"),
        ("gloo", "13.0", IF_REPLACED),
        ("cuda:gloo,cpu:gloo", "13.0", IF_REPLACED),
        ("cpu:hocket", "13.0", None),
        ("cpu:hocket,cuda:gloo", "13.0", "gloo"),
        ("hocket", None, None),  # ROCm
        ("gloo", None, "gloo"),
    ],
)
def test_native_backend(tmp_path, name, cuda_version, expected):
    assert contract.run(2, tmp_path, on_gpu_machine, name, cuda_version) == [{expected}] * 2


def test_cpu_only_replacement(tmp_path, monkeypatch):
    monkeypatch.setenv("HOCKET_REPLACE", "gloo:cpu")
    assert contract.run(2, tmp_path, on_gpu_machine, "gloo", "13.0") == [{"gloo"}] * 2


def test_python_backend_leaves_cuda_to_gloo(tmp_path, monkeypatch):
    monkeypatch.setenv("HOCKET_TORCH_BACKEND", "python")
    assert launcher.run(2, tmp_path, on_gpu_machine, "gloo", "13.0") == [{"gloo"}] * 2
