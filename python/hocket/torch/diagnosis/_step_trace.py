# SPDX-License-Identifier: Apache-2.0
"""Adds the training steps of a program to its trace, for `hocket trace` and `hocket doctor`.

The optimizer's hooks show where a step ends. step_phases.cpp divides it into phases; without
the extension, only the optimizer is measured. tools/trace/trace_training.c reads both.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import multiprocessing.process
import sys
import threading
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch.nn.modules.module import register_module_module_registration_hook
from torch.optim.optimizer import (
    register_optimizer_step_post_hook,
    register_optimizer_step_pre_hook,
)

from ... import _threads, _values
from ..._library import library
from ..._weak import WeakTable
from ..base._behavior import recovery_loops
from ..optimization import _fused_adam, _overlap, _switch
from ._divergence import replicated_parameters

WARM_UP_STEPS = 3  # they create the optimizer's state, and rebuild and register DDP's buckets
FROZEN_BY_PYTHON = 10_000  # at most so many objects, without a call of gc.freeze()
COLLECT_SECONDS = 2.0  # an optimizer's property might wait for a lock that the program holds
ADAMS = torch.optim.Adam, torch.optim.AdamW
# ZeroRedundancyOptimizer needs one dtype, and updates that do not depend on other parameters.
ELEMENTWISE = *ADAMS, torch.optim.SGD, torch.optim.RMSprop


def _collect(read: Callable[[], dict[str, int]]) -> dict[str, int]:
    """Returns the counters, or none if the program's objects make ``read`` fail.

    It runs in another thread. In this one, an exception could also be a signal handler's.
    """
    counters: dict[str, int] = {}

    def try_to_read() -> None:
        with contextlib.suppress(Exception):
            counters.update(read())

    try:
        ended = _threads.start(try_to_read)
    except RuntimeError:  # the process may start no thread
        return {}
    try:
        ended.wait(COLLECT_SECONDS)
    finally:  # an exit must not end the thread inside PyTorch
        ended.wait(COLLECT_SECONDS)
    return counters.copy()


def _parameters(optimizer: Any) -> list[tuple[Any, dict[str, Any]]]:
    """Returns those that exist by now, with their groups."""
    pairs = ((p, group) for group in optimizer.param_groups for p in group["params"])
    return [(p, group) for p, group in pairs if not torch.nn.parameter.is_lazy(p)]


def _host_counters(optimizers: list[Any]) -> dict[str, int]:
    # A GPU works asynchronously, so the host's phases would not show its time.
    if not all(p.is_cpu for optimizer in optimizers for p, _ in _parameters(optimizer)):
        return {}
    return {
        "gc frozen": gc.get_freeze_count() > FROZEN_BY_PYTHON,
        "default malloc": "allocator" not in _switch.installed and not _switch.why_no_allocator(),
        "could overlap": "overlap" not in _switch.installed and not _overlap.why_untested(),
    }


def _could_fuse(parameter: Any, group: dict[str, Any]) -> bool:
    """Returns whether doctor's remedy would change the kernel of Adam's update."""
    if "fused-adam" in _switch.installed and _fused_adam.has_default_kernel(group):
        return False
    is_excluded = group.get("fused") or group.get("differentiable") or not _fused_adam.IS_SUPPORTED
    is_large = parameter.numel() > _fused_adam.MAX_SMALL_ELEMENTS
    return bool(is_large and parameter.dtype in _fused_adam.DTYPES and not is_excluded)


def _has_averaged(ddp: Any) -> bool:
    """Returns whether its ranks got the same gradients in this step. A hook might not average."""
    state = vars(ddp)  # incomplete if its constructor has failed
    return (
        state.get("_comm_hooks") == []
        and bool(state.get("require_forward_param_sync"))  # false after no_sync
        and not getattr(state.get("_join_config"), "enable", True)
    )


def _is_fully_sharded(parameter: Any) -> bool:
    """Returns whether it spans all ranks as in FSDP2 or HSDP, without tensor parallelism."""
    return (
        hasattr(parameter, "placements")
        and dist.is_initialized()
        and parameter.device_mesh.size() == dist.get_world_size()
        and all(placement.is_replicate() for placement in parameter.placements[:-1])
    )


def _optimizer_counters(optimizers: list[Any], ddp_models: list[Any]) -> dict[str, int]:
    """A wrapper and its inner optimizer have the same parameters, which count once."""
    sizes: dict[int, int] = {}
    unfused: set[int] = set()
    kinds: set[object] = set()
    for optimizer in optimizers:
        own = _parameters(optimizer)
        sizes |= {id(p): p.numel() * p.element_size() * p.requires_grad for p, _ in own}
        kinds |= {(id(optimizer), type(p), p.dtype) for p, _ in own}
        if type(optimizer) in ADAMS:
            unfused |= {id(p) for p, group in own if _could_fuse(p, group)}
    # ZeroRedundancyOptimizer overwrites each parameter with that of one rank.
    ranks = dist.get_world_size() if dist.is_initialized() else 0
    ddp_models = [model for model in ddp_models if model.process_group.size() == ranks]
    replicated = {id(p) for model in ddp_models for p in replicated_parameters(model).values()}
    is_shardable = len(kinds) == 1 and type(optimizers[0]) in ELEMENTWISE
    is_shardable = is_shardable and replicated.issuperset(sizes)
    parameters = (p for optimizer in optimizers for p, _ in _parameters(optimizer))
    is_sharded = any(hasattr(o, "consolidate_state_dict") for o in optimizers)
    return {
        "parameters": len(sizes),
        "parameter bytes": sum(sizes.values()),
        "largest parameter bytes": max(sizes.values(), default=0),
        "unfused Adam bytes": sum(sizes[p] for p in (sizes if is_sharded and unfused else unfused)),
        "shardable optimizer": is_shardable and not recovery_loops,
        "not fully sharded": not all(map(_is_fully_sharded, parameters)),
    }


class _Steps:
    """Follows the first thread that calls an optimizer."""

    def __init__(self) -> None:
        self._library = library().hold
        self._thread: int | None = None
        self._steps = 0
        self._updated = WeakTable()
        self._last: int | None = None  # the optimizer that has ended the last step
        self._is_traced = self._marks_phases = False
        self._children: set[str] = set()
        self._ddp_models = WeakTable()  # whose replicas stay equal

    def on_submodule(self, parent: Any, *_: object) -> None:
        if isinstance(parent, torch.nn.parallel.DistributedDataParallel):
            self._ddp_models.add(parent)

    def before_update(self, _optimizer: Any, arguments: Any, keywords: Any) -> None:
        if not torch.compiler.is_compiling() and self._marks_phases and self._is_own_thread():
            # A closure runs the forward and backward pass inside the optimizer.
            if not any(map(callable, [*arguments[1:], *keywords.values()])):
                self._library.hk_tool_trace_phase(b"optimizer")

    def after_update(self, optimizer: Any, *_: object) -> None:
        if torch.compiler.is_compiling() or not self._is_own_thread():
            return
        if self._marks_phases:
            self._library.hk_tool_trace_phase(b"other")
        # With several optimizers, the one that is called most often ends the steps.
        ends_step = self._last in (None, id(optimizer)) or optimizer in self._updated
        self._updated.add(optimizer)
        if ends_step:
            self._end_step(list(self._updated))
            self._last = id(optimizer)
            self._updated.clear()

    def _is_own_thread(self) -> bool:
        self._thread = self._thread or threading.get_ident()
        return self._thread == threading.get_ident()

    def _end_step(self, optimizers: list[Any]) -> None:
        self._steps += 1
        for model in self._ddp_models:
            if not _has_averaged(model):
                self._ddp_models.discard(model)
        if self._steps == WARM_UP_STEPS:
            self._start(optimizers)
        if not self._is_traced:
            return
        if not self._steps & (self._steps + 1):  # in steps 3, 7, 15, ..., since settings can change
            counters = _collect(lambda: _optimizer_counters(optimizers, list(self._ddp_models)))
            self._write(counters | {"threads": torch.get_num_threads()})
        self._trace_new_workers()
        self._library.hki_python_gc_trace()
        self._write({"step": self._steps})

    def _trace_new_workers(self) -> None:
        """A DataLoader starts new ones for each epoch, unless they are persistent."""
        # active_children() would also reap the program's processes.
        children = {child.name for child in list(getattr(multiprocessing.process, "_children", ()))}
        if started := len(children - self._children):
            self._write({"new workers": started})
        self._children = children

    def _start(self, optimizers: list[Any]) -> None:
        if not (counters := _collect(lambda: _host_counters(optimizers))):
            return
        self._is_traced = True
        self._write(counters)
        gc.callbacks.append(library().binding.gc_callback)
        if native := sys.modules.get("hocket.torch.backend._native"):
            native.extension.trace_step_phases()
        else:
            self._marks_phases = True
            self._library.hk_tool_trace_phase(b"other")

    def _write(self, counters: dict[str, int]) -> None:
        for name, value in counters.items():
            self._library.hk_tool_trace_counter(name.encode(), value)


@functools.cache
def _add_hooks() -> None:
    steps = _Steps()
    register_module_module_registration_hook(steps.on_submodule)
    register_optimizer_step_pre_hook(steps.before_update)
    register_optimizer_step_post_hook(steps.after_update)


def install() -> None:
    if _values.getenv("HOCKET_TRACE"):
        _add_hooks()
