# SPDX-License-Identifier: Apache-2.0
"""Lists everything of PyTorch's that hocket replaces, or reads from its stack frames.

Other modules reach these only through apply() and locals_of(). A test compares the lists with the
installed PyTorch, and with what has really changed in it.
"""

from __future__ import annotations

import inspect
import pkgutil
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any, NamedTuple

_C10D = "torch.distributed.distributed_c10d"
_BINDINGS = "torch._C._distributed_c10d"
_DDP = "torch.nn.parallel:DistributedDataParallel"
_FSDP = "torch.distributed.fsdp._fully_shard._fsdp_collectives"
_FSDP_LAYER = "torch.distributed.fsdp._fully_shard._fsdp_param_group:FSDPParamGroup"
_FSDP_STATE = "torch.distributed.fsdp._fully_shard._fsdp_state:FSDPState"
_SAMPLER = "torch.utils.data.distributed:DistributedSampler"
_SCHEDULERS = "torch.optim.lr_scheduler"
Needs = dict[str, tuple[str, ...]]  # "MODULE:ATTRIBUTE", and for a function some of its variables


class Patch(NamedTuple):
    names: tuple[str, ...]  # "MODULE:ATTRIBUTE", where ATTRIBUTE may be dotted
    reason: str


class Frame(NamedTuple):
    function: str  # "MODULE:NAME"
    variables: tuple[str, ...]
    reason: str


def _of_groups(*methods: str) -> tuple[str, ...]:
    return tuple(f"{_BINDINGS}:ProcessGroup.{method}" for method in methods)


