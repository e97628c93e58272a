# SPDX-License-Identifier: Apache-2.0
"""HOCKET_GRADIENT_WIRE: compresses the gradients of DDP, FSDP2 and HSDP in an unchanged script.

The codec is an argument of those reductions, so no other call can get it. Each decision depends
only on the variable, the communicator and the model. Ranks whose variables select different codecs
make different calls, which raises Mismatch.

GPU gradients of a group on NCCL or Gloo take the communicators of _beside.py.

int8 rounds values below 1/254 of their block's largest to zero, and fp8 those below 1/458,752. So
under int8, rank 0 warns if a parameter loses most of its nonzero gradients in one of the first
steps. wire_hook skips the same parameters as the variable, and types that its codec would not
shrink.
"""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import functools
import math
import os
import weakref
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor

from ... import _values
from ..._weak import WeakTable
from .. import _patches
from .._errors import Invalid, Mismatch
from ..backend._group import _backend_for, backend_of
from ..extension._build_lock import report
from ..optimization import _fsdp_distributed, _overlap
from ._beside import NEEDS_NATIVE, backend_beside, close_all, for_waits_at_any_time
from ._gradient_parts import Gradient, by_parameter, fused, int8_underflow
from ._last_bucket import PendingBuckets
from ._low_rank import CODEC, ExactBucket, LowRank, overlapping_buckets
from ._power_sgd import MAX_RANK
from ._sibling_groups import UNLIKE, are_placed_differently, has_siblings, leaves_room_for_sibling
from ._two_level import Reduction
from ._wire import is_small, shortens

VARIABLE = "HOCKET_GRADIENT_WIRE"
_CPU = torch.device("cpu")
_OWN_HOOK = "the program has its own communication hook"
_NOT_HOCKET = "the backend is not hocket: set HOCKET_REPLACE=gloo"
_UNKNOWN_SIBLINGS = (
    "other groups may have replicas of the gradients, and their hosts are unknown: "
    "give hocket the CPU, as in the backend 'cpu:hocket,cuda:nccl'"
)
_FSDP_NEEDS: _patches.Needs = dict(
    [(_patches.PATCHES["fsdp_reductions"].names[0], ()), _patches.FRAMES["fsdp_gradients"][:2]]
)

_setting = "off"  # the variable, in its canonical spelling
_wire = "off"  # the codec, or "auto"
_factor_rank: int | None = None  # with lowrank. 0: by each matrix's shape
_reporting_pid = 0  # of rank 0, whose forked children stay silent
_checks_underflow = False  # on rank 0, until it has warned
_reported: set[str] = set()
_hooks = WeakTable()  # by reducer


def _say(text: str) -> None:
    if _reporting_pid == os.getpid() and text not in _reported:
        report(f"{VARIABLE}={_setting} {text}")
    _reported.add(text)  # on all ranks, since a recovery can make any of them rank 0


def _say_lossy(what: str, form: str) -> None:
    _say(f"compresses the gradients in {what} between hosts to {form}, which is lossy")


def _decline(what: str, reason: str) -> None:
    _say(f"does not compress {what}, because {reason}")


def _has_siblings(group: Any) -> bool:
    if backend := backend_of(group):
        return has_siblings(backend)
    return leaves_room_for_sibling(group)


def _name(wire: str) -> str:
    return "fp8" if wire == "auto" else wire


def _backend(group: Any, device: torch.device, has_replicas: bool) -> Any:
    """Returns what reduces these gradients, or why nothing does."""
    if backend := _backend_for(group, device):
        return backend if device.type == "cpu" or backend.is_native else NEEDS_NATIVE
    if device.type == "cpu":
        return _NOT_HOCKET
    if group.size() == 1:
        return "the group has one rank"
    if not has_replicas:
        return backend_beside(group, device)
    # NCCL's order of summation is unknown, and the codec would amplify a difference.
    if (backend := _backend_for(group, _CPU)) and _backend_for(dist.group.WORLD, _CPU):
        return backend if backend.is_native else NEEDS_NATIVE
    return _UNKNOWN_SIBLINGS


def _select(what: str, backend: Any, wire: str) -> str | None:
    """Returns the codec, or says why there is none. ``what`` ends in the name of the collective."""
    if backend is None or isinstance(backend, str):
        _decline(what, backend or _NOT_HOCKET)
    elif (handle := backend._handle).at:
        op, why = what.split()[-1].encode(), ctypes.c_char_p()
        if handle.lib.hold.codec(handle.at, op, wire.encode(), why):
            return _name(wire)
        others = ". Other groups may differ" * (handle.ranks < dist.get_world_size())
        _decline(what, (why.value or b"").decode() + others)
    return None


