# SPDX-License-Identifier: Apache-2.0
"""hocket as a backend of torch.distributed.

    import hocket.torch                  # torch 2.5 and later find it without this line
    dist.init_process_group("hocket")    # or "cpu:hocket"

Everything of torch.distributed on CPU tensors, DDP and FSDP2 included, and experimentally on CUDA
tensors. docs/guides/pytorch.md says what differs from other backends.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import torch.distributed as dist


from .. import _stats, _values
from . import _pickle_paths
from ._compile import leave_alone
from ._create import create
from .backend._group import Options, backend_of
from ._launcher import extend_rendezvous
from .backend._registry import register
from .diagnosis._divergence import apply_variable, check_replicas
from .diagnosis._watch import watch_by_variable
from .optimization._switch import optimize, optimize_by_variable
from .recovery._fault_tolerant import FaultTolerant
from .recovery._sampler import ElasticBatchSampler
from .replacement._replace import VARIABLE, install, original, replace
from .replacement._standalone import create_group
from .trainers._entry import checkpoint_on_failure
from .trainers._restart import begin_set_up
from .training._gradient_wire import compress_by_variable
from .training._hierarchical import HierarchicalState, hierarchical_groups, hierarchical_hook
from .training._local_sgd import LocalSGD
from .training._memory import empty, empty_like, of, register_, register_ddp_buckets, zeros
from .training._wire import WireState, wire_hook

__all__ = [
    "ElasticBatchSampler",
    "FaultTolerant",
    "HierarchicalState",
    "LocalSGD",
    "Options",
    "WireState",
    "check_replicas",
    "checkpoint_on_failure",
    "create_group",
    "empty",
    "empty_like",
    "hierarchical_groups",
    "hierarchical_hook",
    "monitored_barrier",
    "optimize",
    "original",
    "register_",
    "register_ddp_buckets",
    "replace",
    "set_default",
    "stats",
    "wire_hook",
    "zeros",
]


def set_default() -> None:
    """From here on init_process_group() without a backend, and device meshes, take hocket for the
    CPU.
    """
    dist.Backend.default_device_backend_map["cpu"] = "hocket"


def monitored_barrier(
    group: Any = None, timeout: timedelta | float | None = None, wait_all_ranks: bool = False
) -> None:
    """dist.monitored_barrier, which torch until 2.13 allows for gloo only: a barrier that names the
    ranks that do not come.

    ``timeout``: a timedelta or seconds; the group's own if None. ``wait_all_ranks``: rank 0 names
    all that are missing, not just the first. Raises RuntimeError.
    """
    group = group if group is not None else dist.distributed_c10d._get_default_group()
    (backend_of(group) or group).monitored_barrier(timeout, wait_all_ranks)


def stats(group: Any = None) -> dict[str, float]:
    """Returns this rank's statistics of a group as flat numbers, as for TensorBoard."""
    return _stats.read_flat(of(group, "stats")._handle)


leave_alone("hocket")
_pickle_paths.install()
register("hocket", create)
extend_rendezvous()
if _values.getenv(VARIABLE):
    install()
apply_variable()
optimize_by_variable()
compress_by_variable()
watch_by_variable()
begin_set_up()
