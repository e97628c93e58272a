# SPDX-License-Identifier: Apache-2.0
"""HOCKET_GRADIENT_WIRE beside NCCL. The real Gloo takes its place, with CPU tensors."""

import os
from datetime import timedelta

import pytest
from ranks import start

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")
import contract  # noqa: E402
import test_torch_gpu_gradient_wire as programs  # noqa: E402
from torch.nn.parallel import DistributedDataParallel as DDP  # noqa: E402

import hocket.torch  # noqa: E402
from hocket.torch.training import _beside, _gradient_wire, _two_level  # noqa: E402


def on_gloo(rank, ranks, place, hosts, body, *args):
    os.environ.update(HOCKET_HOST_KEY=hosts[rank], GLOO_SOCKET_IFNAME="lo")
    _gradient_wire._backend = lambda group, device, _: _beside.backend_beside(group, device)
    _gradient_wire.compress_by_variable()
    start(rank, ranks, place, name="gloo")
    names = len(dist.distributed_c10d._world.pg_names)
    _beside.backend_beside(dist.group.WORLD, contract.CPU)
    assert len(dist.distributed_c10d._world.pg_names) == names
    result = body(rank, ranks, contract.CPU, *args)
    dist.destroy_process_group()
    assert not hocket._handle._handles
    return result


def launch(hosts, place, body, *args, **options):
    return contract.run(len(hosts), place, on_gloo, hosts, body, *args, **options)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    "hosts, wire, chosen",
    [
        ("abba", "fp8", (programs.ddp, programs.sharded, programs.overlap)),
        ("ababa", "lowrank", (programs.ddp, programs.uneven_inputs)),
        ("aab", "int8", (programs.ddp, programs.sharded, programs.overlap)),
        ("ab", "fp8", (programs.ddp, programs.sharded, programs.overlap)),
    ],
)
def test_gradients(tmp_path, monkeypatch, capfd, hosts, wire, chosen):
    programs.check_programs(launch, tmp_path, monkeypatch, capfd, hosts, wire, chosen)


def test_with_nccl_the_caller_issues_every_phase(tmp_path, monkeypatch, capfd):
    monkeypatch.setattr(_two_level, "is_nccl", lambda _: True)
    monkeypatch.setattr(_two_level.Continuation, "__init__", None)
    chosen = [programs.uneven_inputs]
    programs.check_programs(launch, tmp_path, monkeypatch, capfd, "ababa", "lowrank", chosen)


def count_bytes(rank, ranks, device):
    model = DDP(torch.nn.Linear(512, 512, bias=False))
    model(torch.randn(4, 512)).sum().backward()
    hosts = _beside.backend_beside(dist.group.WORLD, device)
    stats = hosts._inter and hocket._stats.read_flat(hosts._inter._handle)
    return stats and sum(v for k, v in stats.items() if k.endswith("bytes_sent")) / 512**2


def test_only_encoded_shards_cross_the_network(tmp_path, monkeypatch):
    """The host with two ranks sets the number of shards. An element takes a byte."""
    monkeypatch.setenv("HOCKET_GRADIENT_WIRE", "fp8")
    half = pytest.approx(0.5, rel=0.05)
    assert launch("aaabb", tmp_path, count_bytes) == [half, half, None, half, half]


def wait_for_a_dead_neighbor(rank, ranks, device, place):
    """As under NCCL, the sum within the host never ends, and so no rank enters hocket."""
    hosts = _beside.backend_beside(dist.group.WORLD, device)
    programs.file_barrier(rank, range(ranks), place)
    if rank == 1:
        programs.die()
    with pytest.raises(hocket.PeerLost, match=r"rank 1 \("):
        hosts._sums._poll(lambda: False)


def test_a_rank_that_dies_outside_hocket_is_named(tmp_path):
    launch("aabb", tmp_path, wait_for_a_dead_neighbor, str(tmp_path / "said"), lost=(1,))


def test_a_dead_rank_is_named_although_gloo_fails_first(tmp_path, monkeypatch):
    monkeypatch.setenv("HOCKET_GRADIENT_WIRE", "fp8")
    errors = launch("aabb", tmp_path, programs.run_and_lose, str(tmp_path / "said"), lost=(1,))
    programs.check_errors(errors)


def only_on_rank_0(rank, ranks, place):
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    start(rank, ranks, place, name="gloo")
    if rank:
        return programs.wait_until(place)
    _beside._WARNING_SECONDS, _beside._timeout = 0.1, lambda _: timedelta(seconds=1)
    with pytest.raises(hocket.Mismatch, match=r"ranks \[1\] .* same HOCKET_GRADIENT_WIRE"):
        _beside.backend_beside(dist.group.WORLD, contract.CPU)
    programs.say(place)


def test_a_rank_without_the_variable_is_named(tmp_path, capfd):
    contract.run(2, tmp_path, only_on_rank_0)
    assert capfd.readouterr().err.count("for ranks [1] to compress gradients") == 1
