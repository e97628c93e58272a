# SPDX-License-Identifier: Apache-2.0
"""Makes Accelerate follow the default group. It caches the rank and the size, and has no hook.

A prepared scheduler keeps stepping once for each of the job's first ranks, because the global batch
does not change. A recovery restores it, and the count of accumulate().
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from typing import Any

from ..._weak import WeakTable
from . import _instances
from ._default_group import default_backend
from ._distributed_sampler import check_use
from ._replica_checks import reject

_first_ranks = 0  # of the job
_accelerators, _undivided = WeakTable(), WeakTable()


class Accumulation:
    """An Accelerator's position within gradient accumulation."""

    def __init__(self, accelerator: Any) -> None:
        self.accelerator = accelerator

    def state_dict(self) -> dict[str, Any]:
        return {"step": self.accelerator.step, "sync": self.accelerator.sync_gradients}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self.accelerator.step, self.accelerator.sync_gradients = state["step"], state["sync"]


def _module() -> Any:
    """Returns the package, if the program has set it up."""
    module: Any = sys.modules.get("accelerate")
    return module if module and module.PartialState._shared_state else None


def adopt(optimizers: list[Any], first_ranks: int) -> list[Any]:
    """Returns the objects with Accelerate's part of the training state."""
    global _first_ranks
    if not (accelerate := _module()):
        return []
    _first_ranks = first_ranks
    _install(accelerate)
    found = _instances.find(lambda kind: issubclass(kind, accelerate.Accelerator), accelerate)
    for accelerator in found:
        _accelerators.add(accelerator)
    owners = (
        next((a for a in found if any(o is known for o in getattr(a, "_optimizers", ()))), None)
        for known in optimizers
    )
    return [Accumulation(owner) for owner in dict.fromkeys(owners) if owner]


@functools.cache
def _install(accelerate: Any) -> None:
    scheduler, loader = accelerate.scheduler.AcceleratedScheduler, accelerate.data_loader
    scheduler.step = _with_first_size(scheduler.step, accelerate)
    adapter = loader.DataLoaderAdapter
    adapter._update_state_dict = _checking(adapter._update_state_dict)  # it runs for each batch


def _update(accelerate: Any, **values: int) -> None:
    for owner in (accelerate.PartialState, accelerate.state.AcceleratorState):
        if owner._shared_state:
            owner._shared_state.update(values)


def _with_first_size(original: Callable[..., None], accelerate: Any) -> Callable[..., None]:
    """It steps once for each process, but the global batch does not change with their number."""

    @functools.wraps(original)
    def step(*arguments: Any, **keywords: Any) -> None:
        ranks = accelerate.PartialState().num_processes
        _update(accelerate, num_processes=_first_ranks)
        try:
            original(*arguments, **keywords)
        finally:
            _update(accelerate, num_processes=ranks)

    return step


def _checking(original: Callable[[Any], None]) -> Callable[[Any], None]:
    def update(loader: Any) -> None:
        check_use("a DataLoader from accelerator.prepare()")
        if loader in _undivided:
            reject(
                "this DataLoader cannot be divided among the present ranks: prepare it for each "
                "evaluation, and without split_batches"
            )
        original(loader)

    return update


def _divide_again(loader: Any, module: Any, ranks: int, rank: int) -> None:
    if issubclass(type(loader), module.DataLoaderDispatcher):  # it reads the state each time
        return
    kinds = module.BatchSamplerShard, module.IterableDatasetShard
    parts = loader.batch_sampler, loader.sampler, loader.dataset
    shard = next((part for part in parts if isinstance(part, kinds)), None)
    if shard is None or (shard.split_batches and shard.batch_size % ranks):
        _undivided.add(loader)
    else:
        _undivided.discard(loader)
        shard.num_processes, shard.process_index = ranks, rank
        loader.base_dataloader._iterator = None  # persistent workers have the old share


def follow_default_group(first_ranks: int) -> None:
    global _first_ranks
    if not (accelerate := _module()):
        return
    _first_ranks, handle = first_ranks, default_backend()._handle
    hosts = [handle.lib.hold.host_of(handle.at, rank) for rank in range(handle.rank + 1)]
    _update(
        accelerate,
        num_processes=handle.ranks,
        process_index=handle.rank,
        local_process_index=hosts.count(hosts[-1]) - 1,
    )
    for loader in (x for a in _accelerators for x in getattr(a, "_dataloaders", ())):
        _divide_again(loader, accelerate.data_loader, handle.ranks, handle.rank)
    if accelerate.state.GradientState._shared_state:  # a failure may have interrupted a loader
        accelerate.state.GradientState().dataloader_references = [None]
