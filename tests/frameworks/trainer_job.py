# SPDX-License-Identifier: Apache-2.0
"""A script for each trainer, with checkpoint_on_failure as its added line.

    trainer_job.py transformers|lightning.pytorch|pytorch_lightning FOLDER [OPTION...]

FAULT=RANK,POINT,STEP,SIGNAL[,RANKS] signals a rank, or all for "*", once it has made STEP steps.
On two ranks, or with GATE_ON_THREE on three, step 5 waits for the file GATE.
With the option cuda, all ranks share GPU 0.
"""

from __future__ import annotations

import importlib
import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from torch import nn
from torch.utils.data import DataLoader

import hocket.torch

PRETRAINED = "sentence-transformers/all-MiniLM-L6-v2"
STEPS = 12  # three epochs on three ranks
ACCUMULATION, BATCH, SAMPLES = 2, 2, 48
SAVE_EVERY = 5
WORDS = "good fine great nice bad poor awful dull".split()


def reach(point: str, step: int) -> None:
    for fault in os.environ.get("FAULT", "").split():
        rank, *place, name = fault.split(",")[:4]
        is_size = fault.split(",")[4:] in ([], [os.environ["WORLD_SIZE"]])
        if rank in ("*", os.environ["RANK"]) and place == [point, str(step)] and is_size:
            if name == "SIGTERM_GROUP":  # as torchrun sends it
                os.killpg(0, signal.SIGTERM)
            else:
                os.kill(os.getpid(), getattr(signal, name))


def report(step: int, options: list[str]) -> None:
    rank, ranks = os.environ["RANK"], os.environ["WORLD_SIZE"]
    print(f"\nstep {step} on {ranks} ranks, rank {rank}", flush=True)
    if {"pretrained", "slow"} & set(options):  # lets a test act between two steps
        time.sleep(0.3)
    is_gated = (step, ranks) == (5, "3" if "GATE_ON_THREE" in os.environ else "2")
    while is_gated and not os.path.exists(os.environ.get("GATE", "/")):
        time.sleep(0.05)
    reach("update", step)


class Network(nn.Module):  # type: ignore[misc]
    def __init__(self, options: list[str]) -> None:
        super().__init__()
        torch.manual_seed(0)
        self.is_pretrained = "pretrained" in options
        if self.is_pretrained:
            from transformers import AutoModel

            self.body = AutoModel.from_pretrained(PRETRAINED, add_pooling_layer=False)
            self.body.embeddings.requires_grad_(False)
        else:
            dropout = nn.Dropout(0.3 * ("dropout" in options))
            linear = nn.Linear(4, 384, bias=False)  # Adam would amplify its gradient, mere rounding
            self.body = nn.Sequential(linear, nn.BatchNorm1d(384), dropout, nn.Tanh())
        self.head = nn.Linear(384, 2)
        if "tied" in options:
            self.twin = nn.Linear(384, 2)
            self.twin.weight, self.twin.bias = self.head.weight, self.head.bias
        self.step = lambda: 0
        self.head.weight.register_hook(lambda _: reach("backward", self.step()))
        self.passes = 0
        self.noise: dict[int, Any] = {}  # one draw in each step, however many batches it has

    def forward(self, x: Any, labels: Any = None) -> Any:
        self.passes += self.training
        if not self.training:
            reach("evaluation", self.step())
        elif self.passes % ACCUMULATION == 0:
            reach("accumulation", self.step())
        if x.is_cuda and self.training:
            if (step := self.step()) not in self.noise:
                self.noise[step] = torch.rand(4, device=x.device)
                os.write(1, f"\ndrawn in step {step}: {self.noise[step].tolist()}\n".encode())
            x = x + self.noise[step]
        hidden = self.body(x).last_hidden_state.mean(1) if self.is_pretrained else self.body(x)
        if labels is None:
            return self.head(hidden)
        return {"loss": nn.functional.cross_entropy(self.head(hidden), labels)}


class AdamW(torch.optim.AdamW):  # type: ignore[misc]
    """Has a fault point in the middle of writing a checkpoint."""

    def state_dict(self) -> Any:
        state = super().state_dict()
        if state["state"] and "FAULT" in os.environ:
            state["param_groups"][0]["step"] = Step(next(iter(state["state"].values()))["step"])
        return state


class Step(int):
    def __reduce_ex__(self, _: object) -> Any:
        reach("checkpoint", int(self))
        return set, ()


