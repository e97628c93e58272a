# SPDX-License-Identifier: Apache-2.0
# /// script
# dependencies = ["lightning==2.6.6"]
# [tool.client.run]
# "Trainer, strategy ddp" = "python $FILE"
# ///
"""Lightning starts the second process itself."""

import digits
import lightning
from torch import nn
from torch.utils.data import DataLoader, DistributedSampler


class Classifier(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.network = digits.network()
        self.losses = []

    def train_dataloader(self):
        rows = digits.dataset()
        return DataLoader(rows, digits.BATCH, sampler=DistributedSampler(rows, shuffle=False))

    def configure_optimizers(self):
        return digits.optimizer(self.network)

    def training_step(self, batch, _):
        pixels, labels = batch
        loss = nn.functional.cross_entropy(self.network(pixels), labels)
        self.losses.append(self.all_gather(loss.detach()).mean().item())
        return loss


if __name__ == "__main__":
    model = Classifier()
    trainer = lightning.Trainer(
        accelerator="cpu",
        devices=digits.RANKS,
        strategy="ddp",
        max_epochs=1,
        logger=False,
        enable_checkpointing=False,
        enable_progress_bar=False,
    )
    trainer.fit(model)
    digits.check(model.losses, digits.network())
