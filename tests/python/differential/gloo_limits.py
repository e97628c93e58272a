# SPDX-License-Identifier: Apache-2.0
"""Where Gloo fails or is silently wrong, as found by experiment with PyTorch 2.13.

More cases have a comment in their operation: the non-root tensors of reduce, AVG of several tensors
per rank, wrapper tensors in the list of scatter, and the order in which any-source receives match.
"""

from __future__ import annotations

from differential.program import COMPLETIONS, SUBCLASSES, Step, World

FLOATS = ("float32", "float64", "float16", "bfloat16")
INTEGERS = ("int32", "int64", "int8", "uint8", "bool")
COMPLEX = ("complex64", "complex128")
# Gloo's collectives reject these with "Invalid scalar type".
POINT_TO_POINT_ONLY = ("int16", "uint16", "float8_e4m3fn")

_POINT_TO_POINT = {"send_recv", "batch_isend_irecv", "recv_any_source", "departed_peer"}
_MESSAGES = _POINT_TO_POINT | {"send_recv_objects"}
_REDUCE_SCATTER = {"reduce_scatter", "reduce_scatter_single", "reduce_scatter_single_coalesced"}
_STRIDE_AWARE = {
    "all_gather",
    "all_gather_single",
    "all_gather_coalesced",
    "all_gather_single_coalesced",
    "all_to_all",
    "gather",
    "functional_movement",
    "functional_reduction",
}
_COPY_TO_OUTPUT = _STRIDE_AWARE | _REDUCE_SCATTER | {"all_reduce_coalesced"}
# Gloo moves complex tensors only where torch.distributed has viewed them as real ones.
_NO_COMPLEX = {"gather", "all_gather_single_coalesced", "functional_movement"}
# The forms that call a ProcessGroup method directly.
_METHODS = {"method", "short", "short_list", "multi"}


def _kind(operation: str) -> str:
    return operation.partition(".")[0]


def dtypes(operation: str, reduces: bool) -> tuple[str, ...]:
    kind, _, form = operation.partition(".")
    if kind in _POINT_TO_POINT:
        return FLOATS + INTEGERS + COMPLEX + POINT_TO_POINT_ONLY
    if kind == "all_reduce_sparse":  # torch cannot add sparse tensors of float16 or bool
        real = tuple(name for name in FLOATS + INTEGERS if name not in ("float16", "bool"))
        return real + (COMPLEX if form == "dist" else ())
    if reduces or kind == "broadcast":
        return FLOATS + INTEGERS + COMPLEX
    return FLOATS + INTEGERS + (COMPLEX if form == "dist" and kind not in _NO_COMPLEX else ())


def reduce_ops(operation: str, dtype: str) -> tuple[str, ...]:
    """Gloo has no PREMUL_SUM, and no AVG of integers."""
    if _kind(operation) == "all_reduce_sparse":
        return ("SUM",)
    if dtype in COMPLEX:
        return ("SUM", "AVG")
    common = ("SUM", "PRODUCT", "MIN", "MAX")
    return common + (("AVG",) if dtype in FLOATS else ("BAND", "BOR", "BXOR"))


def empty_dtypes(step: Step) -> list[str]:
    """Returns the other dtypes that a rank's tensors may have if they are all empty.

    Gloo compares only sizes between ranks. Within a rank, input and output must have one dtype.
    Sparse tensors must agree in their dimensions, of which a complex one has one more.
    """
    names = dtypes(step.operation, reduces=False)
    if step.kind == "all_reduce_sparse":
        names = tuple(name for name in names if (name in COMPLEX) == (step.dtype in COMPLEX))
    names = tuple(name for name in names if step.op in reduce_ops(step.operation, name))
    others = [name for name in names if name != step.dtype]
    return others if len(others) > 1 else list(names)


def message_dtypes(receive_dtype: str) -> tuple[str, ...]:
    """Returns what may be sent to a receive. A message that exceeds the buffer aborts Gloo."""
    if receive_dtype == "bool":  # other bytes than 0 and 1 do not survive torch's copy_
        return ("bool",)
    return FLOATS + INTEGERS + COMPLEX + POINT_TO_POINT_ONLY


def subclasses(operation: str) -> tuple[str, ...]:
    if _kind(operation) == "all_reduce_sparse":
        return ("tensor",)
    # torch cannot convert the result of a functional collective to a plain subclass.
    functional = operation.startswith("functional")
    return tuple(name for name in SUBCLASSES if not (functional and name == "subclass"))


def accepts_empty(operation: str) -> bool:
    """Gloo fails an internal check on an empty any-source receive, but not on an empty message."""
    return _kind(operation) != "recv_any_source"


