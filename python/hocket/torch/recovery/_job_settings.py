# SPDX-License-Identifier: Apache-2.0
"""The arguments of the loop, which a joining process takes from the job.

The process takes the job's number of steps, snapshot_every, and the arguments of
ElasticBatchSampler and LocalSGD, and warns if its own differ. It cannot take the other settings. If
one of those differs, it raises Invalid, and the job continues without it.
"""

from __future__ import annotations

import warnings
from typing import Any

import torch.distributed as dist

from ... import _values
from ..._errors import escaped
from ..diagnosis import _divergence
from ..training import _gradient_wire
from ._replica import Replica
from ._replica_checks import reject

# They decide which collectives a step makes.
_DDP_OPTIONS = "broadcast_buffers", "bucket_bytes_cap", "find_unused_parameters", "static_graph"


class JobSettings:
    def __init__(self) -> None:
        self._attributes: dict[str, tuple[Any, str]] = {}
        self._required: dict[str, Any] = {}
        self._of_run: set[str] = set()  # the labels that a checkpoint depends on

    def require(self, label: str, value: Any, of_run: bool = False) -> None:
        self._required[label] = value
        if of_run:
            self._of_run.add(label)

    def add_replica(self, replica: Replica) -> None:
        self.require(_gradient_wire.VARIABLE, _gradient_wire._setting)
        wire = _values.getenv("HOCKET_WIRE").lower() or "off"  # bootstrap compares the others
        self.require("HOCKET_WIRE", "off" if _values.switch(wire) is False else wire)
        self.require(_divergence.VARIABLE, "off" if _divergence.setting() == "off" else "on")
        for number, model in enumerate(replica.ddp_models, 1):
            for name in _DDP_OPTIONS:
                self.require(f"{name} of DDP model {number}", getattr(model, name))
            hooks = [
                (getattr(hook, "__name__", ""), getattr(state, "wire", None))
                for hook, state in model._comm_hooks
            ]
            self.require(f"the communication hook of DDP model {number}", hooks)

    def add(self, label: str, owner: Any, attribute: str) -> None:
        self._attributes[label] = owner, attribute

    def add_sampler(self, sampler: Any) -> None:
        self.require("the data set's length", sampler._total, of_run=True)
        self.require("the checksum of the sampler's weights", sampler._digest, of_run=True)
        for name in ("batch_size", "seed", "shuffle", "drop_last"):
            self.add(f"the sampler's {name}", sampler, name)
            self._of_run.add(f"the sampler's {name}")

    def add_local_sgd(self, number: int, outer: Any) -> None:
        for name in ("every", "lr", "momentum", "nesterov", "warmup"):
            self.add(f"{name} of LocalSGD {number}", outer, name)

    def save(self) -> dict[str, Any]:
        values = {label: getattr(*place) for label, place in self._attributes.items()}
        values.update(self._required)
        return {label: v.item() if hasattr(v, "item") else v for label, v in values.items()}

    def of_run(self) -> dict[str, Any]:
        return {label: value for label, value in self.save().items() if label in self._of_run}

    def check_run(self, saved: dict[str, Any]) -> None:
        own = self.of_run()
        for label in {**own, **saved}:
            if own.get(label) != saved.get(label):
                text = f"{label} is {saved.get(label)} in the checkpoint, not {own.get(label)}"
                reject(f"{escaped(text)}: keep it, or give this run its own checkpoint folder")

    def load(self, job: dict[str, Any]) -> None:
        own = self.save()
        if own.keys() != job.keys():
            reject("the job runs another kind of loop: start the same program on all ranks")
        changes = {k: f"{k} is {job[k]} in the job, not {v}" for k, v in own.items() if v != job[k]}
        if refused := [text for label, text in changes.items() if label in self._required]:
            reject(f"{escaped('; '.join(refused))}: give this rank the job's settings and data")
        for label in changes:
            setattr(*self._attributes[label], job[label])
        if changes:
            warnings.warn(
                f"FaultTolerant: rank {dist.get_rank()} takes the job's settings: "
                f"{escaped('; '.join(changes.values()))}. Give all ranks the same arguments",
                stacklevel=2,
            )
