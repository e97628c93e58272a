# SPDX-License-Identifier: Apache-2.0
"""Detects that the replicas of a DistributedDataParallel model differ.

The ranks compare at the end of a backward pass that has averaged gradients. Only that point is
reached by all of them: one rank alone may run a forward pass, or skip its optimizer's step.

The weights must also differ before and after the last updates. Sharpness-aware training and weight
noise change them only for the pass, and a sharded optimizer may broadcast them after its step.

Such a program must copy the old values back: subtracting the noise leaves rounding errors, and then
the replicas do differ. The step in an error counts the model's backward passes from 0, without
those under no_sync.
"""

from __future__ import annotations

import functools
import itertools
import os
import threading
import warnings
import weakref
from collections.abc import Callable, Iterable
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel
from torch.optim.optimizer import (
    register_optimizer_step_post_hook,
    register_optimizer_step_pre_hook,
)

from ... import _errors, _values
from ..._errors import escaped
from ..._weak import WeakTable
from .. import _patches
from .._errors import BY_STATUS, Invalid
from ..base._behavior import recovery_loops
from ._checksums import INTERVAL_STEPS, Difference, Ranks, checksum, is_plain, part_of

VARIABLE = "HOCKET_CHECK_REPLICAS"
REMEDY = (
    "Look for an update that depends on the rank, such as a learning rate or a skipped step, and "
    "for a faulty host: see docs/troubleshooting/replicas.md"
)
Mismatch = BY_STATUS[_errors.Mismatch.status]


def setting() -> str:
    if (choice := _values.choice(VARIABLE)) is None:
        raise Invalid(f"{VARIABLE}={os.environ[VARIABLE]!r} must be auto, on or off")
    return choice


def replicated_parameters(model: Any) -> dict[str, Tensor]:
    named = model.module.named_parameters()
    return {name: p for name, p in named if name not in model.parameters_to_ignore}


def _optimized(optimizer: Any) -> set[int]:
    return {id(p) for group in getattr(optimizer, "param_groups", ()) for p in group["params"]}


def trains(optimizer: Any, model: Any) -> bool:
    return not _optimized(optimizer).isdisjoint(map(id, replicated_parameters(model).values()))


def _has_local_hook(model: Any) -> bool:
    """Recognizes PyTorch's hooks that do not average over all ranks, even inside a wrapper."""
    return any(
        hasattr(state, "start_localSGD_iter") or getattr(hook, "__name__", "") == "noop_hook"
        for hook, state in model._comm_hooks
    )


def _global_rank(ranks: Ranks) -> int:
    return int(dist.get_rank() if dist.is_initialized() else ranks.group.rank())


def stops_comparing(ranks: Ranks, models: Iterable[Any], has_local_updates: bool) -> bool:
    """Returns whether a difference may be intended, and then warns. It is a collective."""
    if any(map(_has_local_hook, models)):
        reason = "its communication hook does not average over all ranks"
    elif any(ranks.gather(has_local_updates)):
        reason = (
            "an optimizer has used gradients from no_sync(). Unless this is local SGD, run the "
            "last backward pass before each update outside of no_sync()"
        )
    else:
        return False
    text = f"rank {_global_rank(ranks)}: hocket stops comparing this DDP model, because {reason}"
    warnings.warn(text, stacklevel=2)
    return True


def _queue(callback: Callable[[], None]) -> None:
    """Calls it at the end of the current backward pass."""
    torch.autograd.Variable._execution_engine.queue_callback(callback)


class _Due(threading.local):
    def __init__(self) -> None:
        self.checks: set[_Check] = set()  # of the backward pass that ends in this thread

    def run(self) -> None:
        checks, self.checks = self.checks, set()
        for check in sorted(checks, key=lambda check: check.number):  # the same on all ranks
            check.after_backward()


