# SPDX-License-Identifier: Apache-2.0
"""Groups from a store, a rank and a size: create_group, and ProcessGroupGloo in Gloo's place."""

import logging
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import CPU, LONG, both_backends, run, select  # noqa: E402

import hocket.torch  # noqa: E402
from hocket.torch.backend._group import Group  # noqa: E402

GLOO = dist.ProcessGroup.BackendType.GLOO


def trains(group, rank):
    layer = torch.nn.Linear(2, 1, bias=False)
    model = torch.nn.parallel.DistributedDataParallel(layer, process_group=group)
    model(torch.full((1, 2), 2.0 * rank)).sum().backward()
    assert layer.weight.grad.tolist() == [[1, 1]]


def created(rank, ranks, place, backend):
    select("hocket", backend)
    group = hocket.torch.create_group(dist.FileStore(place, ranks), rank, ranks)
    x = torch.ones(3)
    dist.all_reduce(x, group=group)
    assert x.tolist() == [2, 2, 2] and group.name() == "hocket" and not dist.is_initialized()
    trains(group, rank)
    group.shutdown()
    with pytest.raises(RuntimeError, match="has been destroyed"):
        dist.all_reduce(x, group=group)


@both_backends
def test_create_group(tmp_path, backend):
    run(2, tmp_path, created, backend)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"rank": 2}, "rank 2: create_group: size is 2"),
        ({"timeout": 5}, "pass a timedelta"),
        ({"store": "localhost"}, "pass a torch Store"),
    ],
)
def test_create_group_checks_its_arguments(arguments, text):
    with pytest.raises(hocket.Invalid, match=text):
        hocket.torch.create_group(**{"store": dist.HashStore(), "rank": 0, "size": 2, **arguments})


def constructed(rank, ranks, place, registers_first):
    select("gloo")
    store = dist.PrefixStore("own", dist.FileStore(place, ranks))
    backend = dist.ProcessGroupGloo(store, rank, ranks, timeout=LONG)
    assert isinstance(backend, Group) and isinstance(backend, dist.ProcessGroupGloo)
    backend._set_sequence_number_for_group()
    backend.options.global_ranks_in_group = [0, 1]
    x = torch.ones(1)
    backend.allreduce(x).wait()
    assert x.item() == ranks
    group = dist.ProcessGroup(store, rank, ranks)
    steps = [
        lambda: group._set_default_backend(GLOO),
        lambda backend=backend: group._register_backend(CPU, GLOO, backend),
    ]
    for step in steps[:: -1 if registers_first else 1]:
        step()
    del backend, steps, step
    hocket.torch.backend._lifetime.sweep()
    assert group.name() == "gloo"
    trains(group, rank)
    group.monitored_barrier(timedelta(seconds=30))


@pytest.mark.parametrize("registers_first", [False, True])
def test_a_constructed_gloo_group_is_hocket_s(tmp_path, registers_first):
    run(2, tmp_path, constructed, registers_first)


def registers_inline(rank, ranks, place):
    """Python looks up _register_backend before it constructs the process's first backend."""
    select("gloo")

    def arrivals():
        store = dist.FileStore(place, ranks)
        group = dist.ProcessGroup(store, rank, ranks)
        group._set_default_backend(GLOO)
        group._register_backend(CPU, GLOO, dist.ProcessGroupGloo(store, rank, ranks))
        dist.all_reduce(torch.ones(1), group=group)
        return store.add("arrivals", 1)

    return [arrivals() for _ in range(3)]


def test_the_first_dropped_group_releases_its_store(tmp_path):
    assert run(1, tmp_path, registers_inline) == [[1, 1, 1]]


def stays_on_gloo(rank, ranks, place, case):
    select("gloo", "python" if case == "python" else "native")
    warnings = []
    logging.getLogger("hocket").addFilter(lambda record: warnings.append(record.getMessage()))
    store = dist.FileStore(place, ranks)
    options = dist.ProcessGroupGloo._Options()
    options._devices = [dist.ProcessGroupGloo.create_device(interface="lo")]
    kind = (
        type("Own", (dist.ProcessGroupGloo,), {}) if case == "subclass" else dist.ProcessGroupGloo
    )
    for prefix in "ab":
        arguments = [options] if case == "devices" else []
        backend = kind(dist.PrefixStore(prefix, store), rank, ranks, *arguments)
        assert type(backend) is kind
        backend.barrier(dist.BarrierOptions()).wait()
    with hocket.torch.original():
        backend = kind(dist.PrefixStore("c", store), rank, ranks)
    assert type(backend) is kind
    backend.barrier(dist.BarrierOptions()).wait()  # Gloo fails if a peer closes while it connects
    assert len(warnings) == 1 and "stays on Gloo" in warnings[0]


def creates_devices(rank, ranks, place, kind):
    select("gloo", kind)
    dist.init_process_group("gloo", store=dist.FileStore(place, ranks), rank=rank, world_size=ranks)
    backend = dist.group.WORLD._get_backend(torch.device("cpu"))
    options = dist.ProcessGroupGloo._Options()
    options._devices = [backend.create_device(interface="lo"), backend.create_default_device()]
    dist.destroy_process_group()


@pytest.mark.parametrize("kind", ["native", "python"])
def test_the_replacement_creates_gloos_devices(tmp_path, kind):
    run(1, tmp_path, creates_devices, kind)


@pytest.mark.parametrize("case", ["devices", "subclass", "python"])
def test_otherwise_there_is_one_warning(tmp_path, case):
    run(2, tmp_path, stays_on_gloo, case)


def ranks_as_threads(_rank, _ranks, _place):
    select("gloo")
    store = dist.HashStore()
    with pytest.raises(dist.DistStoreError, match="wait timeout after 10ms"):
        dist.ProcessGroupGloo(dist.PrefixStore("alone", store), 0, 2, timedelta(milliseconds=10))

    def total(rank):
        backend, x = dist.ProcessGroupGloo(store, rank, 3, timedelta(seconds=30)), torch.ones(1)
        backend.allreduce(x).wait()
        return x.item()

    with ThreadPoolExecutor(3) as pool:
        return list(pool.map(total, range(3)))


def test_ranks_may_be_threads(tmp_path):
    assert run(1, tmp_path, ranks_as_threads) == [[3, 3, 3]]
