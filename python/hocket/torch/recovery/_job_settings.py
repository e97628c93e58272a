# SPDX-License-Identifier: Apache-2.0
"""Makes a replacement use the job's settings, since it has computed its own as rank 0 of 1."""

from __future__ import annotations

import json
import warnings
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._errors import escaped
from ..._handle import Request
from ..base._messages import HYPERPARAMETERS, Messages
from ..diagnosis._checksums import Ranks
from ..diagnosis._divergence import Mismatch, trains
from ._default_group import default_backend
from ._replica import Replica
from ._replica_checks import reject
from ._replica_state import hyperparameters

# Rank 0 may have skipped its update, and wait for this rank. After this time the rank uses its own
# values, and the comparison of replicas finds any harm.
_UPDATE_SECONDS = 10.0
_SAMPLES = "the data set's length"
_REMEDY = (
    "A respawned rank runs its set-up as rank 0 of 1: compute settings from the variable "
    "WORLD_SIZE, not from dist.get_world_size(), and pass each scheduler to FaultTolerant"
)


def _plain(value: Any) -> Any:
    """Returns a hyperparameter as JSON data, or None for an unknown type."""
    if isinstance(value, (list, tuple)):
        return [_plain(item) for item in value]
    if getattr(value, "shape", None) in ((), (1,)):
        value = value.item()
    return value if isinstance(value, (bool, int, float, str)) else None


def _like(own: Any, plain: Any) -> Any:
    """Returns ``plain`` with the type of ``own``."""
    if plain is None:
        return own
    if isinstance(own, (list, tuple)):
        return type(own)(map(_like, own, plain))
    if isinstance(own, Tensor):
        return own.fill_(plain)
    return own.dtype.type(plain) if hasattr(own, "dtype") else plain


