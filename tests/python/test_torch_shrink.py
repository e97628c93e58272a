# SPDX-License-Identifier: Apache-2.0
"""dist.shrink_group, with excluded ranks that are alive, stopped and dead."""

import gc
import os
import signal
from datetime import timedelta
from pathlib import Path

import pytest

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")
if not hasattr(dist, "shrink_group"):
    pytest.skip("this torch has no shrink_group", allow_module_level=True)

import ranks as launcher  # noqa: E402
from contract import CPU, LONG, run_on_backend, select, start, summed  # noqa: E402

import hocket.torch  # noqa: E402
from hocket._handle import _handles  # noqa: E402
from hocket.torch.backend._group import backend_of  # noqa: E402

DEFAULT, ABORT = dist.distributed_c10d.SHRINK_DEFAULT, dist.distributed_c10d.SHRINK_ABORT
backends = pytest.mark.parametrize("backend", ["native", "python"])
names = pytest.mark.parametrize("name", ["hocket", "gloo"])
flags = pytest.mark.parametrize("flag", [DEFAULT, ABORT])
transports = pytest.mark.parametrize("transport", ["auto", "tcp"])
pytestmark = pytest.mark.sampled(1)


def check_world(old_rank, kept, name="hocket"):
    """The default group consists of these initial ranks, and is the only communicator."""
    rank, size = kept.index(old_rank), len(kept)
    assert (dist.get_rank(), dist.get_world_size(), dist.get_backend()) == (rank, size, name)
    assert dist.get_process_group_ranks(dist.group.WORLD) == list(range(size))
    gathered = [None] * size
    dist.all_gather_object(gathered, old_rank)
    assert gathered == kept
    launcher.wait_for(lambda: gc.collect() >= 0 and len(_handles) == 1, what="old groups to end")


def without_dead_rank_0(rank, ranks, place, backend, name, flag, transport, port):
    os.environ["HOCKET_TRANSPORT"] = transport
    address = f"tcp://127.0.0.1:{port}"  # the store dies with rank 0
    dist.init_process_group(select(name, backend), address, LONG, ranks, rank)
    dist.new_group([0, 1, 2])
    launcher.file_barrier(rank, range(ranks), place)
    if rank == 0:
        launcher.die()
    with pytest.raises(hocket.PeerLost):
        dist.all_reduce(torch.ones(1))
    assert dist.shrink_group([0], shrink_flags=flag) is dist.group.WORLD
    check_world(rank, [1, 2, 3], name)

    layer = torch.nn.Linear(2, 1, bias=False)
    torch.nn.parallel.DistributedDataParallel(layer)(torch.full((1, 2), 1.0)).sum().backward()
    assert layer.weight.grad.tolist() == [[1, 1]]
    pair = dist.new_group([0, 2])
    assert rank == 2 or summed(rank, pair) == 4
    launcher.stop()


@backends
@names
@flags
@transports
def test_the_default_group_survives_rank_0(tmp_path, backend, name, flag, transport):
    port = launcher.reserved_port()
    run_on_backend(
        4, tmp_path, without_dead_rank_0, backend, name, flag, transport, port, lost=(0,)
    )


def twice_without_live_ranks(rank, ranks, place, backend, name, flag):
    start(rank, ranks, place, name, backend)
    kept = list(range(ranks))
    for excluded in 1, 2:
        launcher.file_barrier(rank, kept, f"{place}.{excluded}")
        if rank == excluded:
            with pytest.raises((hocket.Aborted, hocket.PeerLeft)):
                launcher.wait_until(f"{place}.shrunk{excluded}")
                dist.all_reduce(torch.ones(1))
            return
        dist.shrink_group([kept.index(excluded)], shrink_flags=flag)
        kept.remove(excluded)
        check_world(rank, kept, name)
        launcher.say(f"{place}.shrunk{excluded}")
    launcher.stop()


@backends
@names
@flags
def test_the_default_group_shrinks_twice(tmp_path, backend, name, flag):
    run_on_backend(4, tmp_path, twice_without_live_ranks, backend, name, flag)


