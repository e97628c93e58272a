# SPDX-License-Identifier: Apache-2.0
# /// script
# dependencies = ["deepspeed==0.19.8"]
# [tool.client.run]
# "ZeRO 1 to 3" = "DS_ACCELERATOR=cpu torchrun --nproc-per-node 2 $FILE"
# ///
"""A network trained with each stage of ZeRO in turn."""

import deepspeed
import digits
import torch.distributed as dist
from torch import nn

# Only inference needs this operation, and it would be compiled now.
deepspeed.ops.__compatible_ops__["deepspeed_shm_comm"] = False

for stage in 1, 2, 3:
    model = digits.network()
    engine, *_ = deepspeed.initialize(
        model=model,
        optimizer=digits.optimizer(model),
        config={
            "train_micro_batch_size_per_gpu": digits.BATCH,
            "zero_allow_untested_optimizer": True,
            "zero_optimization": {"stage": stage},
        },
    )
    losses = []
    for batch in zip(*(t.split(digits.RANKS * digits.BATCH) for t in digits.dataset().tensors)):
        pixels, labels = (t[dist.get_rank() :: digits.RANKS] for t in batch)
        loss = nn.functional.cross_entropy(engine(pixels), labels)
        engine.backward(loss)
        engine.step()
        mean = loss.detach() / digits.RANKS
        dist.all_reduce(mean)
        losses.append(mean.item())
    digits.check(losses, digits.network())
dist.destroy_process_group()
