# SPDX-License-Identifier: Apache-2.0
"""Compares the replicas of a FaultTolerant loop, and repairs those that differ.

A difference in state that DDP does not train only causes a warning, since rank 0 alone may update
averaged weights. Outside of a recovery, only ranks that have joined take another rank's values.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable

import torch.distributed as dist

from ..._errors import escaped
from ..diagnosis import _divergence
from ..diagnosis._checksums import INTERVAL_STEPS, Difference, Ranks, Values, part_of
from ._replica import Replica
from ._replica_checks import reject
from ._replica_state import ReplicaState


def _on_any_rank(condition: bool) -> bool:
    return any(Ranks(dist.group.WORLD).gather(condition))


def _warn(when: str, found: Difference, outcome: str) -> None:
    warnings.warn(
        f"FaultTolerant: rank {dist.get_rank()}: {when}, ranks {found.ranks} differed from rank "
        f"{found.root} in {escaped(found.names)}. {outcome}. Make every rank apply the same "
        "changes",
        stacklevel=2,
    )


class Comparison:
    """All methods are collectives. ``transfer(root, is_receiver)`` sends the root's state."""

    def __init__(
        self, replica: Replica, state: ReplicaState, transfer: Callable[[int, bool], None]
    ) -> None:
        self._replica, self._state, self._transfer = replica, state, transfer
        self._is_on = _divergence.setting() != "off"
        self._originals: int = dist.get_world_size()  # the ranks that are no replacements
        self._steps = self._turn = 0
        self._was_repaired = False  # this rank
        self._with_trained = self._with_others = True

    def _compare(self, values: Values, preferred: int = 0) -> Difference | None:
        return Ranks(dist.group.WORLD).compare(values, preferred, self._originals)

    def after_recovery(self, originals: int, preferred: int) -> None:
        self._originals, self._steps, self._turn = originals, 0, 0
        self._with_trained = self._with_others = True
        if found := self._compare(self._state.replicated(), preferred):
            self._repair("after a recovery", found)

    def before_step(self, step: int) -> None:
        if self._steps >= INTERVAL_STEPS and not self._replica.is_in_interval():
            self._steps, self._turn = 0, self._turn + 1
            if self._is_on and self._with_trained:
                if self._compare(part_of(self._state.replicated(self._with_others), self._turn)):
                    self._handle(f"before step {step}")
        self._steps += 1

    def after_loop(self) -> None:
        self._with_others = True
        if self._is_on and self._with_trained and self._compare(self._state.replicated()):
            self._handle("after the last step")

    def _handle(self, when: str) -> None:
        ranks, replica = Ranks(dist.group.WORLD), self._replica
        if _divergence.stops_comparing(ranks, replica.ddp_models, replica.has_local_updates):
            self._with_trained = False
            return
        if found := self._compare(self._state.replicated(with_others=False)):
            if _on_any_rank(self._was_repaired and dist.get_rank() in found.ranks):
                reject(
                    f"{when}, ranks {found.ranks} differ from rank {found.root} again, in "
                    f"{found.names}. {_divergence.REMEDY}",
                    _divergence.Mismatch,
                )
            self._repair(when, found)
            self._was_repaired |= dist.get_rank() in found.ranks
        if self._with_others and (found := self._compare(self._state.replicated())):
            # An original rank keeps such state: it may be the only one that averages weights.
            self._with_others = False
            replacements = [rank for rank in found.ranks if rank >= self._originals]
            if replacements:
                self._transfer(found.root, dist.get_rank() in replacements)
            taken = f"Ranks {replacements} have taken its state"
            _warn(when, found, taken if replacements else "They keep their values")

    def _repair(self, when: str, found: Difference) -> None:
        self._transfer(found.root, dist.get_rank() in found.ranks)
        if left := self._compare(self._state.replicated(with_others=False), found.root):
            reject(
                f"ranks {left.ranks} differ from rank {left.root} in {left.names}, even with its "
                "state: make load_state_dict() restore all that state_dict() returns"
            )
        _warn(when, found, "They have taken its state")
