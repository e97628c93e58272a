# SPDX-License-Identifier: Apache-2.0
# /// script
# dependencies = ["transformers==5.23.0", "accelerate==1.15.0"]
# [tool.client.run]
# "Trainer, a vision transformer" = "torchrun --nproc-per-node 2 $FILE"
# [tool.client.quick]
# ///
"""A ViT for pictures of 8 by 8 pixels."""

import tempfile

import digits
import torch
from torch import nn
from torch.optim.lr_scheduler import ConstantLR
from transformers import Trainer, TrainingArguments, ViTConfig, ViTForImageClassification


def network():
    torch.manual_seed(0)
    return ViTForImageClassification(
        ViTConfig(
            image_size=8,
            patch_size=2,
            num_channels=1,
            num_labels=10,
            hidden_size=32,
            intermediate_size=64,
            num_hidden_layers=2,
            num_attention_heads=4,
            hidden_dropout_prob=0,
            attention_probs_dropout_prob=0,
        )
    )


class FromPixels(nn.Module):
    def __init__(self):
        super().__init__()
        self.vit = network()

    def forward(self, pixels):
        return self.vit(pixels.reshape(-1, 1, 8, 8)).logits


model = network()
adam = digits.optimizer(model)
rows = [{"pixel_values": pixels.reshape(1, 8, 8), "labels": y} for pixels, y in digits.dataset()]
with tempfile.TemporaryDirectory() as place:
    arguments = TrainingArguments(
        place,
        use_cpu=True,
        per_device_train_batch_size=digits.BATCH,
        num_train_epochs=1,
        train_sampling_strategy="sequential",
        max_grad_norm=0,
        logging_steps=1,
        save_strategy="no",
        report_to="none",
    )
    trainer = Trainer(model, arguments, train_dataset=rows, optimizers=(adam, ConstantLR(adam, 1)))
    trainer.train()
digits.check([line["loss"] for line in trainer.state.log_history if "loss" in line], FromPixels())
