# SPDX-License-Identifier: Apache-2.0
"""A Lightning program with the bug that its first argument names. Usage: BUG RANKS STRATEGY"""

import sys
import threading
import time

import lightning
import torch
import torchmetrics
from torch.utils.data import DataLoader, Dataset

BUG = sys.argv[1]


class Rows(Dataset):
    def __init__(self, hangs):
        self.hangs = hangs

    def __len__(self):
        return 48

    def __getitem__(self, index):
        if self.hangs and index > 30:
            threading.Event().wait()
        return torch.randn(4)


class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)
        self.mean = torchmetrics.MeanMetric()

    def has(self, bug, rank=0):
        return (BUG, self.global_rank, self.current_epoch) == (bug, rank, 1)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.01)

    def train_dataloader(self):
        hangs = BUG == "worker" and self.global_rank == 1
        return DataLoader(Rows(hangs), batch_size=4, num_workers=int(hangs))

    def val_dataloader(self):
        return DataLoader(Rows(False), batch_size=4)

    def training_step(self, batch, index):
        print("training", flush=True)
        time.sleep(0.01)
        if self.has("exception", 1):
            raise KeyError("label")
        loss = self.layer(batch).square().mean()
        self.mean.update(loss.detach())
        return loss

    def validation_step(self, batch, index):
        self.log("loss", self.layer(batch).mean(), sync_dist=True)

    def on_validation_epoch_end(self):
        if self.has("log"):
            self.log("score", 1.0, sync_dist=True)

    def on_validation_end(self):
        if self.has("checkpoint"):
            self.trainer.save_checkpoint("best.ckpt")

    def on_train_epoch_end(self):
        if self.has("metric"):
            print(self.mean.compute())
        if self.has("stop"):
            self.trainer.should_stop = True

    def on_save_checkpoint(self, checkpoint):
        if self.has("upload"):
            threading.Event().wait()


class FlushLogs(lightning.Callback):
    def on_exception(self, trainer, module, exception):
        time.sleep(4 if BUG in ("upload", "none_slow_exit") else 0)


if __name__ == "__main__":
    lightning.Trainer(
        accelerator="cpu",
        devices=int(sys.argv[2]),
        strategy=sys.argv[3],
        max_epochs=-1,
        logger=False,
        enable_progress_bar=False,
        callbacks=[FlushLogs()],
    ).fit(Model())
