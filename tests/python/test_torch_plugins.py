# SPDX-License-Identifier: Apache-2.0
"""Beside a vendor's plug-in, each device keeps its backend. PyTorch's fake one is the vendor's."""

import pytest

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import CPU, LONG, both_backends, run, run_on_backend, select, summed  # noqa: E402

import hocket  # noqa: E402
from hocket.torch.backend._group import backend_of  # noqa: E402
from hocket.torch.backend.fallback._python_group import _Beside  # noqa: E402

XPU = torch.device("xpu")
made = []


def vendor(store, rank, size, timeout):
    fake = torch._C._distributed_c10d.FakeProcessGroup
    made.append(getattr(fake, "_create_internal", fake)(rank, size))
    return made[-1]


def beside_vendor(rank, ranks, place, backend, name):
    dist.Backend.register_backend("vendor", vendor, devices=["xpu"])
    serves = backend == "native" or _Beside is not None
    arguments = select(name, backend), f"file://{place}", LONG, ranks, rank
    if not serves and "hocket" in name:
        with pytest.raises(hocket.Unsupported, match="cannot share a group with .*vendor"):
            dist.init_process_group(*arguments)
        return
    dist.init_process_group(*arguments)
    groups = [dist.group.WORLD, dist.new_group()]
    assert len(made) == len(groups)
    for group, own in zip(groups, made):
        assert group._get_backend(XPU) is own
        assert (backend_of(group) is not None) == serves
        assert summed(1.0, group) == ranks
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1))
    model(torch.full((1,), float(rank))).backward()
    assert model.module.weight.grad.item() == 0.5
    dist.barrier()
    dist.destroy_process_group()


@both_backends
@pytest.mark.parametrize(
    "name", ["cpu:gloo,xpu:vendor", "xpu:vendor,cpu:gloo", "cpu:hocket,xpu:vendor"]
)
def test_backend_string(tmp_path, backend, name):
    run_on_backend(2, tmp_path, beside_vendor, backend, name)


def gloo_for_another_device(rank, ranks, place, backend):
    dist.init_process_group(select("cpu:gloo,xpu:gloo", backend), f"file://{place}", LONG, 1, 0)
    assert type(dist.group.WORLD._get_backend(XPU)) is dist.ProcessGroupGloo


@both_backends
def test_gloo_keeps_the_devices_that_hocket_lacks(tmp_path, backend):
    run_on_backend(1, tmp_path, gloo_for_another_device, backend)


def assembled(rank, ranks, place):
    select("gloo")
    kinds = dist.ProcessGroup.BackendType
    for step in 1, -1:
        group = dist.ProcessGroup(store := dist.HashStore(), 0, 1)
        parts = [
            (CPU, kinds.GLOO, dist.ProcessGroupGloo(store, 0, 1)),
            (XPU, kinds.CUSTOM, vendor(store, 0, 1, LONG)),
        ]
        for part in parts[::step]:
            group._register_backend(*part)
        assert backend_of(group) is not None
        assert all(group._get_backend(device) is backend for device, _, backend in parts)
    torch.version.hip, torch.version.cuda = "7.0", None
    assert type(dist.ProcessGroupGloo(dist.HashStore(), 0, 1)) is dist.ProcessGroupGloo


def test_constructed_groups(tmp_path):
    run(1, tmp_path, assembled)
