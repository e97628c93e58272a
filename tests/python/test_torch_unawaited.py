# SPDX-License-Identifier: Apache-2.0
"""Outputs are written when an operation ends, even if the program makes no further call."""

import contract
import pytest
import torch
import torch.distributed as dist
from ranks import file_barrier, run, start, stop, wait_for


def strided(*values):
    return torch.tensor([[float(value), -1] for value in values])[:, 0]


def operations(rank):
    """Yields each operation's outputs, and their values on ranks 0 and 1, once it is issued."""
    own, now = [1 + 2 * rank, 2 + 2 * rank], {"async_op": True}
    parts = [torch.zeros(2), torch.zeros(2)]
    dist.all_gather(parts, strided(*own), **now)
    yield parts, [1, 2, 3, 4], [1, 2, 3, 4]
    parts = [torch.zeros(2), torch.zeros(2)]
    dist.gather(strided(*own), parts if rank else None, 1, **now)
    yield parts, [0, 0, 0, 0], [1, 2, 3, 4]
    parts = [torch.zeros(1), torch.zeros(1)]
    dist.all_to_all(parts, list(strided(*own).split(1)), **now)
    yield parts, [1, 3], [2, 4]
    dist.all_reduce(x := strided(*own), **now)
    yield [x], [4, 6], [4, 6]
    dist.broadcast(x := strided(*own), 1, **now)
    yield [x], [3, 4], [3, 4]
    dist.reduce_scatter(x := strided(0, 0), [strided(*own), -strided(*own)], **now)
    yield [x], [4, 6], [-4, -6]
    parts = [strided(*own), strided(*own)]
    dist.group.WORLD.allreduce_coalesced(parts)
    yield parts, [4, 6, 4, 6], [4, 6, 4, 6]
    x = strided(*own)
    pending = dist.irecv(x, 0) if rank else dist.isend(x, 1)
    yield [x], [1, 2], [1, 2]
    pending.wait()


def unawaited(rank, ranks, place):
    start(rank, ranks, place)
    for index, (outputs, *expected) in enumerate(operations(rank)):
        wait_for(
            lambda outputs=outputs, right=expected[rank]: torch.cat(outputs).tolist() == right,
            what=f"the outputs of operation {index}",
        )
        file_barrier(rank, range(ranks), f"{place}{index}")
    stop()


@pytest.mark.parametrize("backend", ["native", "python"])
def test_outputs_are_written_without_a_wait(tmp_path, monkeypatch, backend):
    if backend == "native":
        contract.require_native()
    monkeypatch.setenv("HOCKET_TORCH_BACKEND", backend)
    run(2, tmp_path, unawaited)
