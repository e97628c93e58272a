# SPDX-License-Identifier: Apache-2.0
"""A PyTorch rank that checks an all_reduce of ordinary and of hocket-allocated memory."""

import torch
import torch.distributed as dist

import hocket.torch

COUNT = 1 << 18

dist.init_process_group("hocket")
rank, ranks = dist.get_rank(), dist.get_world_size()
for tensor in torch.empty(COUNT), hocket.torch.empty(COUNT):
    tensor.copy_(torch.arange(COUNT) + rank)
    dist.all_reduce(tensor)
    assert torch.equal(tensor, (torch.arange(COUNT) * ranks + sum(range(ranks))).float())
print(f"rank {rank}: correct, {2 * 4 * COUNT} bytes")
del tensor
dist.destroy_process_group()
