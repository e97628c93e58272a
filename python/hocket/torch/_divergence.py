# SPDX-License-Identifier: Apache-2.0
"""Detects that the replicas of a DistributedDataParallel model differ.

The ranks compare at the end of a backward pass that has averaged gradients. Only that point is
reached by all of them: one rank alone may run a forward pass, or skip its optimizer's step.
"""

from __future__ import annotations

import functools
import os
import warnings
import weakref
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel
from torch.optim.optimizer import register_optimizer_step_post_hook

from .. import _errors, _values
from . import _patches
from ._behavior import recovery_loops
from ._checksums import INTERVAL_STEPS, Ranks, part_of
from ._errors import BY_STATUS, Invalid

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


def trains(optimizer: Any, model: Any) -> bool:
    own = set(replicated_parameters(model).values())
    return any(p in own for group in optimizer.param_groups for p in group["params"])


def _has_local_hook(model: Any) -> bool:
    """Recognizes PyTorch's hooks that do not average over all ranks, even inside a wrapper."""
    return any(
        hasattr(state, "start_localSGD_iter") or getattr(hook, "__name__", "") == "noop_hook"
        for hook, state in model._comm_hooks
    )


class _Check:
    def __init__(self, model: Any) -> None:
        self._model = weakref.ref(model)
        self._step = 0  # backward passes that have averaged gradients
        self._is_pending = False  # such a pass may follow
        self._is_synchronized = True  # the last forward pass was outside of no_sync
        self._has_local_updates = False
        self._is_off = self._has_hooks = False

    def after_forward(self, model: Any) -> None:
        self._is_synchronized = model.require_backward_grad_sync
        # Under join(), ranks that have run out of input would miss the comparison.
        is_possible = not self._is_off and not model._join_config.enable
        self._is_pending = is_possible and (self._is_pending or self._is_synchronized)
        if not self._has_hooks:
            self._has_hooks = True
            self._add_hooks(model)

    def _add_hooks(self, model: Any) -> None:
        """Uses the autograd nodes that trigger DDP's reducer, which keeps them alive."""
        for p in replicated_parameters(model).values():
            if p.is_leaf and (p.is_floating_point() or p.is_complex()):
                flag = p.requires_grad  # it may be frozen for this pass only
                node = torch.autograd.graph.get_gradient_edge(p.requires_grad_()).node
                node.register_hook(self._in_backward)
                p.requires_grad_(flag)

    def after_update(self, model: Any, optimizer: Any) -> None:
        if not self._is_synchronized and not self._has_local_updates:
            self._has_local_updates = trains(optimizer, model)

    def _in_backward(self, *_: object) -> None:
        if self._is_pending and not recovery_loops:
            self._is_pending = False
            queue = torch.autograd.Variable._execution_engine.queue_callback
            queue(lambda: queue(self._after_backward))  # after the callback of DDP's reducer

    def _after_backward(self) -> None:
        turn, rest = divmod(self._step, INTERVAL_STEPS)
        if not rest and (model := self._model()) is not None:
            part = part_of(replicated_parameters(model).items(), turn)
            if _ranks_of(model).compare(part):
                self.compare_all(model)
        self._step += 1

    def compare_all(self, model: Any) -> None:
        ranks = _ranks_of(model)
        if self._is_off or not (found := ranks.compare(replicated_parameters(model).items())):
            return
        rank = dist.get_rank() if dist.is_initialized() else ranks.group.rank()
        self._is_off = _has_local_hook(model)
        if not self._is_off and any(ranks.gather(self._has_local_updates)):
            self._is_off = True
            warnings.warn(
                f"rank {rank}: hocket stops comparing this DDP model, because an optimizer has "
                "used gradients from no_sync(). Unless this is local SGD, run the last backward "
                "pass before each update outside of no_sync()",
                stacklevel=2,
            )
        if self._is_off:
            return
        numbers = ranks.gather(rank)
        is_tie = 2 * len(found.ranks) >= len(numbers)
        raise Mismatch(
            f"rank {rank}: DDP replicas differ in step {self._step}: ranks "
            f"{[numbers[r] for r in found.ranks]} differ from rank {numbers[found.root]}"
            f"{' (no state has a majority)' if is_tie else ''} in {found.names}. {REMEDY}"
        )


def _ranks_of(model: Any) -> Ranks:
    return Ranks(model.process_group, model.device)


_checks: weakref.WeakKeyDictionary[Any, _Check] = weakref.WeakKeyDictionary()
_checks_all = False


def _check_of(model: Any) -> _Check:
    return _checks.get(model) or _checks.setdefault(model, _Check(model))


def _with_check(original: Callable[[Any, Any], Any], _name: str) -> Callable[[Any, Any], Any]:
    def _post_forward(model: Any, output: Any) -> Any:
        output = original(model, output)
        # FaultTolerant compares by itself, and repairs.
        if torch.is_grad_enabled() and not torch.compiler.is_compiling() and not recovery_loops:
            if _checks_all or model in _checks:
                _check_of(model).after_forward(model)
        return output

    return _post_forward


def _after_update(optimizer: Any, *_: object) -> None:
    if not torch.compiler.is_compiling():
        for model, check in list(_checks.items()):
            check.after_update(model, optimizer)


@functools.cache
def _install() -> None:
    _patches.apply("replica_check", _with_check)
    register_optimizer_step_post_hook(_after_update)


def apply_variable() -> None:
    global _checks_all
    if os.environ.get(VARIABLE) and setting() == "on":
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
