# SPDX-License-Identifier: Apache-2.0
"""Lists and permuted tensors are used in place where they can be, and staging reuses its memory.

With HOCKET_TEST_ORACLE=gloo, the expected values are checked against Gloo.
"""

import ctypes
import itertools
import os
import random
from datetime import timedelta

import pytest

torch = pytest.importorskip("torch")

import ranks as launcher  # noqa: E402
import torch.distributed as dist  # noqa: E402
from contract import ON_GLOO, both_backends, both_names, run_on_backend, start  # noqa: E402

from hocket._library import library  # noqa: E402

BLOCK = 20_011  # elements; enough for the pool to count a copy
SHAPE = 7, 33, 1, 97
ORDERS = [(0, 1, 2, 3), (3, 2, 1, 0), (0, 3, 2, 1), (1, 0, 2, 3)]


def copies(call):
    """Returns how many large staging buffers the call has used, and how many were new."""

    def counts():
        used, fresh = ctypes.c_uint64(), ctypes.c_uint64()
        library().hold.hki_pool_counts(used, fresh)
        return used.value, fresh.value

    before = counts()
    if work := call():
        work.wait()
    return tuple(b - a for a, b in zip(before, counts()))


def values(seed, n=BLOCK, dtype=torch.float32):
    return ((torch.arange(n) * (seed + 3) + seed) % 101).to(dtype)


def laid_out(x, order):
    """Returns a copy whose dimensions are in that order in memory."""
    return torch.empty_permuted(x.shape, order, dtype=x.dtype).copy_(x)


def apart(tensors, draw):
    """Returns copies in a random order in one tensor, and a check of the gaps between them."""
    whole = tensors[0].new_full([sum(len(t) + 1 for t in tensors)], -1)
    result, at = list(tensors), 0
    for i in draw.sample(range(len(tensors)), len(tensors)):
        result[i] = whole[at : at + len(tensors[i])].copy_(tensors[i])
        at += len(tensors[i]) + 1
    return result, lambda: (whole == -1).sum() == len(tensors)


def list_call(name, rank, ranks, length, dtype, draw, async_op):
    """Returns a call, and the check of its result. length(a, b) elements go from a to b."""
    everyone, root, go = range(ranks), 1, {"async_op": async_op}

    def block(a, b):
        return values(a * ranks + (0 if "gather" in name else b), length(a, b), dtype)

    targets = [root] if "gather" in name else everyone
    sources = [root] if name == "scatter" else everyone
    inputs = [block(rank, b) for b in targets]
    expected = [block(a, rank) for a in sources]
    if name == "reduce_scatter":
        expected = [sum(expected)]
    # The inputs lie between the outputs.
    both, has_gaps = apart([*inputs, *map(torch.zeros_like, expected)], draw)
    ins, outs = both[: len(inputs)], both[len(inputs) :]
    call = {
        "all_gather": lambda: dist.all_gather(outs, ins[0], **go),
        "gather": lambda: dist.gather(ins[0], outs if rank == root else None, root, **go),
        "scatter": lambda: dist.scatter(outs[0], ins if rank == root else None, root, **go),
        "reduce_scatter": lambda: dist.reduce_scatter(outs[0], ins, **go),
        "all_to_all": lambda: dist.all_to_all(outs, ins, **go),
    }[name]
    if name == "gather" and rank != root:
        expected = []
    return call, lambda: has_gaps() and all(map(torch.equal, ins + outs, inputs + expected))


def check_lists(rank, ranks):
    draw = random.Random(rank)
    names = "all_gather", "gather", "scatter", "reduce_scatter", "all_to_all"
    for name, async_op, is_equal in itertools.product(names, (False, True), (True, False)):
        if ON_GLOO and not is_equal:
            continue

        def length(a, b, name=name, is_equal=is_equal):
            owner = a if "gather" in name else b if "scatter" in name else a + b
            return BLOCK if is_equal else 2 * BLOCK * (owner % 3)

        dtype = torch.complex64 if async_op and name == "all_gather" else torch.float32
        for _ in range(2):  # at other addresses
            call, is_right = list_call(name, rank, ranks, length, dtype, draw, async_op)
            used, _ = copies(call)
            assert is_right(), (name, async_op, is_equal)
            is_copied = name == "reduce_scatter" and async_op and dist.get_backend() == "gloo"
            assert ON_GLOO or used == is_copied, (name, async_op, is_equal)


def check_overlapping_lists(rank, ranks):
    blocks = [values(r) for r in range(ranks)]
    outs = [torch.zeros(BLOCK + 1)[1:] for _ in blocks]
    assert copies(lambda: dist.all_gather(outs, outs[rank].copy_(blocks[rank]))) == (0, 0)
    assert all(map(torch.equal, outs, blocks))
    assert copies(lambda: dist.reduce_scatter(outs[rank], outs)) == (0, 0)
    assert all(torch.equal(outs[r], blocks[r] * (ranks if r == rank else 1)) for r in range(ranks))
    dist.all_gather(outs, outs[rank - 1].copy_(blocks[rank]))  # another rank's output
    assert all(map(torch.equal, outs, blocks))
    dist.all_gather([outs[0]] * ranks, blocks[rank])
    assert torch.equal(outs[0], blocks[-1])
    dist.reduce_scatter(outs[0], [outs[0]] * ranks)
    assert torch.equal(outs[0], blocks[-1] * ranks)
    outs = [x + rank for x in blocks]
    dist.all_to_all(outs, list(outs))
    assert all(torch.equal(x, blocks[rank] + r) for r, x in enumerate(outs))
    outs[rank % 2] = torch.zeros(BLOCK, 2)[:, 0]
    dist.all_gather(outs, blocks[rank])
    assert all(map(torch.equal, outs, blocks))


