# SPDX-License-Identifier: Apache-2.0
"""checkpoint_on_failure for the Trainer of Hugging Face Transformers.

After a restart, an interrupted evaluation is skipped.
"""

from __future__ import annotations

import functools
import os
import shutil
import sys
from pathlib import Path
from typing import Any

import torch

from . import _record
from ._record import Checkpoint
from ._refusal import reject, reject_sharding
from ._regrouping import Regrouping
from ._run import Run, setting


def _skip_in_same_epoch(skip: Any, loader: Any, *arguments: Any, **options: Any) -> Any:
    """In Accelerate 1.12, the remaining batches would have the first epoch's order."""
    rest = skip(loader, *arguments, **options)
    if hasattr(loader, "iteration"):
        rest.iteration = loader.iteration
    return rest


def _save_untied(trainer: Any, save: Any, folder: str, state_dict: Any = None) -> None:
    """safetensors refuses a plain module's tensors if they share memory or have strides."""
    if not hasattr(trainer.accelerator.unwrap_model(trainer.model), "save_pretrained"):
        state_dict, seen = state_dict or trainer.model.state_dict(), set()
        for name, tensor in state_dict.items():
            storage = tensor.untyped_storage().data_ptr()
            if storage in seen or not tensor.is_contiguous():
                state_dict[name] = tensor.clone(memory_format=torch.contiguous_format)
            seen.add(storage)
    save(folder, state_dict)


