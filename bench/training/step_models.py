# SPDX-License-Identifier: Apache-2.0
"""The models of the step benchmark, by default with 128 tokens or 32 images per rank."""

from __future__ import annotations

import gzip
import sys
import warnings
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, NamedTuple

import numpy
import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(f"{ROOT}/tests/training")
from fine_tune import TASKS  # noqa: E402
from fine_tune import wrap as wrap  # noqa: E402  for step_job.py

DATA = ROOT / "examples/data"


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


def text_batches(name: str) -> Callable[[torch.Generator], Tensor]:
    """Returns a function that draws 256 tokens of Shakespeare."""
    from transformers import AutoTokenizer

    text = gzip.decompress((DATA / "shakespeare.txt.gz").read_bytes()).decode()[:200_000]
    tokens = AutoTokenizer.from_pretrained(name)(text, verbose=False).input_ids
    rows = torch.tensor(tokens[: 512 * 64]).view(-1, 64)
    return lambda random: rows[torch.randint(len(rows), (4,), generator=random)]


def pretrained_bert() -> Workload:
    from transformers import AutoModelForSequenceClassification

    name = "distilbert/distilbert-base-uncased"
    model, draw = AutoModelForSequenceClassification.from_pretrained(name), text_batches(name)

    def loss(model: Any, random: torch.Generator) -> Any:
        return model(x := draw(random), labels=x[:, 0] % 2).loss

    return Workload(model.train(), model.distilbert.transformer.layer, loss)


def pretrained_gpt() -> Workload:
    from transformers import AutoModelForCausalLM

    name = "distilbert/distilgpt2"
    model, draw = AutoModelForCausalLM.from_pretrained(name), text_batches(name)

    def loss(model: Any, random: torch.Generator) -> Any:
        return model(x := draw(random), labels=x, use_cache=False).loss

    return Workload(model.train(), model.transformer.h, loss)


def pretrained_resnet() -> Workload:
    """Each batch has 16 handwritten digits, enlarged to 64 x 64."""
    from transformers import AutoModelForImageClassification

    model = AutoModelForImageClassification.from_pretrained("microsoft/resnet-50")
    digits = torch.tensor(numpy.loadtxt(DATA / "digits.csv.gz", delimiter=",")).float()

    def loss(model: Any, random: torch.Generator) -> Any:
        rows = digits[torch.randint(len(digits), (16,), generator=random)]
        x = nn.functional.interpolate(rows[:, :64].view(-1, 1, 8, 8) / 8 - 1, 64, mode="bilinear")
        return model(x.expand(-1, 3, -1, -1), labels=rows[:, 64].long()).loss

    blocks = [layer for stage in model.resnet.encoder.stages for layer in stage.layers]
    return Workload(model.train(), blocks, loss)


def scratch() -> Workload:
    """The Transformer that tests/training/fine_tune.py trains, with 256 tokens per rank."""
    task = TASKS["scratch"]()

    def loss(model: Any, random: torch.Generator) -> Any:
        rows = torch.randint(len(task.inputs), (task.batch,), generator=random)
        return model(task.inputs[rows], task.labels[rows])["loss"]

    return Workload(task.model, task.model.layers, loss)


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


class Scans:
    """Normalizes a volume of 128 MiB, and returns a small part."""

    def __len__(self) -> int:
        return 2

    def __getitem__(self, index: int) -> Tensor:
        scan = torch.full((128, 512, 512), index, dtype=torch.int16)
        return ((scan.float().clamp(-1000, 400) + 1000) / 1400)[0, :32, :64].clone()


def workers() -> Workload:
    """Two loaders with persistent workers take turns, as for training and validation."""
    warnings.filterwarnings("ignore", "This DataLoader will create")  # ranks have one core
    loaders = [DataLoader(Scans(), num_workers=2, persistent_workers=True) for _ in range(2)]

    def loss(model: Any, _random: torch.Generator) -> Any:
        loaders.reverse()
        return model(torch.cat(list(loaders[0]))).square().mean()

    return tiny()._replace(loss=loss)


def preprocessed() -> Workload:
    """Computes statistics with large temporary tensors, and then keeps its data in NumPy."""
    scale = sum(float((torch.rand(1 << 26) - 0.5).square().mean()) for _ in range(4))
    data = numpy.full((1 << 21, 64), scale, numpy.float32)

    def loss(model: Any, random: torch.Generator) -> Any:
        rows = torch.randint(len(data), (32,), generator=random)
        return model(torch.from_numpy(data)[rows]).square().mean()

    return tiny()._replace(loss=loss)


def losses() -> Workload:
    """Keeps each step's mse_loss, a scalar whose storage has the batch's size."""
    x, kept = torch.rand(64, 3 * 224 * 224), []

    def loss(model: Any, _random: torch.Generator) -> Any:
        value = nn.functional.mse_loss(model(x), x)
        kept.append(value.detach())
        return value

    return Workload(nn.Sequential(nn.Linear(x.shape[1], 2), nn.Linear(2, x.shape[1])), [], loss)


MODELS: dict[str, Callable[[], Workload]] = {
    make.__name__: make
    for make in (transformer, resnet, distilbert, smollm, distilbert8, tiny, varying, scratch)
    + (workers, preprocessed, losses, pretrained_bert, pretrained_gpt, pretrained_resnet)
}