class JobSettings:
    """Ranks keep their order, and new ones come last. So rank 0 has been in the job the longest."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._attributes: list[tuple[str, Any, str]] = []
        self._warned: set[str] = set()
        self._followers = range(0)  # the ranks that use rank 0's hyperparameters
        self._is_follower = self._has_differed = self._is_shared_per_update = False
        for outer in replica.local_sgd:
            for name in ("every", "lr", "momentum", "nesterov", "warmup"):
                self.add(f"LocalSGD's {name}", outer, name)

    # ---- Settings of the loop, which a replacement takes once

    def add(self, label: str, owner: Any, attribute: str) -> None:
        self._attributes.append((label, owner, attribute))

    def add_sampler(self, sampler: Any) -> None:
        self.add(_SAMPLES, sampler, "_total")
        for name in ("batch_size", "seed", "shuffle", "drop_last"):
            self.add(f"the sampler's {name}", sampler, name)

    def save(self) -> list[Any]:
        return [_plain(getattr(owner, name)) for _, owner, name in self._attributes]

    def load(self, values: list[Any]) -> None:
        changes = {}
        for (label, owner, name), own, value in zip(self._attributes, self.save(), values):
            if label == _SAMPLES and own < value:
                reject(f"{label} is {own} here, but {value} in the job: load the same data")
            if own != value:
                changes[label] = own, value
                setattr(owner, name, value)
        self._warn(changes)

    def _warn(self, changes: dict[str, tuple[Any, Any]]) -> None:
        texts = [
            f"{label} is {value}, not {own}"
            for label, (own, value) in changes.items()
            if label not in self._warned
        ]
        self._warned.update(changes)
        if texts:
            warnings.warn(
                f"FaultTolerant: rank {dist.get_rank()} uses the job's settings instead of its "
                f"own: {escaped('; '.join(texts))}. {_REMEDY}",
                stacklevel=2,
            )

    # ---- Hyperparameters, which it takes in every step

    def regroup(self, originals: int) -> None:
        """A collective on a new group, whose first ``originals`` ranks are no replacements."""
        if not dist.get_rank() and self._is_follower and self._has_differed:
            warnings.warn(
                "FaultTolerant: the job now uses the hyperparameters that a respawned rank "
                f"computes, which differed from those of the lost ranks. {_REMEDY}",
                stacklevel=2,
            )
        self._followers = range(max(originals, 1), dist.get_world_size())
        self._is_follower = dist.get_rank() in self._followers
        # A broadcast would not match the collectives of a rank that skips an update.
        self._messages = Messages(default_backend()._handle, HYPERPARAMETERS, 0)
        self._pending: list[Request] = []  # rank 0's sends, or a follower's receive of a size
        self._size = torch.zeros(1, dtype=torch.int64, device="cpu")
        self._has_step_ended = False  # on rank 0
        self._choose_frequency()

    def _choose_frequency(self) -> None:
        """Local SGD is for slow networks, so it gets a message per update only if it needs one."""
        self._is_shared_per_update = bool(self._followers) and (
            not self._replica.local_sgd or any(Ranks(dist.group.WORLD).gather(self._has_differed))
        )

    def before_update(self, optimizer: Any, *_: object) -> None:
        if not self._is_shared_per_update:
            return
        own = [i for i, known in enumerate(self._replica.optimizers) if known is optimizer]
        if not own or not self._is_common(optimizer):
            return
        if not dist.get_rank():
            self._send(own, is_last=False)
        elif self._is_follower and not self._has_step_ended and not self._pending:
            self._receive(_UPDATE_SECONDS)

    def end_step(self) -> None:
        """Shares what schedulers have set since the update, so that all snapshots are equal."""
        replica = self._replica
        if not self._is_shared_per_update and (not self._followers or replica.is_in_interval()):
            return
        if not dist.get_rank():
            common = [i for i, o in enumerate(replica.optimizers) if self._is_common(o)]
            self._send(common, is_last=True)
        if not replica.local_sgd:
            self._check_collectives()
        while self._pending and not dist.get_rank():
            self._pending.pop().wait()
        while self._is_follower and not self._has_step_ended:
            self._receive(None)
        self._has_step_ended = False
        if not self._is_shared_per_update:
            self._choose_frequency()

    def _check_collectives(self) -> None:
        """A follower would wait forever for a rank 0 that has one more collective in this step."""
        try:
            dist.barrier()
        except Mismatch as error:
            reject(f"the ranks ran different collectives in one step. {_REMEDY}. {error}", Mismatch)

    def _is_common(self, optimizer: Any) -> bool:
        replica = self._replica
        return bool(replica.local_sgd) or any(trains(optimizer, m) for m in replica.ddp_models)

    def _send(self, indices: list[int], is_last: bool) -> None:
        groups = [
            (i, k, {name: _plain(value) for name, value in hyperparameters(group).items()})
            for i in indices
            for k, group in enumerate(self._replica.optimizers[i].param_groups)
        ]
        text = bytearray(json.dumps([is_last, groups]).encode())
        parts = torch.full_like(self._size, len(text)), torch.frombuffer(text, dtype=torch.uint8)
        self._pending += [self._messages.send(part, r) for r in self._followers for part in parts]

    def _receive(self, seconds: float | None) -> None:
        self._pending = self._pending or [self._messages.receive(self._size, 0)]
        if not self._pending[0].outlast(seconds):
            return
        self._pending.pop().wait()
        text = bytearray(int(self._size))
        self._messages.receive(torch.frombuffer(text, dtype=torch.uint8), 0).wait()
        self._has_step_ended, groups = json.loads(text)
        optimizers = self._replica.optimizers
        changes: dict[str, tuple[Any, Any]] = {}
        for i, k, values in groups:
            for group in optimizers[i].param_groups[k : k + 1]:
                for name, value in values.items():
                    if value is not None and repr(own := _plain(group.get(name))) != repr(value):
                        changes.setdefault(f"{type(optimizers[i]).__name__}'s {name}", (own, value))
                        group[name] = _like(group.get(name), value)
        self._has_differed |= bool(changes)
        self._warn(changes)
