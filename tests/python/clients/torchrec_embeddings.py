# SPDX-License-Identifier: Apache-2.0
# /// script
# dependencies = [
#     "torchrec==1.8.0", "fbgemm-gpu-cpu==1.8.0", "pyre-extensions==0.0.32", "tensordict==0.16.2",
#     "torchmetrics==1.0.3", "tqdm==4.70.2",
# ]
# [tool.client]
# no-deps = ["torchrec==1.8.0"]
# [tool.client.run]
# "DistributedModelParallel, sharded embedding bags" = "torchrun --nproc-per-node 2 $FILE"
# ///
"""Trains a sharded EmbeddingBagCollection, and compares losses and tables with a single process.

A digit is one bag of bright pixels per table, so the all-to-all splits vary with rank and step.
Each release of fbgemm-gpu-cpu is built for one release of torch: 1.8 for 2.13.
"""

import digits
import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.optim import _apply_optimizer_in_backward
from torchrec import EmbeddingBagCollection, EmbeddingBagConfig, KeyedJaggedTensor
from torchrec.distributed import DistributedModelParallel
from torchrec.distributed.embeddingbag import EmbeddingBagCollectionSharder
from torchrec.distributed.sharding_plan import (
    column_wise,
    construct_module_sharding_plan,
    data_parallel,
    table_wise,
)
from torchrec.distributed.types import ShardedTensor, ShardingPlan

SHARDING = {
    "first": table_wise(rank=0),
    "second": table_wise(rank=1),
    "third": column_wise(ranks=[0, 1]),
    "fourth": data_parallel(),
}
ROWS = 64 // len(SHARDING)
WIDTH = 16
RATE = 0.1


class Classifier(nn.Module):  # type: ignore[misc]
    def __init__(self) -> None:
        super().__init__()
        torch.manual_seed(0)
        tables = [
            EmbeddingBagConfig(ROWS, WIDTH, name=name, feature_names=[name]) for name in SHARDING
        ]
        self.bags = EmbeddingBagCollection(tables)
        self.head = nn.Linear(len(SHARDING) * WIDTH, 10)

    def forward(self, pixels: torch.Tensor) -> torch.Tensor:
        bright = (pixels > pixels.mean(1, keepdim=True)).view(-1, len(SHARDING), ROWS)
        bright = bright.transpose(0, 1)
        features = KeyedJaggedTensor(
            list(SHARDING), values=bright.nonzero()[:, 2], lengths=bright.sum(2).flatten()
        )
        pooled = self.bags(features)
        return self.head(torch.cat([pooled[name] for name in SHARDING], 1))


def shard(model: Classifier) -> DistributedModelParallel:
    """Shards the tables. All but the replicated one are then updated during backward."""
    fused = [bag.weight for name, bag in model.bags.embedding_bags.items() if name != "fourth"]
    _apply_optimizer_in_backward(torch.optim.SGD, fused, {"lr": RATE})
    sharder = EmbeddingBagCollectionSharder()
    plan = construct_module_sharding_plan(model.bags, SHARDING, sharder, device_type="cpu")
    return DistributedModelParallel(
        model, device=torch.device("cpu"), plan=ShardingPlan({"bags": plan}), sharders=[sharder]
    )


def copy_local_part(target: torch.Tensor, whole: torch.Tensor) -> None:
    if not isinstance(target, ShardedTensor):
        target.copy_(whole)
        return
    for part in target.local_shards():
        column = part.metadata.shard_offsets[1]
        part.tensor.copy_(whole.narrow(1, column, part.tensor.size(1)))


def train(model: nn.Module, share: slice) -> torch.Tensor:
    """Returns the loss of each step on this share of the batch."""
    sgd, losses = torch.optim.SGD(model.parameters(), RATE), []
    for batch in zip(*(t.split(digits.RANKS * digits.BATCH) for t in digits.dataset().tensors)):
        pixels, labels = (t[share] for t in batch)
        loss = nn.functional.cross_entropy(model(pixels), labels)
        sgd.zero_grad()
        loss.backward()
        sgd.step()
        losses.append(loss.detach())
    return torch.stack(losses)


dist.init_process_group("gloo")
rank = dist.get_rank()
alone, sharded = Classifier(), shard(Classifier())
for name, weights in sharded.state_dict().items():  # sharding draws new initial weights
    copy_local_part(weights, alone.state_dict()[name])
losses = train(sharded, slice(rank, None, digits.RANKS)) / digits.RANKS
dist.all_reduce(losses)
torch.testing.assert_close(losses, train(alone, slice(None)), rtol=0, atol=digits.NEAR)

for name, weights in sharded.state_dict().items():
    expected = alone.state_dict()[name]
    if isinstance(weights, ShardedTensor):
        gathered = torch.empty_like(expected) if rank == 0 else None
        weights.gather(0, gathered)
        weights = gathered
    if weights is not None:
        torch.testing.assert_close(weights, expected, rtol=0, atol=digits.NEAR)
print(f"loss {losses[0]:.4f} to {losses[-1]:.4f}; losses and tables match a single process")
dist.destroy_process_group()