class _Route(NamedTuple):
    backend: Any
    codec: str


def _route(what: str, group: Any, tensor: Tensor, has_replicas: bool) -> _Route | None:
    """With replicas, all sibling groups get the same codec, whatever their own links are."""
    backend = _backend(group, tensor.device, has_replicas)
    if not has_replicas or isinstance(backend, str):
        codec = _select(what, backend, _wire)
    elif are_placed_differently(backend):
        codec = _name(_wire)  # even uncompressed, they need the same order of summation
    else:
        codec = _select(what, backend_of(dist.group.WORLD), _wire)
        codec = codec and _select(what, backend, codec)
    return _Route(backend, codec) if codec else None


def _route_of_buffer(what: str, group: Any, buffer: Tensor, has_replicas: bool) -> _Route | None:
    route = _route(what, group, buffer, has_replicas)
    if route and (buffer.is_sparse or not shortens(route.codec, buffer.dtype)):
        kind = "sparse tensors" if buffer.is_sparse else buffer.dtype
        _decline(f"{what} of {kind}", f"{route.codec} does not apply to that type")
        return None
    return route


def _warn_of_underflow(output: Tensor, source: Tensor, layout: Sequence[Gradient]) -> None:
    global _checks_underflow
    if _checks_underflow and (parameter := int8_underflow(output, source, layout)) is not None:
        _checks_underflow = False
        report(
            f"warning: {VARIABLE}=int8 rounds most nonzero gradients of a parameter of shape "
            f"{list(parameter.shape)} to zero, which can stop it from learning: use fp8"
        )


def _reduce(
    what: str,
    group: Any,
    route: _Route,
    output: Tensor,
    source: Tensor,
    layout: Sequence[Gradient],
    op: Any,
) -> Any:
    """Starts a reduce_scatter that overwrites ``source``, or an all_reduce if it is ``output``."""
    backend, codec = route
    if any(gradient.has_replicas for gradient in layout):
        if is_unlike := are_placed_differently(backend):
            _decline(f"some gradients in {what}", UNLIKE)
        own = _select(what, backend, _wire) if is_unlike else codec
        parts = by_parameter(output, source, layout, own, group.rank(), exact_replicas=is_unlike)
    else:
        parts = fused(output, source, layout, codec, group.rank())
    if parts[0].wire == codec:
        _say_lossy(what, codec)
        _warn_of_underflow(output, source, layout)
    options = dist.AllreduceOptions()
    options.reduceOp = op
    return backend._reduce_parts(parts, output, source, options)


# ---- DDP

_DDP = "DDP's all_reduce"


@contextlib.contextmanager
def _naming_the_variable() -> Iterator[None]:
    try:
        yield
    except Mismatch as error:  # about sizes that the program has never seen
        error.args = (f"{error}\nCheck that all ranks have {VARIABLE}={_setting}",)
        raise


class _Hook:
    """The communication hook of one reducer. The model does not list it, so no pickle has it."""

    def __init__(self, model: Any, low_rank: LowRank | None) -> None:
        self.model: Any = weakref.proxy(model)
        self.own: Callable[[Any], Any] | None = None  # the program's hook
        self._active: Any = None  # the number of ranks that have not joined, and its Work
        self._last_index = math.inf
        self.low_rank = low_rank
        self._pending = (
            PendingBuckets(_naming_the_variable()(low_rank.wait)) if low_rank else PendingBuckets()
        )

    def _start(self, bucket: Any) -> Any:
        group, buffer = self.model.process_group, bucket.buffer()
        shared = _has_siblings(group)
        if not (route := _route_of_buffer(_DDP, group, buffer, shared)):
            work = group.allreduce([buffer.div_(group.size())])
            return ExactBucket(work, buffer) if self.low_rank else work
        if self.low_rank:
            if not all(map(is_small, bucket.parameters())):
                _say_lossy(_DDP, self.low_rank.summary)
            return self.low_rank.start(bucket, route.backend, group.size())
        op = dist.ReduceOp.AVG  # saves a pass over the bucket
        if buffer.dtype is torch.float16:  # whose sums may overflow
            buffer.div_(group.size())
            op = dist.ReduceOp.SUM
        if buffer.is_cpu and (registered := getattr(route.backend, "_buckets", None)):
            registered.see(buffer)
        layout = [
            Gradient(p, p.numel() * (1 + p.is_complex()), shared) for p in bucket.parameters()
        ]
        return _reduce(_DDP, group, route, buffer, buffer, layout, op)

    def run(self, bucket: Any) -> Any:
        if self.own is not None:
            return self.own(bucket)
        is_in_backward = torch._C._current_graph_task_id() >= 0  # a joined rank is not
        if getattr(self.model, "_divide_by_initial_world_size", True):
            return self._average(bucket, is_in_backward)
        # DDP does not tell a hook how many ranks have not joined yet.
        group = self.model.process_group
        if bucket.index() <= self._last_index:  # a new pass, in which DDP may skip bucket 0
            active = torch.full([1], int(is_in_backward), device=bucket.buffer().device)
            self._active = active, group.allreduce([active])
        self._last_index = bucket.index()
        (active, work), future = self._active, self._average(bucket, is_in_backward)

        def rescale(done: Any) -> Tensor:
            work.wait()
            return done.value().mul_(group.size() / int(active))

        return future.then(rescale) if is_in_backward else future

    def _average(self, bucket: Any, is_in_backward: bool) -> Any:
        """Returns the future of the average over all ranks, joined or not."""
        with _naming_the_variable():
            work = self._start(bucket)
        if self.low_rank or isinstance(work, Reduction) or self._pending:
            return self._pending.add(bucket, work)
        if is_in_backward and bucket.is_last():
            # DDP waits next, but `then` would turn an error such as PeerLost into RuntimeError.
            torch.autograd.Variable._execution_engine.queue_callback(
                _naming_the_variable()(work.wait)
            )
        return work.get_future().then(lambda done: done.value()[0])