class _Check:
    _numbers = itertools.count()

    def __init__(self, model: Any) -> None:
        self.number = next(self._numbers)
        self._model = weakref.ref(model)
        self._step = 0  # backward passes that have averaged gradients
        self._due_step = self._turn = 0  # of the next comparison
        self._is_pending = False  # such a pass may follow
        self._is_synchronized = True  # the last forward pass was outside of no_sync
        self._has_local_updates = self._has_optimizer = self._has_warned = self._is_off = False
        # Checksums around the updates since the last pass, if a comparison is due.
        self._before: dict[str, int] | None = None
        self._after: dict[str, int] = {}
        self._outer_hooks: list[Any] = []
        # These are the autograd nodes that trigger DDP's reducer, which keeps them alive.
        with torch.inference_mode(False), torch.enable_grad():
            for p in replicated_parameters(model).values():
                is_float = is_plain(p) and (p.is_floating_point() or p.is_complex())
                if p.is_leaf and not p.is_inference() and (p.requires_grad or is_float):
                    flag = p.requires_grad  # it may be frozen for now
                    node = torch.autograd.graph.get_gradient_edge(p.requires_grad_()).node
                    node.register_hook(self._in_backward)
                    p.requires_grad_(flag)

    def _part(self, model: Any) -> Iterable[tuple[str, Tensor]]:
        return part_of(replicated_parameters(model).items(), self._turn)

    def _checksums(self, model: Any) -> dict[str, int]:
        return {name: checksum(p) for name, p in self._part(model)}

    def after_forward(self, model: Any) -> None:
        self._is_synchronized = model.require_backward_grad_sync
        # Under join(), ranks that have run out of input would miss the comparison.
        is_possible = not self._is_off and not model._join_config.enable
        self._is_pending = is_possible and (self._is_pending or self._is_synchronized)

    def before_update(self, model: Any, optimizer: Any) -> None:
        is_due = self._step >= max(self._due_step, 1) and not self._is_off
        if is_due and self._before is None and trains(optimizer, model):
            self._before = self._checksums(model)
            self._after, self._has_optimizer = self._before.copy(), True

    def after_update(self, model: Any, optimizer: Any) -> None:
        if not self._is_synchronized and not self._has_local_updates:
            self._has_local_updates = trains(optimizer, model)
        self.before_update(model, optimizer)  # a closure may have run a pass since
        if self._before is not None and not self._is_off and not model._join_config.enable:
            own = _optimized(optimizer)
            self._after |= {name: checksum(p) for name, p in self._part(model) if id(p) in own}

    def _in_backward(self, *_: object) -> None:
        if self._is_pending and not recovery_loops:
            self._is_pending = False
            _queue(self._end_pass)

    def _end_pass(self) -> None:
        """Waits for the outermost pass. Reentrant checkpointing nests others, maybe on one rank."""
        while self._outer_hooks:
            self._outer_hooks.pop().remove()
        outer = getattr(torch._C._current_autograd_node(), "next_functions", ())
        self._outer_hooks = [n.register_prehook(self._in_backward) for n, _ in outer if n]
        if self._outer_hooks:
            self._is_pending = True
        else:
            _due.checks.add(self)
            _queue(_due.run)  # after the callback of DDP's reducer

    def after_backward(self) -> None:
        model = self._model()
        if self._step >= self._due_step and model is not None and self._compare_part(model):
            self._due_step = self._step - self._step % INTERVAL_STEPS + INTERVAL_STEPS
            self._turn += 1
        self._step += 1

    def _compare_part(self, model: Any) -> bool:
        """Returns false if only the next update can decide."""
        ranks, before, self._before = _ranks_of(model), self._before, None
        after = self._checksums(model) if before is None else self._after
        if not (found := ranks.compare(after.items())):
            return True
        if any(ranks.gather(before is not None)):
            earlier = ranks.compare((before or after).items())
            if earlier and ranks.compare(self._part(model)):
                self.compare_all(model, earlier, found)
            return True
        if self._step < self._due_step + INTERVAL_STEPS or any(ranks.gather(self._has_optimizer)):
            return False
        if not self._has_warned:
            self._has_warned = True
            warnings.warn(
                f"{escaped(self._describe(ranks, found))}. This may be temporary, since hocket has "
                "seen no optimizer.step(): call hocket.torch.check_replicas(model) after an update",
                stacklevel=2,
            )
        return True

    def compare_all(self, model: Any, *around_updates: Difference) -> None:
        ranks = _ranks_of(model)
        if self._is_off or not (found := ranks.compare(replicated_parameters(model).items())):
            return
        # Further ranks may differ only temporarily.
        found = min([found, *around_updates], key=lambda difference: len(difference.ranks))
        self._is_off = stops_comparing(ranks, [model], self._has_local_updates)
        if not self._is_off:
            raise Mismatch(f"{self._describe(ranks, found)}. {REMEDY}")

    def _describe(self, ranks: Ranks, found: Difference) -> str:
        numbers = ranks.gather(rank := _global_rank(ranks))
        is_tie = 2 * len(found.ranks) >= len(numbers)
        return (
            f"rank {rank}: DDP replicas differ in step {self._step}: ranks "
            f"{[numbers[r] for r in found.ranks]} differ from rank {numbers[found.root]}"
            f"{' (no state has a majority)' if is_tie else ''} in {found.names}"
        )


