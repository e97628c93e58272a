# SPDX-License-Identifier: Apache-2.0
"""Overlaps FSDP2's collectives between hosts with computation, as CUDA streams do on GPUs.

Limit: HSDP's all_reduce overlaps, but not the reduce_scatter before it. A layer's reduction still
blocks if the program could see its buffer. Examples are an optimizer in backward, a custom
collective, and a gradient's `to_local()` that is kept for the next pass.

On GPUs it does the same for the reductions that HOCKET_GRADIENT_WIRE takes from NCCL, since waiting
for hocket blocks the CPU.

Nothing overlaps if each rank has one CPU and a measured 4 Gbit/s or more in a LAN, because a
transfer then leaves little CPU time to compute.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Callable
from types import MethodType
from typing import Any

import torch
import torch.distributed as dist
from torch.profiler import record_function

from ..._library import Routes
from ..._weak import WeakTable
from .. import _patches
from .._errors import hints
from ..backend._group import _backend_for
from . import _fsdp_distributed
from ._deferred_reduction import Reduction, can_defer
from ._prefetch import ERROR_HINTS, Prefetcher, can_gather

RELEASES = [f"2.{minor}" for minor in range(9, 17)]  # `make torch-versions` tests these
MAX_REDUCTIONS = 2  # in flight; each holds a layer's unsharded gradients
CPU_BOUND_MB_PER_S = 500  # in both directions, this takes most of a Skylake Xeon's core
LAN_ROUND_TRIP_US = 1000
NEEDS: _patches.Needs = {
    name: ()
    for patch in ("fsdp_root", "fsdp_passes", "fsdp_reductions", "local_tensor")
    for name in _patches.PATCHES[patch].names
}

agreed = WeakTable()  # the communicators of which every rank has this optimization
blocking_groups = WeakTable()  # those whose GPU gradients hocket has compressed
_serves_gpus = False
_compare_ranks: Callable[[], None] | None = None  # set if it serves CPUs


def _handle(group: Any) -> Any:
    backend = None if group is None else _backend_for(group, torch.device("cpu"))
    return None if backend is None else backend._handle


def _network_routes(group: Any) -> Routes | None:
    """Returns None unless the group is hocket's, and uses the network."""
    if (handle := _handle(group)) is None or not handle.at:
        return None
    routes = handle.routes()
    return routes if routes.shared_ranks < handle.ranks else None


def _leaves_cpu_idle(group: Any) -> bool:
    """Returns whether a blocking transfer does. Otherwise overlap would only add its own cost."""
    routes = _network_routes(group)
    return routes is not None and (
        len(os.sched_getaffinity(0)) > 1
        or routes.link_mb_per_s < CPU_BOUND_MB_PER_S * routes.shared_ranks
        or routes.round_trip_us > LAN_ROUND_TRIP_US
    )


def _deferral_pays(layer: Any, group: Any) -> bool:
    return _leaves_cpu_idle(group) if layer.device.type == "cpu" else group in blocking_groups


def _is_builtin(layer: Any, collective: str) -> bool:
    comm = getattr(layer, f"_{collective}_comm", None)
    return comm is None or type(comm).__module__.startswith("torch.")


class _Model:
    """The state of one FSDP2 root and its layers, which share an FSDPCommContext."""

    def __init__(self, states: list[Any]) -> None:
        self.prefetches = False
        self.prefetchers: dict[Any, Prefetcher] = {}  # of the layers that gather over the network
        self.reducing: dict[Any, list[Any]] = {}  # the groups of layers that may defer reductions
        self.reductions: dict[Any, Reduction] = {}  # by layer, the oldest first
        by_group: dict[Any, Prefetcher] = {}
        for state in states:
            for layer in getattr(state, "_fsdp_param_groups", None) or [state._fsdp_param_group]:
                if layer is None:
                    continue
                shards = getattr(layer.mesh_info, "shard_process_group", None)
                replicas = getattr(layer.mesh_info, "replicate_process_group", None)
                if layer.device.type != "cpu" and _serves_gpus:
                    self.reducing[layer] = [shards, replicas]
                if layer.device.type != "cpu" or not _compare_ranks:
                    continue
                if _network_routes(shards):
                    prefetcher = Prefetcher(shards, functools.partial(_leaves_cpu_idle, shards))
                    self.prefetchers[layer] = by_group.setdefault(shards, prefetcher)
                if groups := [group for group in (shards, replicas) if _leaves_cpu_idle(group)]:
                    self.reducing[layer] = groups

    def end_forward(self) -> None:
        for prefetcher in set(self.prefetchers.values()):
            prefetcher.end_pass()

    def finish_oldest(self) -> None:
        layer = next(iter(self.reductions))
        with record_function("FSDP::post_backward_wait"):
            self.reductions[layer].finish()
        del self.reductions[layer]


def _is_in_backward() -> bool:
    """Activation checkpointing runs forward passes there."""
    return bool(torch._C._current_graph_task_id() >= 0)