PATCHES = {
    # When hocket.torch is imported.
    "plugins": Patch(
        (f"{_C10D}:Backend._plugins",),
        'Up to 2.13, any registered plugin leaves a group such as "cpu:gloo" without a default '
        "backend.",
    ),
    "self_recording": Patch(
        (f"{_C10D}:_FR_SELF_RECORDING_BACKENDS",),
        "From 2.15, PyTorch adds a flight recorder hook to other backends. It fails on the Python "
        "backend, and the native one has its own records.",
    ),
    "rendezvous": Patch(
        ("torch.distributed.rendezvous:_rendezvous_handlers",),
        "A handler cannot be replaced. srun and mpirun set none of the variables of env://, and a "
        "respawned rank must not wait for the running ones.",
    ),
    # When hocket replaces Gloo.
    "backend_config": Patch(
        (f"{_C10D}:BackendConfig",), 'It decides which backend the name "gloo" stands for.'
    ),
    "gloo_constructor": Patch(
        (f"{_BINDINGS}:ProcessGroupGloo.__new__",), "Some programs construct the class themselves."
    ),
    # Then too, or else with the first native backend.
    "backend_type": Patch(
        _of_groups("_register_backend", "_set_default_backend"),
        "DDP casts a backend that was registered as GLOO to Gloo's class, and a group keeps only "
        "one of those that are CUSTOM.",
    ),
    # In a respawned process.
    "subgroups": Patch(
        (f"{_C10D}:_new_group_with_tag",),
        "In its set-up, a group of another backend would wait for the running ranks.",
    ),
    # With the first loop of FaultTolerant.
    "schedulers": Patch(
        (f"{_SCHEDULERS}:LRScheduler.__init__", f"{_SCHEDULERS}:ReduceLROnPlateau.__init__"),
        "An optimizer does not know its schedulers.",
    ),
    # With that, or with the first group of a job that can recover.
    "sampler_rank": Patch(
        (f"{_SAMPLER}.__getattribute__", f"{_SAMPLER}.__setattr__"),
        "FaultTolerant must know who has drawn samples, and a subclass has its own __iter__.",
    ),
    # With the first group.
    "callbacks": Patch(
        ("torch._C:Future.then", "torch._C:Future.add_done_callback"),
        "A backend cannot see when a callback is attached, or that it is called from one.",
    ),
    # With the first native backend.
    "group_name": Patch(
        _of_groups("name", "_get_backend_name"),
        'The name comes from a fixed list of types, in which hocket is "custom".',
    ),
    "sequence_number": Patch(
        _of_groups("_get_sequence_number_for_group", "_set_sequence_number_for_group"),
        'They refuse the type "custom".',
    ),
    "ddp_logging_data": Patch(
        (f"{_DDP}._get_ddp_logging_data",),
        'It reports the backend as "custom".',
    ),
    "split_source": Patch(
        (f"{_C10D}:_get_split_source",),
        "With device_id=, new_group takes any backend that can split for NCCL.",
    ),
    "flight_recorder": Patch(
        (f"{_BINDINGS}:_dump_fr_trace", f"{_BINDINGS}:_dump_fr_trace_json"),
        "Extensions cannot write to PyTorch's flight recorder.",
    ),
    # With the first Python backend.
    "shutdown": Patch(
        (f"{_C10D}:_shutdown_backend",), "Up to 2.6, destroy_process_group shuts down only NCCL."
    ),
    # With its first operation under a profiler.
    "profiler_stop": Patch(
        ("torch.autograd:_disable_profiler", "torch.autograd.profiler:_disable_profiler"),
        "An event that ends after its profiler has stopped writes to freed memory.",
    ),
    # With the first Python backend in a group that has other backends too.
    "wrapped_work": Patch(
        tuple(
            f"{_BINDINGS}:Work.{method}"
            for method in ("is_completed", "is_success", "exception", "result", "synchronize")
            + ("source_rank", "_source_rank", "get_future_result")
        ),
        "The C++ wrapper around a Python backend's Work forwards only wait and get_future.",
    ),
    # With check_replicas or its variable.
    "replica_check": Patch(
        (f"{_DDP}._ddp_init_helper", f"{_DDP}._post_forward"),
        "A global forward hook would slow down every module, and a model's own would be pickled.",
    ),
    # With optimize or its variable.
    "default_group": Patch(
        (f"{_C10D}:_update_default_pg",),
        "Nothing else shows that a job begins or ends, on whichever backend.",
    ),
    "fused_adam": Patch(
        ("torch.optim.adam:adam",),
        "The option `fused` would be saved in checkpoints, and apply to unsuitable tensors.",
    ),
    "fsdp_buffers": Patch(
        (f"{_FSDP}:DefaultAllocMixin.allocate",),
        "FSDP2's own setting is made for each module, and puts the gradients in shared memory too.",
    ),
    "fsdp_root": Patch(
        (f"{_FSDP_STATE}._root_pre_forward",),
        "Nothing else shows a model whose set-up is complete.",
    ),
    # With `overlap`, from the first FSDP2 model that spans hosts. It needs "fsdp_reductions" too.
    "fsdp_passes": Patch(
        (
            f"{_FSDP_LAYER}.pre_forward",
            f"{_FSDP_LAYER}._prefetch_unshard",
            f"{_FSDP_LAYER}.post_backward",
            f"{_FSDP_STATE}._register_pre_backward_hook",
            f"{_FSDP_STATE}._root_post_backward_final_callback",
        ),
        "FSDP2's own prefetch blocks on CPUs, and an unused one outlives an update. FSDP2 uses "
        "the result of a custom reduce_scatter without waiting for its Work.",
    ),
    # With `overlap`, while a reduction is in flight.
    "local_tensor": Patch(
        ("torch.distributed.tensor:DTensor._local_tensor",),
        "Any hook or exception handler may read a gradient.",
    ),
    # With HOCKET_GRADIENT_WIRE, which needs "default_group" too.
    "ddp_reducer": Patch((f"{_DDP}._ddp_init_helper",), "Nothing else shows a new reducer."),
    "ddp_hooks": Patch(
        ("torch.distributed:_register_comm_hook", "torch.distributed:_register_builtin_comm_hook"),
        "A reducer's hook cannot be replaced, and the program may register its own at any time.",
    ),
    "fsdp_reductions": Patch(
        (f"{_FSDP}:dist",),
        "FSDP2's own setting is made for each module, and does not cover HSDP's all_reduce.",
    ),
    # With that, or with a HierarchicalState.
    "ddp_join": Patch(
        ("torch.nn.parallel.distributed:_DDPJoinHook.main_hook",),
        "A rank that has joined waits for its buckets before its all_reduce of unused parameters, "
        "and the other ranks after it.",
    ),
    # With HOCKET_WATCH.
    "group_ranks": Patch(
        (f"{_C10D}:_pg_group_ranks",), "Nothing else shows each group's creation and its end."
    ),
    # With its first backend that orders calls on streams.
    "watched_coalescing": Patch(
        _of_groups("_start_coalescing", "_end_coalescing"), "The dispatcher does not see them."
    ),
    "watched_backward": Patch(
        ("torch.autograd:_engine_run_backward",),
        "The thread that makes the calls of a GPU's backward pass has no Python stack.",
    ),
    # With the first shrink_group.
    "shrunk_group": Patch(
        (f"{_C10D}:_create_shrunk_process_group",),
        "It connects to the store, which may have died with rank 0, refuses the Python backend, "
        "and is given wrong global ranks and a name that may be taken.",
    ),
    "shrink_cleanup": Patch(
        (f"{_C10D}:_cleanup_original_group",),
        "With SHRINK_ABORT, 2.16 aborts the old groups without destroying them, so they stay open.",
    ),
}

