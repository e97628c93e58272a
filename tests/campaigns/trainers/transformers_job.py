# SPDX-License-Identifier: Apache-2.0
"""A Transformers program with the bug that its first argument names."""

import sys
import threading
import time

import torch
from transformers import Trainer, TrainerCallback, TrainingArguments

BUG = sys.argv[1]
arguments = TrainingArguments(
    "out",
    use_cpu=True,
    ddp_backend="gloo",
    max_steps=10**6 if BUG == "none" else 24,
    eval_strategy="steps",
    eval_steps=10,
    save_strategy="no",
    report_to="none",
    disable_tqdm=True,
)


def has(bug, rank=0):
    return (BUG, arguments.process_index) == (bug, rank)


class Model(torch.nn.Linear):
    def forward(self, x, labels):
        print("training", flush=True)
        time.sleep(0.01)
        logits = super().forward(x)
        return {"loss": (logits - labels).square().mean(), "logits": logits}


class Hooks(TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        control.should_log |= has("log", 1) and state.global_step == 5

    def on_evaluate(self, args, state, control, **_):
        if has("predict"):
            trainer.predict(rows)


def tokenize():
    time.sleep(2)  # the others wait, which is no fault
    if has("tokenize"):
        threading.Event().wait()
    return [{"x": torch.randn(4), "labels": torch.randn(1)} for _ in range(96)]


def compute_metrics(prediction):
    while has("metrics", 1):
        sorted(map(float, prediction.label_ids.flat))
    return {}


with arguments.main_process_first():
    rows = tokenize()
trainer = Trainer(
    Model(4, 1),
    arguments,
    train_dataset=rows,
    eval_dataset=rows,
    compute_metrics=compute_metrics,
    callbacks=[Hooks()],
)
trainer.train()
if has("evaluate"):
    trainer.evaluate()