def samples(options: list[str]) -> list[dict[str, Any]]:
    if "pretrained" in options:
        from transformers import AutoTokenizer

        texts = [f"it was {WORDS[i % 8]}" for i in range(SAMPLES)]
        tokens = AutoTokenizer.from_pretrained(PRETRAINED)(texts, return_tensors="pt").input_ids
        return [{"x": x, "labels": i % 8 // 4} for i, x in enumerate(tokens)]
    inputs = torch.randn(
        SAMPLES - 8 * ("uneven" in options) - 7 * ("odd" in options),
        4,
        generator=torch.Generator().manual_seed(1),
    )
    return [{"x": x, "labels": int(x.sum() > 0)} for x in inputs]


def optimizers(network: Network) -> tuple[Any, Any]:
    optimizer = AdamW([p for p in network.parameters() if p.requires_grad], lr=1e-4)
    return optimizer, torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.95)


def run_transformers(network: Network, folder: str, options: list[str]) -> None:
    import transformers

    class Report(transformers.TrainerCallback):  # type: ignore[misc]
        def on_step_end(self, _: Any, state: Any, *__: Any, **___: Any) -> None:
            report(state.global_step, options)

    class Model(transformers.PreTrainedModel):  # type: ignore[misc]
        """Only such a model is saved by save_pretrained(), which asks torch for the rank."""

        def __init__(self) -> None:
            super().__init__(transformers.PretrainedConfig())
            self.network = network
            self.post_init()

        def init_weights(self) -> None:
            pass

        def forward(self, x: Any, labels: Any) -> Any:
            return network(x, labels)

    def summed_loss(outputs: Any, labels: Any, num_items_in_batch: Any) -> Any:
        return nn.functional.cross_entropy(outputs, labels, reduction="sum") / num_items_in_batch

    strategy = "no" if {"pretrained", "tokens", "tied"} & set(options) else "steps"
    arguments = transformers.TrainingArguments(
        folder,
        use_cpu="cuda" not in options,
        ddp_backend="gloo" if "cuda" in options else None,
        max_steps=STEPS * (1 + ("pretrained" in options)),
        per_device_train_batch_size=BATCH,
        gradient_accumulation_steps=ACCUMULATION,
        logging_steps=1,
        eval_strategy=strategy,
        eval_steps=SAVE_EVERY,
        save_strategy="epoch" if "last" in options else strategy,
        save_steps=SAVE_EVERY,
        save_total_limit=2,
        load_best_model_at_end="best" in options,
        dataloader_num_workers=int("workers" in options),
        report_to=[],
        disable_tqdm=True,
    )
    data = samples(options)
    trainer = transformers.Trainer(
        network if {"hocket", "tokens", "tied"} & set(options) else Model(),
        arguments,
        train_dataset=data,
        eval_dataset=data,
        optimizers=optimizers(network),
        callbacks=[Report()],
        compute_loss_func=summed_loss if "tokens" in options else None,
    )
    network.step = lambda: trainer.state.global_step
    hocket.torch.checkpoint_on_failure(trainer, os.environ.get("NAME"))
    reach("set-up", 0)
    trainer.train(resume_from_checkpoint=os.environ.get("RESUME"))


def run_lightning(package: Any, network: Network, folder: str, options: list[str]) -> None:
    class Module(package.LightningModule):  # type: ignore[misc]
        def __init__(self) -> None:
            super().__init__()
            self.network, self.automatic_optimization = network, "manual" not in options
            self.save_hyperparameters({"data": Path("data") if "best" in options else "data"})

        def setup(self, stage: str) -> None:
            reach("set-up", 0)

        def training_step(self, batch: Any, _: int) -> Any:
            if self.automatic_optimization:
                loss = network(**batch)["loss"]
                self.log("loss", loss, sync_dist=True)
                return loss
            for _ in range(2):
                self.optimizers().zero_grad()
                self.manual_backward(network(**batch)["loss"])
                self.optimizers().step()

        def on_train_batch_start(self, *_: Any) -> None:
            self.step_before = self.global_step

        def on_train_batch_end(self, *_: Any) -> None:
            if self.global_step != self.step_before:
                report(self.global_step, options)

        def validation_step(self, batch: Any, _: int) -> None:
            self.log("validation", network(**batch)["loss"], sync_dist=True)
            self.log("epoch_number", float(self.current_epoch))

        def on_validation_end(self) -> None:
            print(f"\nvalidated {self.global_step}", flush=True)

        def configure_optimizers(self) -> Any:
            optimizer, scheduler = optimizers(network)
            return [optimizer], [{"scheduler": scheduler, "interval": "step"}]

    is_pretrained = "pretrained" in options
    callbacks = [package.callbacks.ModelCheckpoint(folder, "checkpoint-{step}")]
    if "best" in options:
        callbacks = [package.callbacks.ModelCheckpoint(monitor="epoch_number")]
    if "average" in options:
        callbacks.append(package.callbacks.WeightAveraging())
    on_gloo = package.strategies.DDPStrategy(process_group_backend="gloo")
    trainer = package.Trainer(
        accelerator="cuda" if "cuda" in options else "cpu",
        devices=int(os.environ.get("DEVICES", 1)),
        num_nodes=3,
        strategy=on_gloo if "cuda" in options else "ddp",
        default_root_dir=folder,
        max_steps=2 * STEPS if is_pretrained else STEPS if "last" in options else -1,
        max_epochs=-1 if is_pretrained else 3,
        accumulate_grad_batches=1 if "manual" in options else ACCUMULATION,
        limit_val_batches=0 if is_pretrained else 2,
        num_sanity_val_steps=0,
        callbacks=[] if is_pretrained else callbacks,
        enable_checkpointing=not is_pretrained,
        enable_progress_bar=False,
        enable_model_summary=False,
        logger="best" in options and package.loggers.CSVLogger(folder),
    )
    network.step = lambda: trainer.global_step
    data = samples(options)
    loader = DataLoader(data, BATCH, shuffle=True, num_workers=int("workers" in options))
    hocket.torch.checkpoint_on_failure(trainer, os.environ.get("NAME"))
    trainer.fit(Module(), loader, DataLoader(data, BATCH), ckpt_path=os.environ.get("RESUME"))
    if "best" in options:
        print(f"\nbest: {Path(callbacks[0].best_model_path).name}", flush=True)


def main(framework: str, folder: str, *words: str) -> None:
    options = list(words)
    reach("start", 0)
    if "cuda" in options:
        os.environ["LOCAL_RANK"] = "0"
        if "MOCK_CUDA_PROFILE" in os.environ:  # see tests/gpu/cuda_torch
            importlib.import_module("host_kernels").install()
    if "hocket" in options:
        dist.init_process_group("hocket")
    network = Network(options).train()
    if framework == "transformers":
        run_transformers(network, folder, options)
    else:
        run_lightning(importlib.import_module(framework), network, folder, options)
    reach("end", 0)
    if os.environ["RANK"] == "0":
        torch.save(dict(network.named_parameters()), Path(folder, "weights.pt"))


if __name__ == "__main__":
    main(*sys.argv[1:])
