# SPDX-License-Identifier: Apache-2.0
"""The torch backend keeps all memory that a pending operation refers to."""

import weakref

import pytest
from ranks import run, say, start, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")


def replace_arguments_after_posting(rank, ranks, place):
    start(rank, ranks, place)
    if rank:
        wait_until(place)
    memory = memoryview(bytearray(400))
    alive = weakref.ref(memory)
    x = torch.frombuffer(memory, dtype=torch.float32).fill_(rank + 1)
    outputs = [torch.zeros(100) for _ in range(ranks)]
    passed = list(outputs)
    work = dist.all_gather(passed, x, async_op=True)
    del memory
    x.data = torch.empty(0)
    passed.clear()
    assert rank or alive() is not None
    say(place)
    work.wait()
    assert [t.sum().item() for t in outputs] == [100, 200]
    dist.destroy_process_group()


def test_tensor_data_and_lists_may_be_replaced(tmp_path):
    run(2, tmp_path, replace_arguments_after_posting)


def coalesce_many_tags(rank, ranks, place):
    start(rank, ranks, place)
    group, count = dist.group.WORLD, 4200
    backend = group._get_backend(torch.device("cpu"))
    values = torch.arange(count) * rank
    backend.start_coalescing()
    for tag in range(count) if rank else reversed(range(count)):
        (group.send if rank else group.recv)([values[tag]], 1 - rank, tag)
    backend.end_coalescing().wait()
    assert torch.equal(values, torch.arange(count))
    dist.destroy_process_group()


def test_a_batch_has_more_tags_than_are_cached(tmp_path):
    run(2, tmp_path, coalesce_many_tags)