class _TrainerRun(Run):
    def __init__(self, trainer: Any, package: Any, requested: object) -> None:
        root, name = str(trainer.args.output_dir), trainer._hocket_run_name
        super().__init__(root, name, trainer.model, requested)
        self._trainer, self._package = trainer, package
        self._save_checkpoint = trainer._save_checkpoint
        self._initial_values = trainer.set_initial_training_values
        self._load_optimizer = trainer._load_optimizer_and_scheduler
        self._override(
            trainer,
            _save_checkpoint=self._save_periodic,
            _load_optimizer_and_scheduler=self._load_optimizer_on_cpu,
            set_initial_training_values=self._without_epochs_if_final,
        )
        if skip := getattr(package.trainer, "skip_first_batches", None):
            in_epoch = functools.partial(_skip_in_same_epoch, skip)
            self._override(package.trainer, skip_first_batches=in_epoch)

    def __enter__(self) -> None:
        run, trainer = self, self._trainer

        class CheckpointOnFailure(self._package.TrainerCallback):  # type: ignore[misc,name-defined]
            def on_train_begin(self, *_: object, **__: object) -> None:
                run._model, run.step = trainer.model, trainer.state.global_step
                run.start(trainer.model_wrapped, [trainer.optimizer])

            def on_step_begin(self, *_: object, **__: object) -> None:
                run.begin_step()

            def on_step_end(self, *_: object, **__: object) -> None:
                run.end_step(trainer.state.global_step)

            def on_substep_end(self, *_: object, **__: object) -> None:
                run.poll()

            on_prediction_step = on_substep_end

        # add_callback() would append it, after callbacks that may fail in a collective.
        trainer.callback_handler.callbacks.insert(0, CheckpointOnFailure())
        self._hooks.callback(trainer.remove_callback, CheckpointOnFailure)

    def open(self) -> None:
        super().open()
        if self._trainer.args.load_best_model_at_end:
            self.require_shared_folder("load_best_model_at_end")
        if regrouping := self.regrouping(self._trainer.args.gradient_accumulation_steps):
            self._keep_global_batch(regrouping)

    def _regroup(self, loader: Any, regrouping: Regrouping) -> Any:
        shard = sys.modules["accelerate.data_loader"].BatchSamplerShard
        config, base = self._trainer.args.accelerator_config, loader.base_dataloader
        batches = getattr(base.batch_sampler, "batch_sampler", base.batch_sampler)
        is_iterable = isinstance(base.dataset, torch.utils.data.IterableDataset)
        if (
            is_iterable
            or config.dispatch_batches
            or config.split_batches
            or not config.even_batches
        ):
            self.reject_regrouping("an iterable data set, or batches that are dispatched or split")

        class Drawn(list[Any]):
            batch_size, drop_last = batches.batch_size, batches.drop_last

        def shards() -> list[Any]:
            drawn, ranks = list(batches), regrouping.first_ranks  # a shard pads its last in place
            return [shard(Drawn(map(list, drawn)), ranks, rank) for rank in range(ranks)]

        length = len(shard(batches, regrouping.first_ranks))
        vars(base)["batch_sampler"] = regrouping.follow(batches, length, shards)
        return loader

    def _keep_global_batch(self, regrouping: Regrouping) -> None:
        """Each batch gets the loss that it has on the first ranks, and then its weight."""
        trainer, args, index = self._trainer, self._trainer.args, 0
        get_loader, count = trainer.get_train_dataloader, trainer._get_num_items_in_batch
        get_batches, train, backward = (
            trainer.get_batch_samples,
            trainer.training_step,
            trainer.accelerator.backward,
        )

        def count_without_fillers(batches: list[Any], device: Any) -> Any:
            for k, batch in enumerate(batches := list(batches)):
                if not regrouping.weight(index + k):
                    names = {"labels", "shift_labels"} & set(batch)
                    batches[k] = {**batch, **{n: torch.full_like(batch[n], -100) for n in names}}
            if (items := count(batches, device)) is None:
                return None
            if not args.average_tokens_across_devices:
                self.reject_regrouping("average_tokens_across_devices=False")
            return items * self.ranks / regrouping.first_ranks

        def get_batch_samples(*arguments: Any) -> Any:
            nonlocal index
            index = trainer.state.global_step % regrouping.steps * regrouping.accumulation
            with setting(trainer, _get_num_items_in_batch=count_without_fillers):
                return get_batches(*arguments)

        def training_step(*arguments: Any) -> Any:
            nonlocal index
            weight, accumulated = regrouping.weight(index), regrouping.accumulated(index)
            index += 1
            with setting(trainer, current_gradient_accumulation_steps=accumulated):
                with setting(
                    trainer.accelerator, backward=lambda x, **o: backward(x * weight, **o)
                ):
                    return train(*arguments) * weight

        self._override(args, gradient_accumulation_steps=regrouping.accumulation)
        self._override(
            trainer,
            get_train_dataloader=lambda: self._regroup(get_loader(), regrouping),
            get_batch_samples=get_batch_samples,
            training_step=training_step,
        )

    def _without_epochs_if_final(self, *arguments: Any, **options: Any) -> tuple[Any, ...]:
        """The Trainer asks whether to stop only after a step."""
        epochs, *rest = self._initial_values(*arguments, **options)
        return 0 if self.resumed and self.resumed.is_final else epochs, *rest

    def _load_optimizer_on_cpu(self, checkpoint: str | None) -> None:
        """Transformers 4 passes the device cpu:0 to torch.load, which refuses it."""
        args = self._trainer.args
        device = torch.device("cpu") if args.device.type == "cpu" else args.device
        with setting(args, _setup_devices=device):
            self._load_optimizer(checkpoint)

    def _path(self) -> Path:
        return self.record.folder.parent / f"checkpoint-{self._trainer.state.global_step}"

    def _checkpoint(self, path: object, is_temporary: bool) -> Checkpoint:
        is_final = self.is_final or self._trainer.control.should_training_stop
        is_final = is_final or self.step >= self._trainer.state.max_steps
        return Checkpoint(str(path), self.step, self.ranks, is_temporary, is_final)

    def _save_in(self, folder: Path) -> Path:
        trainer, path = self._trainer, self._path()
        partial = folder / path.name
        with setting(trainer, _get_output_dir=lambda trial: str(folder)):
            with setting(trainer, _push_from_checkpoint=lambda _: None):
                self._save_checkpoint(trainer.model_wrapped, None)
        if trainer.state.best_model_checkpoint == str(partial):
            trainer.state.best_model_checkpoint = os.path.join(trainer.args.output_dir, path.name)
            if trainer.args.process_index == 0:
                trainer.state.save_to_json(partial / "trainer_state.json")
        return partial

    def _save_periodic(self, *_: object, **__: object) -> None:
        trainer, args = self._trainer, self._trainer.args
        partial = self._save_in(self.partial)
        self.barrier()  # each rank writes its random state
        if self.is_leader and not args.should_save:  # on another disk than rank 0
            shutil.rmtree(partial, ignore_errors=True)
        elif self.is_leader:
            _record.publish(partial, self._path())
            if not args.save_only_model:
                self.record.add(self._checkpoint(self._path(), is_temporary=False))
            if hasattr(trainer, "_rotate_checkpoints"):  # Transformers 4
                trainer._rotate_checkpoints(use_mtime=True, output_dir=args.output_dir)
            else:
                self._package.trainer_utils.rotate_checkpoints(
                    output_dir=args.output_dir,
                    save_total_limit=args.save_total_limit,
                    best_model_checkpoint=trainer.state.best_model_checkpoint,
                    use_mtime=True,
                )
        self.barrier()
        if args.push_to_hub:
            trainer._push_from_checkpoint(str(self._path()))

    def save(self, is_writer: bool) -> Checkpoint | None:
        if not is_writer:
            return None
        trainer, newest = self._trainer, self.record.newest()
        if newest and newest.step == self.step:
            return self._checkpoint(newest.path, newest.is_temporary)
        path, is_due = self._path(), trainer.control.should_save
        if self.step >= trainer.state.max_steps and not self.is_final:
            is_due = trainer.args.save_strategy != "no"  # a restart skips the end of the epoch
        if not is_due or path.exists():  # the latter is of another run, or lacks the optimizer
            path, is_due = self.record.folder / path.name, False
        state = trainer.args.distributed_state
        alone = type(state.distributed_type).NO  # the Trainer then runs no collective
        methods = {
            "_save": functools.partial(_save_untied, trainer, trainer._save),
            # Alone, it would save CUDA's generator in a format that a restart cannot load.
            "_save_rng_state": setting(state, distributed_type=state.distributed_type)(
                trainer._save_rng_state
            ),
        }
        with setting(state, distributed_type=alone, process_index=0, local_process_index=0):
            with setting(trainer.args, save_only_model=False), setting(trainer, **methods):
                # A model's save_pretrained() asks torch, and writes nothing on another rank.
                with setting(torch.distributed, get_rank=lambda group=None: 0):
                    partial = self._save_in(self.partial / f"rank-{self.rank}")
        _record.publish(partial, path)
        return self._checkpoint(path, is_temporary=not is_due)


def protect(trainer: Any, package: Any) -> None:
    if trainer.is_deepspeed_enabled or trainer.is_fsdp_enabled:
        reject_sharding("DeepSpeed" if trainer.is_deepspeed_enabled else "FSDP")
    if getattr(trainer.args, "enable_jit_checkpoint", False):
        reject("enable_jit_checkpoint=True would stop one rank alone: remove that argument")
    original = trainer.train

    @functools.wraps(original)
    def train(resume_from_checkpoint: Any = None, *arguments: Any, **options: Any) -> Any:
        if (arguments[0] if arguments else options.get("trial")) is not None:
            reject("train() has a trial, which a restart would not repeat: search without it")
        requested = resume_from_checkpoint
        if requested is True and not os.path.isdir(trainer.args.output_dir):
            requested = None  # on a host that has joined
        if requested is True:
            requested = package.trainer_utils.get_last_checkpoint(trainer.args.output_dir)
        run = _TrainerRun(trainer, package, requested)
        with run:
            run.open()
            path = run.resumed.path if run.resumed else resume_from_checkpoint
            return original(path, *arguments, **options)

    trainer.train = train
