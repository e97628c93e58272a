# SPDX-License-Identifier: Apache-2.0
"""Backend.reconfigure of torch 2.14. On older versions, the Python backend is called directly."""

from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import ranks as launcher  # noqa: E402
from contract import LONG, run_on_backend, select, start, summed  # noqa: E402

import hocket.torch  # noqa: E402
from hocket._handle import _handles  # noqa: E402
from hocket.torch.backend import _lifetime  # noqa: E402
from hocket.torch.backend._reconfigure import IS_AVAILABLE  # noqa: E402

needs_2_14 = pytest.mark.skipif(not IS_AVAILABLE, reason="reconfigure needs torch 2.14")
backends = pytest.mark.parametrize("backend", [pytest.param("native", marks=needs_2_14), "python"])
names = pytest.mark.parametrize("name", ["hocket", "gloo"])


def reconfigure(uuid, handles, timeout=None, group=None):
    if IS_AVAILABLE:
        work = dist._reconfigure(uuid, handles, group, timeout)
    else:
        options = SimpleNamespace(uuid=uuid, handles=handles, timeout=timeout)
        work = (group or dist.group.WORLD).reconfigure(options)
    assert work.wait() and work.get_future().wait() == []


def exchange(rank, members, place, group=None):
    """Returns the handles of these ranks, through files."""
    Path(f"{place}.handle{rank}").write_text((group or dist.group.WORLD).get_reconfigure_handle())
    launcher.file_barrier(rank, members, place)
    return [Path(f"{place}.handle{member}").read_text() for member in members]


def check_members(rank, members):
    assert (dist.get_rank(), dist.get_world_size()) == (members.index(rank), len(members))
    gathered = [None] * len(members)
    dist.all_gather_object(gathered, rank)
    assert gathered == members and len(_handles) == len(_lifetime._open) == 1


def changing(rank, ranks, place, backend, name):
    start(rank, ranks, place, name, backend)
    memory = hocket.torch.zeros(1 << 16)
    handles = exchange(rank, range(ranks), place)
    if rank == 0:
        launcher.die()
    with pytest.raises((hocket.PeerLost, hocket.Aborted)):
        dist.all_reduce(torch.ones(1))
    for uuid, members in enumerate([[3, 1, 2], [2, 3], [1, 2, 3]]):
        if rank in members:
            given = [handles[member] for member in members]
            reconfigure(uuid, set(given) if uuid == 2 else given)
            check_members(rank, members)
        launcher.file_barrier(rank, [1, 2, 3], f"{place}.{uuid}")
    dist.all_reduce(memory.add_(1))
    assert memory[-1] == 3
    pair = dist.new_group([0, 2])
    assert rank == 2 or summed(rank, pair) == 4
    launcher.stop()


@backends
@names
def test_members_die_leave_and_return(tmp_path, backend, name):
    run_on_backend(4, tmp_path, changing, backend, name, lost=(0,))


def deferred(rank, ranks, place, backend, name):
    if rank == 1:
        launcher.wait_until(place + ".initialized")
    dist.init_process_group(
        select(name, backend), f"file://{place}", LONG, ranks + 1, rank, enable_reconfigure=True
    )
    launcher.say(place + ".initialized")
    assert dist._supports_reconfigure() and not _handles
    assert (dist.get_rank(), dist.get_world_size()) == (rank, ranks + 1)
    with pytest.raises(hocket.Invalid, match=f"rank {rank}: .*call reconfigure first"):
        dist.all_reduce(torch.ones(1))
    dist.group.WORLD.abort()
    reconfigure(7, exchange(rank, [1, 0], place))
    check_members(rank, [1, 0])
    layer = torch.nn.Linear(2, 1, bias=False)
    model = torch.nn.parallel.DistributedDataParallel(layer)
    model(torch.full((1, 2), 2.0 * rank)).sum().backward()
    assert layer.weight.grad.tolist() == [[1, 1]]
    launcher.stop()
    assert name == "gloo" or not _handles


@needs_2_14
@backends
@names
def test_enable_reconfigure_defers_the_bootstrap(tmp_path, backend, name):
    run_on_backend(2, tmp_path, deferred, backend, name)


def standalone(rank, ranks, place, backend):
    select("hocket", backend)
    group = hocket.torch.create_group(dist.FileStore(place, ranks), rank, ranks, timeout=LONG)
    handles = exchange(rank, range(ranks), place, group)
    pending = group.recv([torch.ones(1)], 1 - rank, 0)
    reconfigure(0, handles[::-1], group=group)
    with pytest.raises(hocket.Aborted):
        pending.wait()
    assert group.rank() == 1 - rank and summed(1, group) == 2
    launcher.file_barrier(rank, range(ranks), place + ".done")
    group.abort()
    reconfigure(1, [handles[rank]], group=group)
    assert group.size() == 1 and summed(1, group) == 1 and len(_handles) == 1
    group.shutdown()
    with pytest.raises(hocket.Invalid, match="reconfigure: the group has been destroyed"):
        reconfigure(2, [handles[rank]], group=group)


@backends
def test_pending_operations_end_and_an_aborted_group_recovers(tmp_path, backend):
    run_on_backend(2, tmp_path, standalone, backend)


def with_bad_arguments(rank, ranks, place, backend):
    start(rank, ranks, place, "hocket", backend)
    own, other = handles = exchange(rank, range(ranks), place)
    short = timedelta(seconds=0.1)
    if rank == 0:
        with pytest.raises(hocket.BootFailed):
            reconfigure(0, handles, short)
        other_kind = other.replace(backend, "python" if backend == "native" else "native")
        for arguments, text in [
            ((0, handles), "uuid 0 was already used"),
            ((1, []), "handles lacks this rank's own"),
            ((1, [own, own]), "handles has duplicates"),
            ((1, [own, "gloo:1"]), "handles has 'gloo:1'"),
            ((1, [own, other_kind]), "handles are of both"),
            ((1, handles, -short), "timeout is"),
        ]:
            with pytest.raises(hocket.Invalid, match=f"rank 0: reconfigure: {text}"):
                reconfigure(*arguments)
    check_members(rank, [0, 1])
    launcher.stop()


@backends
def test_a_failed_call_leaves_the_group_intact(tmp_path, backend):
    run_on_backend(2, tmp_path, with_bad_arguments, backend)
