# SPDX-License-Identifier: Apache-2.0
"""The state_dict of a WireState, which programs edit and torch.distributed.checkpoint fills in.

Programs expect lists under "lost". A distributed checkpoint stores each tensor of a list under its
own key, which a new WireState cannot request, but a tuple as one item. It also keeps only one copy
of a key that several ranks have. So it gets a tuple, under both "lost" and the rank's own key.
"""

from __future__ import annotations

import copy
from collections import OrderedDict
from typing import Any

import torch.distributed as dist


def rank_key() -> str:
    return f"rank{dist.get_rank()}" if dist.is_initialized() else "lost"


def residuals(saved: dict[str, Any]) -> Any:
    """Returns this rank's residuals. A tuple under "lost" may be those of another rank."""
    entries = dict(saved)
    lost = entries["lost"]
    return entries.get(rank_key(), lost) if lost and isinstance(lost, tuple) else lost


class WireStateDict(dict[str, Any]):
    """Gives the residuals as a list by key, and as a tuple in items(), which checkpoints use."""

    def __getitem__(self, key: str) -> Any:
        if key == "lost" and isinstance(super().__getitem__(key), tuple):
            self[key] = list(residuals(self))
        return super().__getitem__(key)

    def get(self, key: str, default: Any = None) -> Any:
        if key not in self:
            return default
        return self[key]

    def items(self) -> Any:
        entries = dict(self)
        if "lost" in self:
            entries.update(dict.fromkeys({"lost", rank_key()} & set(self), tuple(residuals(self))))
        return entries.items()

    def __deepcopy__(self, memo: dict[int, Any]) -> WireStateDict:
        return WireStateDict(copy.deepcopy(dict(self), memo))

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickles as an OrderedDict, which torch.load accepts without hocket."""
        clone = WireStateDict(self.items())
        return OrderedDict, (), None, None, ((key, clone[key]) for key in self)