def _new_hook(model: Any, parameters: list[Tensor]) -> _Hook | None:
    if getattr(model, "_use_python_reducer", False):
        _decline(_DDP, "torch.compile's python_reducer has no buckets")
        return None
    group = model.process_group
    if not (route := _route(_DDP, group, parameters[0], shared := _has_siblings(group))):
        return None
    if _factor_rank is None or (shared and are_placed_differently(route.backend)):
        return _Hook(model, None)
    return _Hook(model, LowRank(model, parameters, _factor_rank, shared))


def _with_hook(original: Callable[..., None], _name: str) -> Callable[..., None]:
    def _ddp_init_helper(model: Any, parameters: list[Tensor], *more: Any, **keywords: Any) -> None:
        hook = _new_hook(model, parameters)
        is_factored = hook and hook.low_rank
        with overlapping_buckets(model, parameters) if is_factored else contextlib.nullcontext():
            original(model, parameters, *more, **keywords)
        if hook:
            dist._register_comm_hook(model.reducer, hook, _Hook.run)
            _hooks.add(model.reducer, weakref.ref(hook))  # the program's hook may hold the model

    return _ddp_init_helper


def _with_precedence(original: Callable[..., None], name: str) -> Callable[..., None]:
    def _register_comm_hook(reducer: Any, state: Any, comm_hook: Any) -> None:
        if reducer not in _hooks:
            return original(reducer, state, comm_hook)
        _hooks.get(reducer)().own = functools.partial(comm_hook, state)
        _hooks.discard(reducer)  # so that PyTorch refuses a further one
        _decline(_DDP, _OWN_HOOK)

    def _register_builtin_comm_hook(reducer: Any, comm_hook_type: Any) -> None:
        if reducer not in _hooks:
            return original(reducer, comm_hook_type)
        from torch.distributed.algorithms.ddp_comm_hooks import default_hooks

        equivalent = getattr(default_hooks, f"{comm_hook_type.name.lower()}_hook")
        dist._register_comm_hook(reducer, _hooks.get(reducer)().model.process_group, equivalent)

    return _register_builtin_comm_hook if "builtin" in name else _register_comm_hook


# ---- FSDP2 and HSDP


def _has_replicas(parameter: Any) -> bool:
    """Returns whether other ranks may have the same shard, apart from HSDP's replicas."""
    sharded = parameter.sharded_param
    dimensions = zip(sharded.device_mesh.shape, sharded.placements)
    shards = math.prod(size for size, placement in dimensions if not placement.is_replicate())
    replicas = getattr(parameter.mesh_info, "replicate_mesh_size", 1)
    return bool(2 * shards * replicas <= dist.get_world_size())