def check_permutations(rank, ranks, is_local):
    def tensor(r):
        return values(r, torch.Size(SHAPE).numel()).view(SHAPE)

    total, draw, pending = sum(map(tensor, range(ranks))), random.Random(1), []
    calls = [
        (lambda x, go: dist.all_reduce(x, async_op=go), total),
        (lambda x, go: dist.broadcast(x, 1, async_op=go), tensor(1)),
        (lambda x, go: dist.reduce(x, 1, async_op=go), total if rank == 1 else None),
    ]
    for order, (call, expected) in itertools.product(ORDERS[1:], calls):
        x = laid_out(tensor(rank), order)
        used, _ = copies(lambda: call(x, order[0] == 0))  # noqa: B023
        assert expected is None or torch.equal(x, expected)
        waits_for_all = call is calls[0][0] or ranks == 2 or dist.get_backend() == "hocket"
        assert ON_GLOO or used == (0 if is_local and waits_for_all else 1)
    for _ in range(0 if ON_GLOO else 60):  # Gloo ignores strides
        orders = draw.choice([[draw.choice(ORDERS)] * ranks, draw.choices(ORDERS, k=ranks)])
        call, expected = draw.choice(calls)
        x = laid_out(tensor(rank), orders[rank])
        pending.append((call(x, draw.random() < 0.8), x, expected))
    for work, x, expected in reversed(pending):
        assert not work or work.wait()
        assert torch.equal(x, tensor(rank) if expected is None else expected)


def check_staging(rank, ranks):
    """Tensors with gaps are copied, in the steady state to the same memory."""
    for dtype, order in zip((torch.uint8, torch.half, torch.long, torch.complex128), ORDERS):
        whole = laid_out(values(rank, 41 * 67 * 3 * 35, dtype).view(41, 67, 3, 35), order)
        expected = whole.clone()
        expected[1:, ::2] = values(0, whole.numel(), dtype).view(whole.shape)[1:, ::2]
        counts = [copies(lambda x=whole[1:, ::2]: dist.broadcast(x, 0)) for _ in range(3)]
        assert torch.equal(whole, expected) and counts[-1] == (1, 0)


def everything(rank, ranks, place, backend, name, hosts):
    os.environ["HOCKET_HOST_KEY"] = str(rank % hosts)
    start(rank, ranks, place, name, backend)
    check_lists(rank, ranks)
    check_permutations(rank, ranks, hosts == 1)
    if not ON_GLOO:
        check_overlapping_lists(rank, ranks)
        check_staging(rank, ranks)
    launcher.stop()


@pytest.mark.slow(after=3)
@both_backends
@pytest.mark.parametrize("name, hosts", [("hocket", 1), ("gloo", 1), ("gloo", 2)])
def test_results_and_copies(tmp_path, backend, name, hosts):
    run_on_backend(3, tmp_path, everything, backend, name, hosts)


def ordered(rank, ranks, place, backend, name):
    start(rank, ranks, place, name, backend)
    whole = torch.zeros(4, BLOCK)
    if rank:
        dist.send(values(7), 0)
        launcher.wait_until(place + ".issued")
    works = [dist.all_gather(list(whole[::2]), values(rank), async_op=True)]
    if not rank:
        dist.recv(whole[1], 1)  # between the blocks, so it does not wait for them
    works.append(dist.all_reduce(whole[2], async_op=True))
    launcher.say(place + ".issued")
    for work in reversed(works):
        work.wait()
    assert torch.equal(whole[2], 2 * values(1)) and (rank or torch.equal(whole[1], values(7)))

    # The peer receives only after a collective that overwrites the message's tensor.
    outs = [values(5), values(6)]
    sending = None if rank else dist.isend(outs[1], 1)
    dist.all_gather(outs, values(rank))
    assert torch.equal(outs[1], values(1))
    sending.wait() if sending else dist.recv(outs[1], 0)
    assert torch.equal(outs[1], values(6 if rank else 1))

    # With this many pending calls, an index finds the one on the same memory.
    rows = torch.ones(100, 2, 2)
    if rank:
        launcher.wait_until(place + ".rows")
    works = [dist.all_reduce(x, async_op=True) for x in (*rows[:, :, 0], *rows, *rows[:, :, 1])]
    launcher.say(place + ".rows")
    for work in reversed(works):
        work.wait()
    assert (rows == 4).all()

    dist.all_reduce(x := torch.ones(200, 300).t(), group=dist.new_group())  # its first call
    assert (x == 2).all()


@pytest.mark.skipif(ON_GLOO, reason="Gloo's threads race")
@both_names
@both_backends
def test_order_with_other_calls(tmp_path, backend, name):
    run_on_backend(2, tmp_path, ordered, backend, name)


def failing(rank, ranks, place, backend, failure):
    group, x = start(rank, ranks, place, "hocket", backend), torch.ones(200, 300).t()
    if rank and failure != "mismatch":
        launcher.wait_until(place + (".issued" if failure == "death" else ".failed"))
        return launcher.die() if failure == "death" else None
    options = dist.AllreduceOptions()
    if failure == "timeout":
        options.timeout = timedelta(seconds=0.1)
    work = group.allreduce([x[:, :100] if rank else x], options)
    launcher.say(place + ".issued")
    with pytest.raises(RuntimeError, match="differ" if failure == "mismatch" else "rank 1"):
        work.wait()
    assert (x == 1).all()
    launcher.say(place + ".failed")


@pytest.mark.skipif(ON_GLOO, reason="Gloo has other errors")
@both_backends
@pytest.mark.parametrize("failure", ["death", "timeout", "mismatch"])
def test_failure_while_ranks_compare_strides(tmp_path, backend, failure):
    run_on_backend(2, tmp_path, failing, backend, failure, lost=(1,) * (failure == "death"))