def needs_contiguous(step: Step) -> bool:
    """Returns whether Gloo is given contiguous copies, while hocket gets the strided tensors.

    all_to_all_single, send and recv reject strided tensors, and all_reduce_coalesced a lone tensor
    with an unusual stride in a dimension of size 1. The others ignore strides: they access memory
    outside a sliced view, or mix up elements if the layout differs between ranks.
    """
    return _kind(step.operation) not in _STRIDE_AWARE


def needs_no_grad(step: Step) -> bool:
    """Returns whether both backends run the step in torch.no_grad().

    Gloo writes these outputs with copy_ or div_, which autograd forbids for a Parameter.
    """
    copies = _kind(step.operation) in _COPY_TO_OUTPUT or step.operation.endswith(".multi")
    return step.subclass == "parameter" and (copies or step.op == "AVG")


def needs_wait(step: Step) -> bool:
    """Returns whether Gloo completes the step with wait(), however hocket does.

    This work completes only inside wait(): it has no future, is_completed() stays False, and after
    a barrier the output is still unwritten.
    """
    return _kind(step.operation) in _POINT_TO_POINT | _REDUCE_SCATTER


def has_future_value(step: Step) -> bool:
    return not needs_wait(step)


def completions(operation: str) -> tuple[str, ...]:
    """Returns the ways to complete an asynchronous operation.

    A barrier completes only collectives. The worker thread replaces the storage of a sparse tensor,
    so it cannot be polled. Reading the result of a functional collective waits.
    """
    kind = _kind(operation)
    if kind in _POINT_TO_POINT:
        return tuple("wait" if name == "barrier" else name for name in COMPLETIONS)
    if kind == "all_reduce_sparse" or kind.startswith("functional"):
        return tuple(name for name in COMPLETIONS if name != "output")
    return COMPLETIONS


def writes_without_wait(step: Step) -> bool:
    """Returns whether Gloo's output appears while nobody waits. If not, only hocket's is polled."""
    return step.kind not in _REDUCE_SCATTER


def can_drop(operation: str) -> bool:
    """Only its Work tells the source of a receive. A functional collective returns no Work."""
    return _kind(operation) != "recv_any_source" and not operation.startswith("functional")


def needs_work(step: Step) -> bool:
    """Returns whether Gloo keeps a Work that hocket drops.

    Releasing the Work of a send or receive cancels it silently, unless it has already finished.
    """
    return needs_wait(step)


def returns_at_once(operation: str) -> bool:
    """torch waits for a functional all_gather along another dimension than the first."""
    return operation != "functional_movement.all_gather"


def must_raise(step: Step, world: World) -> bool:
    """Returns whether the step needs a rank that has left."""
    if step.kind in _MESSAGES or step.kind == "leave":
        return step.kind == "departed_peer"
    return not world.is_intact(step.group)


def raises_while_leaving(step: Step) -> bool:
    """Returns whether the step needs data from a rank, so it may start before that rank is gone."""
    kinds = ("all_reduce", "all_gather", "all_gather_single", "barrier")
    return step.operation == "departed_peer.recv" or step.kind in kinds


def waits_to_leave(step: Step, reference: bool) -> bool:
    """Returns whether a rank leaves only after its peers have completed what involves it.

    Closing a socket resets the connection, which can discard the end of a completed send. hocket
    must deliver it unless the rank is killed.
    """
    return reference or step.form == "kill"


def is_deterministic(step: Step, world: World) -> bool:
    """Returns whether Gloo has one outcome for the step after ranks left or groups were destroyed.

    When a rank leaves, only the operations that use a connection to it raise. A survivor that waits
    for another one runs into its timeout, which closes all its connections. So a collective must
    have one survivor, or each must talk to the departed root alone. An any-source receive ignores
    departures, even of all peers. A rank that destroys a group but still refers to it has not left.
    After destroy_process_group, the functions of torch.distributed do not know the group's ranks.
    """
    survivors = world.survivors(step.group)
    if step.kind == "leave":
        return not world.destroyed and step.root in survivors and len(survivors) > 1
    if step.kind == "destroy":
        return not world.departed and not world.is_destroyed(step.group)
    if world.is_destroyed(step.group) and step.form not in _METHODS:
        return False
    if step.kind == "departed_peer":
        return bool(survivors) and step.root not in survivors
    if step.kind in _MESSAGES:
        return len(survivors) > 1 and step.root in survivors
    if world.is_intact(step.group):
        return True
    if step.kind == "objects" or step.kind.startswith("functional") or not all(step.shape):
        return False
    if step.form == "pending":
        return False
    if step.kind in ("gather", "scatter") and step.root not in survivors:
        return bool(survivors)
    return len(survivors) == 1
