# SPDX-License-Identifier: Apache-2.0
# /// script
# dependencies = ["torchmetrics==1.9.0"]
# [tool.client.run]
# "accuracy over 2 ranks, equal to one process's" = "torchrun --nproc-per-node 2 $FILE"
# ///
"""The ranks have shares of different sizes."""

import torch
import torch.distributed as dist
from torch_digits import digits
from torchmetrics.classification import MulticlassAccuracy

dist.init_process_group()
_, labels = digits()
right = torch.rand(len(labels), generator=torch.Generator().manual_seed(1)) < 0.8
guesses = torch.where(right, labels, (labels + 1) % 10)
mine = slice(0, 700) if dist.get_rank() == 0 else slice(700, None)

for average in "micro", "macro", "none":
    alone = MulticlassAccuracy(10, average=average, sync_on_compute=False)
    together = MulticlassAccuracy(10, average=average)
    alone.update(guesses, labels)
    together.update(guesses[mine], labels[mine])
    torch.testing.assert_close(together.compute(), alone.compute(), rtol=0, atol=0)
dist.destroy_process_group()