def _start_sharded(what: str, output: Tensor, source: Tensor, op: Any, group: Any) -> Any:
    """Returns the Work, or None if PyTorch's own function is to reduce these gradients."""
    if type(source) is not Tensor or not len(output):
        return None
    if not (found := _patches.locals_of("fsdp_gradients")):
        return None
    package = type(found["reduce_scatter_comm"]).__module__.partition(".")[0]
    if found["all_reduce_hook"] is not None or package not in ("torch", "hocket"):
        _decline(what, _OWN_HOOK)
        return None
    shared = _has_siblings(group)
    layout = [
        Gradient(p.sharded_param, p.padded_sharded_param_size.numel(), shared and _has_replicas(p))
        for p in found["fsdp_params"]
    ]
    if not (route := _route_of_buffer(what, group, source, any(g.has_replicas for g in layout))):
        return None
    if _factor_rank is not None:
        _say(f"factors only the gradients of DDP, so FSDP2 and HSDP get {route.codec}")
    if not source.is_cpu:
        _overlap.blocking_groups.add(group)
    route = route._replace(backend=for_waits_at_any_time(route.backend, source is not output))
    return _reduce(what, group, route, output, source, layout, op)


def _finish(work: Any, async_op: bool) -> Any:
    if async_op:
        return work
    work.wait()
    return None


def _reduce_scatter(
    original: Any, output: Tensor, input: Tensor, op: Any, group: Any, async_op: bool = False
) -> Any:
    if work := _start_sharded("FSDP2's reduce_scatter", output, input, op, group):
        return _finish(work, async_op)
    return original(output=output, input=input, op=op, group=group, async_op=async_op)


def _all_reduce(original: Any, tensor: Tensor, op: Any, group: Any, async_op: bool = False) -> Any:
    if work := _start_sharded("HSDP's all_reduce", tensor, tensor, op, group):
        return _finish(work, async_op)
    return original(tensor, op=op, group=group, async_op=async_op)


# ---- Installation


def _report_if_unused(why_no_fsdp: str | None) -> None:
    if not _reported:
        cause = "neither DDP nor FSDP2 has reduced large parameters on this rank"
        if why_no_fsdp:
            cause = f"DDP has reduced no large parameters on this rank, and for FSDP2 {why_no_fsdp}"
        _say(f"has compressed nothing, because {cause}")


@functools.cache
def _install() -> None:
    _patches.apply("ddp_reducer", _with_hook)
    _patches.apply("ddp_hooks", _with_precedence)
    if not (missing := _patches.why_missing(_FSDP_NEEDS)):
        _fsdp_distributed.install(
            all_reduce=_all_reduce,
            reduce_scatter_single=_reduce_scatter,
            reduce_scatter_tensor=_reduce_scatter,
        )
        _overlap.install_for_gpus()
    atexit.register(_report_if_unused, missing)


def _parse(rank: int) -> tuple[str, int | None]:
    """Returns the variable's choice, and the rank of the factors as in ``_factor_rank``."""
    name, colon, number = (_values.getenv(VARIABLE) or "default").partition(":")
    choice = _values.choice(VARIABLE, name)
    if choice and not colon:
        return choice, 0 if choice == "lowrank" else None
    if choice != "lowrank":
        remedy = (
            "use fp8, int8, bf16, lowrank, lowrank:RANK, auto or off. Other codecs need "
            "hocket.torch.wire_hook"
        )
    elif number.strip() in map(str, range(1, MAX_RANK + 1)):
        return f"{choice}:{int(number)}", int(number)
    else:
        remedy = f"use lowrank alone, or with a number from 1 to {MAX_RANK}, such as lowrank:32"
    raise Invalid(f"rank {rank}: {VARIABLE}={os.environ[VARIABLE]}: {remedy}")


def _start(rank: int) -> None:
    global _setting, _wire, _factor_rank, _reporting_pid, _checks_underflow
    _setting, _factor_rank = _parse(rank)
    choice = _setting if _factor_rank is None else CODEC
    # A respawned process is rank 0 until it has joined.
    is_silent = rank or choice == "off" or any(map(_values.is_on, ("HOCKET_QUIET", "HOCKET_JOIN")))
    _wire, _reporting_pid = choice, 0 if is_silent else os.getpid()
    _checks_underflow = choice == "int8" and not rank
    if choice != "off":
        _install()


def _with_start(original: Callable[[Any], None], _name: str) -> Callable[[Any], None]:
    def _update_default_pg(group: Any) -> None:
        if group is not None:
            _start(group.rank())
        else:
            close_all()
        original(group)  # now, or modules that _start() imports would keep it as a default argument

    return _update_default_pg


@functools.cache
def _watch_default_group() -> None:
    _patches.apply("default_group", _with_start)


def compress_by_variable() -> None:
    """Launchers and workers import torch too, so nothing else happens before a group exists."""
    if _values.getenv(VARIABLE) and _values.choice(VARIABLE) != "off":
        _watch_default_group()
