# SPDX-License-Identifier: Apache-2.0
"""The arguments of the loop, which a joining process takes from the job.

The process takes the job's number of steps, snapshot_every, and the arguments of
ElasticBatchSampler and LocalSGD, and warns if its own differ. If its data set has another length,
it raises Invalid, and the job continues without it.
"""

from __future__ import annotations

import warnings
from typing import Any

import torch.distributed as dist

from ..._errors import escaped
from ._replica_checks import reject

_SAMPLES = "the data set's length"


class JobSettings:
    def __init__(self) -> None:
        self._attributes: dict[str, tuple[Any, str]] = {}

    def add(self, label: str, owner: Any, attribute: str) -> None:
        self._attributes[label] = owner, attribute

    def add_sampler(self, sampler: Any) -> None:
        self.add(_SAMPLES, sampler, "_total")
        for name in ("batch_size", "seed", "shuffle", "drop_last"):
            self.add(f"the sampler's {name}", sampler, name)

    def add_local_sgd(self, number: int, outer: Any) -> None:
        for name in ("every", "lr", "momentum", "nesterov", "warmup"):
            self.add(f"{name} of LocalSGD {number}", outer, name)

    def save(self) -> dict[str, Any]:
        values = {label: getattr(*place) for label, place in self._attributes.items()}
        return {label: v.item() if hasattr(v, "item") else v for label, v in values.items()}

    def load(self, job: dict[str, Any]) -> None:
        own = self.save()
        if own.keys() != job.keys():
            reject("the job runs another kind of loop: start the same program on all ranks")
        changes = {k: f"{k} is {job[k]} in the job, not {v}" for k, v in own.items() if v != job[k]}
        if _SAMPLES in changes:
            reject(f"{changes[_SAMPLES]}: load the same data")
        for label in changes:
            setattr(*self._attributes[label], job[label])
        if changes:
            warnings.warn(
                f"FaultTolerant: rank {dist.get_rank()} takes the job's settings: "
                f"{escaped('; '.join(changes.values()))}. Give all ranks the same arguments",
                stacklevel=2,
            )
