# SPDX-License-Identifier: Apache-2.0
"""checkpoint_on_failure for the Trainer of lightning.pytorch and pytorch_lightning.

After a restart, hocket loads and discards the epoch's earlier batches, unless the loader has
load_state_dict. An interrupted evaluation is repeated.

Manual optimization and LBFGS cost a copy of the state in each step. If a collective fails inside
other updates, such as in on_optimizer_step, the run may resume from an earlier checkpoint. If
Lightning resumes at max_steps, it runs no ModelCheckpoint, so step=N.ckpt stays instead.
"""

from __future__ import annotations

import copy
import functools
import importlib
import inspect
import signal
import threading
from pathlib import Path
from typing import Any

import torch
from torch.utils.data import BatchSampler, DistributedSampler

from . import _record, _restart
from ._record import Checkpoint
from ._refusal import reject, reject_sharding
from ._regrouping import Regrouping
from ._run import Run


def _checkpoint_io(trainer: Any) -> Any:
    plugin = trainer.strategy.checkpoint_io
    return getattr(plugin, "checkpoint_io", plugin)  # AsyncCheckpointIO wraps another


class _FitRun(Run):
    """The loops' counters advance before a batch has run, so a checkpoint gets earlier ones."""

    def __init__(self, trainer: Any, package: Any, model: Any, requested: object) -> None:
        super().__init__(str(trainer.default_root_dir), trainer._hocket_run_name, model, requested)
        self._trainer, self._package = trainer, package
        self._loops: dict[str, Any] | None = None  # those of the last whole step
        self._is_validation_due = self._is_validating = False
        plugin = _checkpoint_io(trainer)
        self._save_file = plugin.save_checkpoint
        self._override(plugin, save_checkpoint=self._save_periodic)
        connector = trainer._checkpoint_connector
        self._restore_given = connector._restore_modules_and_callbacks
        self._override(connector, _restore_modules_and_callbacks=self._restore)
        self._connect = trainer.strategy.setup_environment
        self._override(trainer.strategy, setup_environment=self.open)
        self._regrouping: Regrouping | None = None
        self._index = 0  # of the batch in its epoch

    def __enter__(self) -> None:
        run, trainer = self, self._trainer

        class CheckpointOnFailure(self._package.Callback):  # type: ignore[misc,name-defined]
            def on_load_checkpoint(self, _trainer: Any, _module: Any, checkpoint: Any) -> None:
                if run.resumed:
                    run._on_resume(checkpoint, run.resumed)

            def on_before_backward(self, _trainer: Any, _module: Any, loss: Any) -> None:
                if regrouping := run._regrouping:
                    scale = regrouping.accumulation / regrouping.first_accumulation
                    loss.register_hook(lambda grad: grad * scale * regrouping.weight(run._index))

            def on_fit_start(self, *_: object) -> None:
                run._on_fit_start()

            def on_train_start(self, *_: object) -> None:
                run._on_train_start()

            def on_train_batch_start(self, _t: Any, _m: Any, _batch: Any, batch_idx: int) -> None:
                run._on_batch_start(batch_idx)

            def on_train_batch_end(self, *_: object) -> None:
                run._on_batch_end()

            def on_validation_epoch_start(self, *_: object) -> None:
                run._is_validating = True

            def on_validation_batch_start(self, *_: object) -> None:
                run.poll()

            def on_validation_epoch_end(self, *_: object) -> None:
                run._is_validating = False

            def on_exception(self, _trainer: Any, _module: Any, exception: BaseException) -> None:
                run.on_error(exception)

        # First, because another callback may fail in a collective or save on an exception.
        trainer.callbacks.insert(0, callback := CheckpointOnFailure())
        self._hooks.callback(lambda: trainer.callbacks.remove(callback))

    def open(self) -> None:
        """A joining process joins here, before the collectives of any set-up hook."""
        self._connect()
        super().open()
        trainer, callbacks = self._trainer, self._package.callbacks
        if any(getattr(callback, "monitor", None) for callback in trainer.checkpoint_callbacks):
            self.require_shared_folder("ModelCheckpoint(monitor=...)")
        self._accumulation = trainer.accumulate_grad_batches
        if not (regrouping := self.regrouping(self._accumulation)):
            return
        if not trainer.lightning_module.automatic_optimization:
            self.reject_regrouping("manual optimization")
        for name in "limit_train_batches", "val_check_interval":
            if getattr(trainer, name) != 1 or isinstance(getattr(trainer, name), int):
                self.reject_regrouping(name)
        if any(isinstance(c, callbacks.GradientAccumulationScheduler) for c in trainer.callbacks):
            self.reject_regrouping("a GradientAccumulationScheduler")
        self._regrouping = regrouping
        self._override(trainer, accumulate_grad_batches=regrouping.accumulation)
        connector, prepare = trainer._data_connector, trainer._data_connector._prepare_dataloader

        def prepare_dataloader(loader: Any, shuffle: bool, mode: Any) -> Any:
            loader = prepare(loader, shuffle=shuffle, mode=mode)
            return self._regroup(loader, regrouping) if mode.value == "train" else loader

        self._override(connector, _prepare_dataloader=prepare_dataloader)

    def _regroup(self, loader: Any, regrouping: Regrouping) -> Any:
        batches: Any = getattr(loader, "batch_sampler", None)
        is_plain = type(batches) is BatchSampler and type(batches.sampler) is DistributedSampler
        if not is_plain or hasattr(loader, "load_state_dict"):
            self.reject_regrouping("a loader that has its own sampler or state")
        own, ranks = batches.sampler, regrouping.first_ranks

        def shard(rank: int) -> BatchSampler:
            part = DistributedSampler(
                own.dataset, ranks, rank, own.shuffle, own.seed, own.drop_last
            )
            part.set_epoch(own.epoch)
            return BatchSampler(part, batches.batch_size, batches.drop_last)

        regrouping.follow(batches, len(shard(0)), lambda: list(map(shard, range(ranks))))
        vars(loader := copy.copy(loader))["batch_sampler"] = regrouping
        return loader

    def _restore(self, *arguments: Any, **options: Any) -> None:
        """The run's own checkpoint holds whatever the module has put there, such as a Path."""
        if self.resumed:
            takes_it = "weights_only" in inspect.signature(self._restore_given).parameters
            arguments, options = (self.resumed.path,), {"weights_only": False} if takes_it else {}
        self._restore_given(*arguments, **options)

    def _on_resume(self, checkpoint: dict[str, Any], resumed: Checkpoint) -> None:
        # A logger's new version would move the folder, and Lightning would forget the best model.
        for callback in self._trainer.checkpoint_callbacks:
            state = checkpoint.get("callbacks", {}).get(callback.state_key, {})
            if getattr(callback, "monitor", None) and state.get("dirpath"):
                callback.dirpath = state["dirpath"]
        # The position in the epoch counts batches, of which a step had another number.
        first = Regrouping(self.first_ranks, self._accumulation, self.rank, self.ranks)
        counters = checkpoint["loops"]["fit_loop"]["epoch_loop.batch_progress"]["current"]
        if resumed.ranks != self.ranks and (done := counters["processed"]):
            batches = -(-done // first.accumulation_on(resumed.ranks)) * first.accumulation
            counters.update({name: n + batches - done for name, n in counters.items()})

    def _on_fit_start(self) -> None:
        trainer, model = self._trainer, self._trainer.lightning_module
        self.start(trainer.model, trainer.optimizers)
        self._sigterm_handler = signal.getsignal(signal.SIGTERM)
        is_lbfgs = any(isinstance(o, torch.optim.LBFGS) for o in trainer.optimizers)
        if is_lbfgs or not model.automatic_optimization:
            schedulers = [config.scheduler for config in trainer.lr_scheduler_configs]
            self.copy_each_step([model, *trainer.optimizers, *schedulers])
        if self.resumed and self.resumed.is_final:
            trainer.should_stop = True

    def _on_train_start(self) -> None:
        # Lightning's handler starts a broadcast, between any two collectives of its rank.
        if threading.current_thread() is threading.main_thread():
            signal.signal(signal.SIGTERM, self._sigterm_handler)
        self.step = self._trainer.global_step
        if self.resumed and self._trainer.fit_loop.restarted_mid_epoch:
            self._skip_batches()

    def _skip_batches(self) -> None:
        """Lightning would end the epoch with its first batches, a second time."""
        trainer, loop = self._trainer, self._trainer.fit_loop
        progress, fetcher = loop.epoch_loop.batch_progress, loop._data_fetcher
        if progress.is_last_batch and loop.epoch_loop.restarted_on_train_batch_end:
            return  # the next epoch begins
        loaders = loop._combined_loader.flattened
        if any(hasattr(loader, "load_state_dict") for loader in loaders):
            return
        done = progress.current.processed
        if progress.is_last_batch and fetcher.length is not None:  # the last step may be shorter
            progress.current.increment_by(fetcher.length - done)
            done = fetcher.length
        for loader in loaders:
            self._package.loops.fit_loop._set_sampler_epoch(loader, trainer.current_epoch)
        iter(fetcher)
        for _ in range(done):
            next(fetcher, None)
        fetcher.fetched -= done  # the loop adds them again

    def _note_loops(self, batch_counter: str, change: int) -> dict[str, Any]:
        loops: dict[str, Any] = copy.deepcopy(self._trainer.fit_loop.state_dict())
        for span in "total", "current":
            loops["epoch_loop.batch_progress"][span][batch_counter] += change
        self._loops = loops
        return loops

    def _on_batch_start(self, index: int) -> None:
        self._is_validation_due, self._index = False, index
        if index == 0 or self._loops is None:
            loops = self._note_loops("ready", -1)
            loops["epoch_loop.batch_progress"]["is_last_batch"] = False
            loops["state_dict"].pop("combined_loader", None)  # it has fetched this batch
        self.begin_step()

    def _on_batch_end(self) -> None:
        if self._trainer.global_step != self.step:
            self._note_loops("completed", 1)["epoch_loop.state_dict"]["_batches_that_stepped"] += 1
            self._is_validation_due = True
            self.end_step(self._trainer.global_step)

    def _save_periodic(self, checkpoint: Any, path: Any, *arguments: Any, **options: Any) -> None:
        if "://" in str(path):
            self._save_file(checkpoint, path, *arguments, **options)
            return
        file = Path(path).absolute()
        if self._has_begun and self.rank == 0:
            self.record.expect_rewrite(file)
        _record.write_whole(file, lambda p: self._save_file(checkpoint, p, *arguments, **options))
        if self._has_begun and self.rank == 0 and "optimizer_states" in checkpoint:
            self.record.add(Checkpoint(str(file), checkpoint["global_step"], self.ranks))

    def save(self, is_writer: bool) -> Checkpoint | None:
        trainer = self._trainer
        if self._is_validating:  # these callbacks have put their average into the model
            self._is_validating = False
            for callback in trainer.callbacks:
                if isinstance(callback, getattr(self._package.callbacks, "WeightAveraging", ())):
                    callback.on_validation_epoch_end(trainer, trainer.lightning_module)
        # Trainer.save_checkpoint() would write on the first rank 0 only.
        content = trainer._checkpoint_connector.dump_checkpoint(weights_only=False)
        if not is_writer:
            return None
        if not self.is_final:
            assert self._loops is not None
            content["loops"]["fit_loop"], content["global_step"] = self._loops, self.step
            # Lightning repeats a validation only if one of its batches was in progress.
            validation = self._loops["epoch_loop.val_loop.batch_progress"]
            done = validation["total"]["completed"]
            started = done + self._is_validation_due
            validation["total"].update(ready=started, started=started, processed=done)
            validation["current"] = dict.fromkeys(validation["current"], 0)
        # A run that resumes at max_steps calls no ModelCheckpoint. This file stays in its place.
        resumed, step = self.resumed, content["global_step"]
        is_kept = bool(resumed and not resumed.is_final and self.step < step == trainer.max_steps)
        file = (self.record.folder.parent if is_kept else self.record.folder) / f"step={step}.ckpt"
        _record.write_whole(file, lambda partial: self._save_file(content, partial))
        return Checkpoint(str(file), step, self.ranks, not is_kept, self.is_final)


def _follow_launcher(strategy: Any, package: Any) -> None:
    """Lightning would derive ranks from num_nodes and devices, which a restart outdates."""
    if not (_restart.is_torchrun() or _restart.is_hocket_run()):
        return

    environments: Any = importlib.import_module(f"{package.__name__}.plugins.environments")

    class Environment(environments.TorchElasticEnvironment):  # type: ignore[misc]
        def validate_settings(self, *_: object, **__: object) -> None:
            pass

    def sampler_arguments(self: Any) -> dict[str, int]:
        return {"num_replicas": self.world_size, "rank": self.global_rank}

    members = {"distributed_sampler_kwargs": property(sampler_arguments)}
    strategy.__class__ = type(type(strategy).__name__, (type(strategy),), members)
    strategy.cluster_environment = Environment()
    strategy.num_nodes = max(strategy.world_size // strategy.num_processes, 1)
    strategy.set_world_ranks()
    strategy._configure_launcher()


def protect(trainer: Any, package: Any) -> None:
    strategy, strategies = trainer.strategy, package.strategies
    if isinstance(strategy, strategies.DeepSpeedStrategy) or not isinstance(
        strategy, (strategies.DDPStrategy, strategies.SingleDeviceStrategy)
    ):
        reject_sharding(type(strategy).__name__)
    if getattr(strategy, "_start_method", "popen") != "popen":
        reject('torchrun cannot restart the processes that this strategy starts: use "ddp"')
    if not isinstance(_checkpoint_io(trainer), package.plugins.TorchCheckpointIO):
        reject(f"{type(_checkpoint_io(trainer)).__name__} may not write files: remove that plugin")
    if isinstance(strategy, strategies.DDPStrategy):
        _follow_launcher(strategy, package)
    original = trainer.fit

    @functools.wraps(original)
    def fit(*arguments: Any, **options: Any) -> Any:
        if any(getattr(callback, "_early_exit", False) for callback in trainer.callbacks):
            return original(*arguments, **options)  # a search of the Tuner
        call = inspect.signature(original).bind(*arguments, **options)
        model, requested = call.arguments["model"], call.arguments.get("ckpt_path")
        run = _FitRun(trainer, package, model, requested)
        with run:
            return original(*arguments, **options)

    trainer.fit = fit