# math_bits.cpp and watch.cpp in extension/native also register kernels for the operators of c10d.

FRAMES = {
    "new_group": Frame(
        f"{_C10D}:_new_process_group_helper",
        ("backend_config", "pg", "group_desc"),
        "A backend is told neither its group nor that group's other backends.",
    ),
    "init": Frame(
        f"{_C10D}:init_process_group",
        ("backend", "pg_options"),
        "A rendezvous handler is not told the backend.",
    ),
    "sampler": Frame(
        f"{_SAMPLER}.__iter__",
        ("self",),
        "A subclass may draw samples without calling this method, in one of the same name.",
    ),
    "spawn": Frame(  # hocket/_uncaught.py reads it, since a worker may use only the binding
        "torch.multiprocessing.spawn:_wrap",
        ("error_file",),
        "No hook sees the exception of a worker.",
    ),
    "join": Frame(
        "torch.distributed.algorithms.join:Join.notify_join_context",
        ("joinable",),
        "The Python backend must give DDP's reducer a C++ Work for this one all_reduce.",
    ),
    "fsdp_all_gather": Frame(
        f"{_FSDP}:foreach_all_gather", ("group",), "An allocation is not told its group."
    ),
    "fsdp_reduce": Frame(
        f"{_FSDP}:foreach_reduce",
        ("reduce_scatter_group", "reduce_scatter_input"),
        "An allocation is not told its group, nor whether it is the input or the output.",
    ),
    "fsdp_gradients": Frame(
        f"{_FSDP}:foreach_reduce",
        ("fsdp_params", "reduce_scatter_comm", "all_reduce_hook"),
        "A collective is not told which parameters its buffer holds.",
    ),
    "backward": Frame(
        "torch.autograd.graph:_engine_run_backward",
        ("t_outputs",),
        "A backend is not told that an all_reduce comes from DDP's reducer.",
    ),
    "coalescing": Frame(
        "contextlib:_GeneratorContextManager.__enter__",
        ("self",),
        "After an exception, _coalescing_manager ends without calling end_coalescing.",
    ),
}


def resolve(name: str) -> tuple[Any, str]:
    """Returns the module or class that has the attribute, and the attribute's name."""
    module, _, path = name.partition(":")
    owner, _, attribute = path.rpartition(".")
    found = sys.modules.get(module) or pkgutil.resolve_name(f"{module}:")
    return getattr(found, owner) if owner else found, attribute


def _why_missing(name: str, variables: tuple[str, ...]) -> str | None:
    lacks = f"torch {sys.modules['torch'].__version__} lacks"
    try:
        owner, attribute = resolve(name)
        found = getattr(owner, attribute)
    except (ImportError, AttributeError):
        return f"{lacks} {name.replace(':', '.')}"
    for variable in variables:
        code = getattr(inspect.unwrap(found), "__code__", None)
        known = code.co_varnames + code.co_cellvars if code and code.co_name == attribute else ()
        if variable not in known:
            return f"{lacks} `{variable}` in {name.replace(':', '.')}"
    return None


def why_missing(needs: Needs) -> str | None:
    """Names the first of them that PyTorch lacks."""
    return next(filter(None, (_why_missing(*need) for need in needs.items())), None)


def apply(patch: str, replacement: Callable[[Any, str], Any]) -> None:
    """Sets each name of the patch to ``replacement(original, attribute)``, if PyTorch has it."""
    for name in PATCHES[patch].names:
        owner, attribute = resolve(name)
        if hasattr(owner, attribute):
            setattr(owner, attribute, replacement(getattr(owner, attribute), attribute))


def locals_of(frame: str, max_depth: int = sys.maxsize) -> dict[str, Any]:
    """Returns the listed variables of the innermost call of that function, or nothing."""
    entry = FRAMES[frame]
    function = entry.function.replace(":", ".").rpartition(".")[2]
    caller: FrameType | None = sys._getframe(1)
    while caller is not None and max_depth >= 0:
        if caller.f_code.co_name == function:
            found = caller.f_locals
            return {name: found[name] for name in entry.variables if name in found}
        caller, max_depth = caller.f_back, max_depth - 1
    return {}
