# SPDX-License-Identifier: Apache-2.0
"""Local SGD and DiLoCo for the parameters of a module, in a group of any backend."""

from __future__ import annotations

import functools
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._local_sgd import Meetings
from ..._replacement import sampled_elements, sampled_parameters
from .._errors import Invalid
from ._reassignment import ReassignmentTracker
from ._saved_group import resolve_group, save_group
from ._usage import on_backward

_TYPES = (torch.float16, torch.bfloat16, torch.float32, torch.float64)


@functools.lru_cache(maxsize=256)
def _sample_index(count: int, device: torch.device) -> Tensor:
    return torch.tensor(sampled_elements(count), dtype=torch.int64, device=device)


class LocalSGD(Meetings):
    """Ranks that train by themselves and average their parameters every so many steps.

        outer = hocket.torch.LocalSGD(model.parameters(), every=64)
        for each step:
            loss.backward()
            optimizer.step()                 # any optimizer; no DistributedDataParallel
            outer.step()
        outer.finish()                       # all ranks have the same parameters now

    All ranks get rank 0's parameters. Those that require no gradient are then left alone.
    ``lr``, ``momentum`` and ``nesterov`` belong to the outer optimizer: as they are, it averages,
    and ``**hocket.DILOCO`` makes it DiLoCo. The first ``warmup`` steps are each followed by a plain
    average. docs/guides/local-sgd.md says what to do about buffers, and when this
    helps. ``detect_replacement=False`` counts every change of the weights as training.
    """

    def __init__(
        self,
        parameters: Iterable[Tensor],
        every: int,
        *,
        lr: float = 1.0,
        momentum: float = 0.0,
        nesterov: bool = False,
        warmup: int = 0,
        group: Any = None,
        detect_replacement: bool = True,
    ) -> None:
        super().__init__(every, lr, momentum, nesterov, warmup)
        self._detect_replacement = bool(detect_replacement)
        self._group = group
        self._all = list(parameters)
        for i, p in enumerate(self._all):
            if not isinstance(p, Tensor):
                raise Invalid(f"LocalSGD: parameter {i} is no tensor: pass model.parameters()")
        self._trained = [p for p in self._all if p.requires_grad]
        self._frozen = [p for p in self._all if not p.requires_grad]
        if not self._trained:
            raise Invalid("LocalSGD: no parameter requires a gradient: pass those that are trained")
        for i, p in enumerate(self._trained):
            if p.dtype not in _TYPES:
                raise Invalid(
                    f"LocalSGD: trained parameter {i} is {p.dtype}: only f16, bf16, f32 and f64 "
                    "can be averaged: leave it out"
                )
        self._begin()
        self._install_hooks()

    def _install_hooks(self) -> None:
        self._tracker = ReassignmentTracker(self._trained)
        for i in sampled_parameters(len(self._trained)):
            on_backward(self._trained[i], self, LocalSGD._on_backward)

    def _on_backward(self, _gradient: Tensor | None) -> None:
        if self._detector.backward is None:
            self._detector.backward = self._sample()

    def state_dict(self) -> dict[str, Any]:
        """Returns this rank's parameters, outer optimizer and step count, for a checkpoint."""
        # The version is in _metadata, as for a module: torch.distributed.checkpoint would refuse
        # the checkpoints of hocket 0.2 for lack of an added key.
        state = OrderedDict(super().state_dict())
        vars(state)["_metadata"] = {"version": state.pop("version")}
        return state

    def __getstate__(self) -> dict[str, Any]:
        state = super().__getstate__()
        del state["_tracker"]
        return {**state, "_group": save_group(self._group)}

    def __setstate__(self, state: dict[str, Any]) -> None:
        super().__setstate__(state)
        self._install_hooks()

    def _parameters(self) -> list[Any]:
        return self._trained

    def _reassigned(self) -> bool:
        return self._tracker.reassigned()

    def _take(self, arrays: list[Any]) -> list[float]:
        parts = [x.detach().take(_sample_index(x.numel(), x.device)) for x in arrays]
        if len({(part.dtype, part.device) for part in parts}) == 1:
            parts = [torch.cat(parts)]  # one wait for a GPU
        return [value for part in parts for value in part.tolist()]

    def _flat_f64(self, x: Tensor) -> Tensor:
        return x.detach().flatten().to(torch.float64, copy=True)

    def _values(self) -> list[Any]:
        for p in self._frozen:
            if p.requires_grad:
                raise Invalid(
                    f"LocalSGD: a parameter of shape {tuple(p.shape)} was frozen before and is "
                    "trained now: create LocalSGD after you have unfrozen it"
                )
        return [p.detach() for p in self._trained]

    def _wide(self, x: Tensor) -> Tensor:
        return x.to(torch.promote_types(x.dtype, torch.float32), copy=True)

    def _like(self, x: Tensor, value: Tensor) -> Tensor:
        return x.to(value.dtype)

    def _copy(self, x: Tensor) -> Tensor:
        return x.clone()

    def _empty(self, like: Tensor, count: int) -> Tensor:
        return like.new_empty(count)

    def _share(self) -> None:
        first = 0 if self._group is None else dist.get_global_rank(self._group, 0)
        for p in self._all:
            x = p.detach().contiguous()
            dist.broadcast(x, first, self._group)
            p.detach().copy_(x)

    def _tell(self, mine: Sequence[float]) -> list[list[float]]:
        self._group = resolve_group(self._group, "LocalSGD")
        x = torch.tensor(mine, dtype=torch.float64, device=self._trained[0].device)
        told = [torch.empty_like(x) for _ in range(dist.get_world_size(self._group))]
        dist.all_gather(told, x, self._group)
        return [t.tolist() for t in told]

    def _sum(self, x: Tensor) -> None:
        dist.all_reduce(x, group=self._group)
