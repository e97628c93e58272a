# SPDX-License-Identifier: Apache-2.0
"""Tensors in shared memory keep their values in a forked child and in its parent."""

import multiprocessing

import pytest
from ranks import run, say, start, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")
ht = pytest.importorskip("hocket.torch")
COUNT = 20_000


def check_and_overwrite(place, tensors):
    wait_until(place)
    assert {name: t.unique().tolist() for name, t in tensors.items()} == {
        "freed": [1],
        "shared": [2],
        "registered": [1],
    }
    for t in tensors.values():
        t.fill_(9)


def free_reuse_and_destroy(rank, ranks, place):
    start(rank, ranks, place)
    tensors = {name: ht.empty(COUNT).fill_(1) for name in ("freed", "shared")}
    tensors["registered"] = ht.register_(torch.ones(COUNT))
    multiprocessing.current_process().daemon = False  # a daemon may not have children
    child = multiprocessing.get_context("fork").Process(
        target=check_and_overwrite, args=(f"{place}{rank}", tensors)
    )
    child.start()
    del tensors["freed"]
    tensors["new"] = ht.empty(COUNT).fill_(1)
    for t in tensors.values():
        dist.all_reduce(t)
    dist.destroy_process_group()
    say(f"{place}{rank}")
    child.join()
    assert child.exitcode == 0
    assert all((t == 2).all() for t in tensors.values())


def test_parent_and_child_keep_their_tensors(tmp_path):
    run(2, tmp_path, free_reuse_and_destroy)
