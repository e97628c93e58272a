# SPDX-License-Identifier: Apache-2.0
"""Ranks compare the types of the data that they exchange, and messages tell the truth."""

import pytest

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import both_backends, both_names, run_on_backend, start  # noqa: E402

import hocket  # noqa: E402

CALLS = {
    "gather": lambda rank, x: dist.gather(x, None if rank else [x.clone(), x.clone()]),
    "scatter": lambda rank, x: dist.scatter(x, None if rank else [x.clone(), x.clone()]),
    "all_to_all": lambda rank, x: dist.all_to_all([x.clone(), x.clone()], [x, x]),
    "all_to_all_single": lambda rank, x: dist.all_to_all_single(x.clone(), x),
    "one_way": lambda rank, x: dist.all_to_all_single(
        x[: 2 * rank], x[2 * rank :], [2 * rank, 0], [0, 2 - 2 * rank]
    ),
    "broadcast": lambda rank, x: dist.broadcast(x, 0),
}
PAIRS = [
    (torch.float16, torch.bfloat16),
    (torch.float8_e4m3fn, torch.float8_e5m2),
    (torch.uint8, torch.bool),
]


def two_types(rank, ranks, place, backend, name):
    start(rank, ranks, place, name, backend)
    world = dist.group.WORLD
    for pair in PAIRS:
        for key, call in CALLS.items():
            dist.distributed_c10d._update_default_pg(dist.new_group())
            with pytest.raises(hocket.Mismatch, match="^(?!.*counts 0).*differ in (type|tag)"):
                call(rank, torch.ones(2).to(pair[rank]))
                assert rank == (key == "gather"), key  # only a rank that receives nothing returns
                dist.barrier()
            dist.distributed_c10d._update_default_pg(world)
    values = torch.ones(1, dtype=PAIRS[0][rank])
    with pytest.raises(hocket.Invalid, match="torch.float16, rank 1 has torch.bfloat16"):
        dist.all_reduce(torch.sparse_coo_tensor([[rank]], values, (2,)))


@both_names
@both_backends
def test_different_types_raise(tmp_path, backend, name):
    run_on_backend(2, tmp_path, two_types, backend, name)


def types_that_never_meet(rank, ranks, place, backend):
    """Ranks 0 and 1 exchange integers. Rank 2 keeps its own floats, and has empty ones for them."""
    group = start(rank, ranks, place, "gloo", backend)
    own = torch.tensor([2**40 + rank]) if rank < 2 else torch.tensor([0.5])
    peer = [1, 0, 2][rank]
    inputs = [own if r == peer else torch.empty(0) for r in range(ranks)]
    outputs = [torch.empty_like(x) for x in inputs]
    group.alltoall(outputs, inputs, dist.AllToAllOptions()).wait()
    assert outputs[peer].item() == (2**40 + peer if rank < 2 else 0.5)
    blocks = [torch.empty(0), torch.empty(1, dtype=torch.int64), torch.empty(0)]
    inputs = [own if rank == 1 else torch.empty(0)]
    group.gather([] if rank else [blocks], inputs, dist.GatherOptions()).wait()
    assert rank or blocks[1].item() == 2**40 + 1


@both_backends
def test_ranks_that_exchange_nothing_may_differ_in_type(tmp_path, backend):
    run_on_backend(3, tmp_path, types_that_never_meet, backend)


def too_few_rows(rank, ranks, place, backend, name):
    start(rank, ranks, place, name, backend)
    idle = torch.futures.Future()
    if rank:
        idle.then(print)  # which changes the fingerprints of its messages
    rows = [2, 2] if rank else [2, 1]
    arguments = torch.zeros(4, 4), torch.ones(sum(rows), 4), [2, 2], rows
    code = compile("dist.all_to_all_single(*arguments)", "train\x1b[2J.py", "exec")
    with pytest.raises(hocket.Mismatch) as caught:
        exec(code, {"dist": dist, "arguments": arguments})
    assert "f32: rank 0 sends 4 elements to rank 1, which expects 8" in str(caught.value)
    assert "train\\x1b[2J.py" in str(caught.value)


@both_names
@both_backends
def test_message_has_true_counts_and_no_control_characters(tmp_path, backend, name):
    run_on_backend(2, tmp_path, too_few_rows, backend, name)


def test_exceptions_escape_names():
    assert str(hocket.Invalid("a\x1b[2J\n\u202eé\udcff")) == "a\\x1b[2J\\n\\u202eé\\udcff"


def many_factors(rank, ranks, place, backend):
    start(rank, ranks, place, "gloo", backend)
    tensors = [torch.ones(1) for _ in range(4200)]  # the library has 4096 handles
    for first in range(0, len(tensors), 100):
        factors = range(first, first + 100)
        ops = [dist._make_nccl_premul_sum(float(i)) for i in factors]
        works = [dist.all_reduce(tensors[i], op, async_op=True) for i, op in zip(factors, ops)]
        for work in works:
            work.wait()
    assert torch.cat(tensors).tolist() == list(range(0, ranks * len(tensors), ranks))


@both_backends
def test_premul_sum_takes_any_number_of_factors(tmp_path, backend):
    run_on_backend(2, tmp_path, many_factors, backend)