def _pre_forward(model: _Model, layer: Any, original: Callable[[], Any]) -> Any:
    if (
        model.prefetches
        and layer in model.prefetchers
        and not _is_in_backward()
        and _is_builtin(layer, "all_gather")
        and can_gather(layer)
    ):
        with record_function("FSDP::forward_prefetch"), torch._C._DisableFuncTorch():
            model.prefetchers[layer].gather(layer)
    return original()


def _after_forward(model: _Model, state: Any, original: Callable[[], Any]) -> Any:
    if state._state_ctx.iter_forward_root is state:
        model.end_forward()
    return original()


def _prefetch_unshard(model: _Model, layer: Any, original: Callable[[], Any]) -> None:
    """FSDP2 prefetches in backward, and where the program tells it to, but with blocking calls."""
    was_async = layer.unshard_async_op
    pays = layer in model.prefetchers and model.prefetchers[layer].pays
    try:
        layer.unshard_async_op |= pays and _is_builtin(layer, "all_gather")
        original()
    finally:
        layer.unshard_async_op = was_async


def _post_backward(model: _Model, layer: Any, original: Callable[[], Any]) -> None:
    while layer in model.reductions or len(model.reductions) >= MAX_REDUCTIONS:
        model.finish_oldest()
    is_builtin = _is_builtin(layer, "reduce_scatter") and _is_builtin(layer, "all_reduce")
    # A rate may be known by now.
    pays = any(_deferral_pays(layer, group) for group in model.reducing.get(layer, ()))
    if not (pays and is_builtin and can_defer(layer)):
        original()
        return
    reduction = model.reductions[layer] = Reduction()
    with reduction.deferring(layer):
        original()
    if reduction.work is None:  # the layer had no gradients
        del model.reductions[layer]


def _after_backward(model: _Model, _state: Any, original: Callable[[], Any]) -> None:
    original()
    model.end_forward()  # of a layer that the program has called outside the root
    while model.reductions:
        model.finish_oldest()


_WRAPPERS = {
    "pre_forward": _pre_forward,
    "_register_pre_backward_hook": _after_forward,
    "_prefetch_unshard": _prefetch_unshard,
    "post_backward": _post_backward,
    "_root_post_backward_final_callback": _after_backward,
}


def _with_overlap(original: Callable[..., Any], name: str) -> Any:
    # This one issues warnings for its caller, which must remain PyTorch. So its lookup is wrapped.
    if name == "_register_pre_backward_hook":
        return property(_wrap(lambda state: MethodType(original, state), name))
    method = _wrap(original, name)
    return staticmethod(method) if name == "_prefetch_unshard" else method


def _wrap(original: Callable[..., Any], name: str) -> Callable[..., Any]:
    def method(owner: Any, *args: Any, **kwargs: Any) -> Any:
        if not torch.compiler.is_compiling():
            context = getattr(owner, "comm_ctx", None) or owner._comm_ctx
            if model := getattr(context, "_hocket_model", None):
                return _WRAPPERS[name](model, owner, lambda: original(owner, *args, **kwargs))
        return original(owner, *args, **kwargs)

    return method


@functools.cache
def _patch_passes() -> None:
    _patches.apply("fsdp_passes", _with_overlap)
    _fsdp_distributed.install()


def _begin_forward(root: Any) -> None:
    context, states = root._comm_ctx, root._state_ctx.all_states
    if not hasattr(context, "_hocket_model"):
        model = _Model(states)
        context._hocket_model = model if model.reducing or model.prefetchers else None
    if not (model := context._hocket_model):
        return
    _patch_passes()
    model.end_forward()  # an exception may have ended the last pass
    if _compare_ranks:
        _compare_ranks()
    groups = {layer.mesh_info.shard_process_group for layer in model.prefetchers}
    is_agreed = _handle(dist.group.WORLD) in agreed or all(_handle(g) in agreed for g in groups)
    model.prefetches = is_agreed and not any(s._states_to_forward_prefetch for s in states)


def why_untested() -> str | None:
    if ".".join(torch.__version__.split(".")[:2]) in RELEASES:
        return None
    return f"torch {torch.__version__} is not tested with it: use {RELEASES[0]} to {RELEASES[-1]}"


@functools.cache
def _patch_root() -> None:
    def with_begin(original: Callable[..., Any], _name: str) -> Callable[..., Any]:
        def _root_pre_forward(state: Any, *args: Any) -> Any:
            result = original(state, *args)
            if not torch.compiler.is_compiling() and state._state_ctx.iter_forward_root is state:
                _begin_forward(state)
            return result

        return _root_pre_forward

    _patches.apply("fsdp_root", with_begin)


def install(compare_ranks: Callable[[], None]) -> str | None:
    """Returns why it is not available. ``compare_ranks`` brings ``agreed`` up to date."""
    global _compare_ranks
    if not (reason := why_untested() or _patches.why_missing(NEEDS)):
        _compare_ranks = compare_ranks
        _patch_root()
        hints.update(ERROR_HINTS)
    return reason


def install_for_gpus() -> None:
    global _serves_gpus
    if _serves_gpus := not (why_untested() or _patches.why_missing(NEEDS)):
        _patch_root()
