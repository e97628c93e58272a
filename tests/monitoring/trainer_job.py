# SPDX-License-Identifier: Apache-2.0
"""A Trainer program that knows nothing of hocket. The data of rank 1 is slow to load."""

import os
import time

import torch
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainingArguments


class Texts(torch.utils.data.Dataset):
    def __len__(self):
        return 10**5

    def __getitem__(self, index):
        time.sleep(0.05 * (os.environ["RANK"] == "1"))  # the slow line
        tokens = torch.randint(256, (32,))
        return {"input_ids": tokens, "labels": tokens}


arguments = TrainingArguments(
    "out",
    use_cpu=True,
    ddp_backend="gloo",
    per_device_train_batch_size=4,
    save_strategy="no",
    report_to="none",
    disable_tqdm=True,
    logging_steps=20,
)
model = GPT2LMHeadModel(GPT2Config(vocab_size=256, n_embd=128, n_layer=2, n_head=2))
Trainer(model, arguments, train_dataset=Texts()).train()