def _ranks_of(model: Any) -> Ranks:
    return Ranks(model.process_group, model.device)


_checks, _due = WeakTable(), _Due()
_checks_all = False


def _check_of(model: Any) -> _Check:
    check = _checks.get(model) or _Check(model)
    _checks.add(model, check)
    return check


def _with_check(original: Callable[..., Any], name: str) -> Callable[..., Any]:
    # A forward pass cannot add hooks: under vmap or functional_call, it has other tensors.
    def _ddp_init_helper(model: Any, *arguments: Any, **keywords: Any) -> None:
        original(model, *arguments, **keywords)
        if _checks_all:
            _check_of(model)

    def _post_forward(model: Any, output: Any) -> Any:
        output = original(model, output)
        # FaultTolerant compares by itself, and repairs.
        if torch.is_grad_enabled() and not torch.compiler.is_compiling() and not recovery_loops:
            if _checks_all or model in _checks:
                _check_of(model).after_forward(model)
        return output

    return _post_forward if name == "_post_forward" else _ddp_init_helper


def _on_update(method: str, optimizer: Any) -> None:
    if not torch.compiler.is_compiling() and not recovery_loops:
        for model in _checks:
            getattr(_checks.get(model), method)(model, optimizer)


@functools.cache
def _install() -> None:
    _patches.apply("replica_check", _with_check)
    register_optimizer_step_pre_hook(lambda optimizer, *_: _on_update("before_update", optimizer))
    register_optimizer_step_post_hook(lambda optimizer, *_: _on_update("after_update", optimizer))


def apply_variable() -> None:
    global _checks_all
    if _values.getenv(VARIABLE) and setting() == "on":
        _checks_all = True
        _install()


def check_replicas(model: nn.Module) -> None:
    """Compares the parameters of a DDP model between its ranks, now and as training goes on.

    All ranks of the model's group call it, on any backend. A difference raises Mismatch on all of
    them, here or in a later backward(). Buffers are not compared. Call it again before saving a
    checkpoint. See docs/troubleshooting/replicas.md.
    """
    modules = model.modules() if isinstance(model, nn.Module) else ()
    if not (found := [m for m in modules if isinstance(m, DistributedDataParallel)]):
        rank = f"rank {dist.get_rank()}: " if dist.is_initialized() else ""
        raise Invalid(
            f"{rank}check_replicas: model has type {type(model).__name__}: pass the "
            "DistributedDataParallel wrapper"
        )
    _install()
    for wrapper in found:
        _check_of(wrapper).compare_all(wrapper)
