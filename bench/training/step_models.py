# SPDX-License-Identifier: Apache-2.0
"""The models of the step benchmark, by default with 128 tokens or 32 images per rank."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn


class Workload(NamedTuple):
    model: Any
    blocks: Iterable[Any]  # what FSDP2 shards separately
    loss: Callable[[Any, torch.Generator], Tensor]


def transformer() -> Workload:
    layer = nn.TransformerEncoderLayer(256, 4, 1024, dropout=0.0, batch_first=True)
    model = nn.TransformerEncoder(layer, 4, enable_nested_tensor=False)

    def loss(model: Any, random: torch.Generator) -> Any:
        x = torch.randn(4, 32, 256, generator=random)
        return (model(x) - x.flip(0)).square().mean()

    return Workload(model, model.layers, loss)


def resnet() -> Workload:
    from transformers import ResNetConfig, ResNetForImageClassification

    config = ResNetConfig(layer_type="basic", depths=[2] * 4, hidden_sizes=[64, 128, 256, 512])
    model = ResNetForImageClassification(config)

    def loss(model: Any, random: torch.Generator) -> Any:
        x = torch.randn(32, 3, 32, 32, generator=random)
        return model(x, labels=(x[:, 0, 0, 0] > 0).long()).loss

    return Workload(model, model.resnet.encoder.stages, loss)


def distilbert(batch: int = 2) -> Workload:
    from transformers import DistilBertConfig, DistilBertForSequenceClassification

    config = DistilBertConfig(dropout=0, attention_dropout=0, seq_classif_dropout=0)
    model = DistilBertForSequenceClassification(config)

    def loss(model: Any, random: torch.Generator) -> Any:
        x = torch.randint(1000, (batch, 64), generator=random)
        return model(x, labels=x[:, 0] % 2).loss

    return Workload(model, model.distilbert.transformer.layer, loss)


def smollm() -> Workload:
    from transformers import AutoModelForCausalLM

    name = "HuggingFaceTB/SmolLM2-135M-Instruct"
    model = AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32).train()

    def loss(model: Any, random: torch.Generator) -> Any:
        x = torch.randint(1000, (1, 128), generator=random)
        return model(x, labels=x, use_cache=False).loss

    return Workload(model, model.model.layers, loss)


def distilbert8() -> Workload:
    return distilbert(16)


def tiny() -> Workload:
    model = nn.Sequential(nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, 10))

    def loss(model: Any, random: torch.Generator) -> Any:
        return model(torch.randn(32, 64, generator=random)).square().mean()

    return Workload(model, [], loss)


def varying() -> Workload:
    """Batches vary in length, and small results are kept. That fragments a heap."""
    model, kept = nn.Sequential(nn.Embedding(30000, 8), nn.Linear(8, 30000)), []

    def loss(model: Any, random: torch.Generator) -> Any:
        length = int(torch.randint(20, 400, (), generator=random))
        tokens = torch.randint(30000, (length,), generator=random)
        logits = model(tokens)
        kept.append(logits.detach().amax(1))
        return nn.functional.cross_entropy(logits, tokens)

    return Workload(model, [], loss)


MODELS: dict[str, Callable[[], Workload]] = {
    make.__name__: make
    for make in (transformer, resnet, distilbert, smollm, distilbert8, tiny, varying)
}