def of_subgroup(rank, ranks, place, backend, flag, is_dead):
    start(rank, ranks, place, "hocket", backend)
    group, twin = dist.new_group([1, 2, 3]), dist.new_group([1, 2, 3])
    launcher.file_barrier(rank, range(ranks), place)
    if rank == 2 and is_dead:
        launcher.die()
    if rank in (1, 3):
        group = dist.shrink_group([1], group, flag)  # a rank of the group, not a global one
        twin = dist.shrink_group([1], twin, flag)
        assert dist.get_process_group_ranks(group) == [1, 3]
        assert (dist.get_rank(group), dist.get_rank()) == (rank // 2, rank)
        x = torch.tensor([rank])
        dist.broadcast(x, src=3, group=group)
        assert x.item() == 3 and summed(rank, group) == summed(rank, twin) == 4
        assert len(_handles) == 3
        dist.destroy_process_group(twin)
        dist.destroy_process_group(group)
        assert len(_handles) == 1
    if not is_dead:
        assert summed(1) == ranks
        launcher.stop()


@backends
@flags
@pytest.mark.parametrize("is_dead", [False, True])
def test_a_subgroup_shrinks(tmp_path, backend, flag, is_dead):
    run_on_backend(4, tmp_path, of_subgroup, backend, flag, is_dead, lost=(2,) * is_dead)


def without_stopped_rank(rank, ranks, place, backend, name, transport):
    os.environ["HOCKET_TRANSPORT"] = transport
    start(rank, ranks, place, name, backend)
    subgroup = dist.new_group([0, 1, 2])
    pids = [None] * ranks
    dist.all_gather_object(pids, os.getpid())
    launcher.file_barrier(rank, range(ranks), place)
    if rank == 2:
        os.kill(os.getpid(), signal.SIGSTOP)
    launcher.wait_for(lambda: ") T " in Path(f"/proc/{pids[2]}/stat").read_text())
    pending = dist.all_reduce(torch.ones(1 << 20), async_op=True) if rank == 0 else None
    if rank == 1:  # only rank 0's flag releases it
        with pytest.raises(hocket.Aborted):
            dist.all_reduce(torch.ones(1), group=subgroup)
    dist.shrink_group([2], shrink_flags=ABORT)
    if pending is not None:
        with pytest.raises(hocket.Aborted):
            pending.wait()
    assert summed(1) == 2
    launcher.stop()
    if rank == 0:
        os.kill(pids[2], signal.SIGKILL)


@backends
@names
@transports
def test_the_abort_flag_ends_pending_operations(tmp_path, backend, name, transport):
    run_on_backend(3, tmp_path, without_stopped_rank, backend, name, transport, lost=(2,))


def with_second_death(rank, ranks, place, backend):
    start(rank, ranks, place, "hocket", backend)
    launcher.file_barrier(rank, range(ranks), place)
    if rank >= 2:
        launcher.die()
    dist.shrink_group([3])
    with pytest.raises((hocket.PeerLost, hocket.Aborted)):
        dist.all_reduce(torch.ones(1))
    dist.shrink_group([2], shrink_flags=ABORT)
    check_world(rank, [0, 1])
    launcher.stop()


@backends
def test_a_further_dead_rank_fails_the_new_group(tmp_path, backend):
    run_on_backend(4, tmp_path, with_second_death, backend, lost=(2, 3))


def with_options(rank, ranks, place, backend):
    start(rank, ranks, place, "hocket", backend)
    launcher.file_barrier(rank, range(ranks), place)
    if rank == 1:
        return
    dist.shrink_group([1], pg_options=hocket.torch.Options(transport="tcp", wire="bf16"))
    x = torch.full((1 << 16,), 1 + 2**-12)
    dist.all_reduce(x)
    assert x[0] == 2 and backend_of(dist.group.WORLD)._timeout == LONG
    launcher.stop()


@backends
def test_options_apply_to_the_new_group(tmp_path, backend):
    run_on_backend(3, tmp_path, with_options, backend)


def with_bad_arguments(rank, ranks, place, backend):
    own = start(rank, ranks, place, "hocket", backend)._get_backend(CPU)
    if rank == 0:
        with pytest.raises(hocket.Invalid, match="rank 0: shrink_group: pg_options is 5: pass"):
            dist.shrink_group([2], pg_options=5)
        for excluded in [0], [3]:
            with pytest.raises(hocket.Invalid, match="ranks_to_exclude is .*: use 0 to 2"):
                own.shrink(excluded)
        with pytest.raises(hocket.Invalid, match="shrink_flags is 2: use SHRINK_DEFAULT"):
            own.shrink([2], 2)
        options = torch._C._distributed_c10d.Backend.Options("hocket", timedelta(seconds=0.1))
        with pytest.raises(hocket.Timeout, match=r"is \[2\]: pass the same list"):
            dist.shrink_group([2], pg_options=options)
        assert len(_handles) == 1
    assert summed(1) == ranks
    launcher.stop()


@backends
def test_a_failed_call_leaves_the_group_intact(tmp_path, backend):
    run_on_backend(3, tmp_path, with_bad_arguments, backend)
