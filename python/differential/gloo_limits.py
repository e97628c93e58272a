# SPDX-License-Identifier: Apache-2.0
"""Where Gloo fails or is silently wrong, as found by experiment with PyTorch 2.13.

More cases have a comment in their operation: the non-root tensors of reduce, AVG of several tensors
per rank, wrapper tensors in the list of scatter, and the order in which any-source receives match.
"""

from __future__ import annotations

from differential.program import SUBCLASSES, Step

FLOATS = ("float32", "float64", "float16", "bfloat16")
INTEGERS = ("int32", "int64", "int8", "uint8", "bool")
COMPLEX = ("complex64", "complex128")
# Gloo's collectives reject these with "Invalid scalar type".
POINT_TO_POINT_ONLY = ("int16", "uint16", "float8_e4m3fn")

_POINT_TO_POINT = {"send_recv", "batch_isend_irecv", "recv_any_source"}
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


def subclasses(operation: str) -> tuple[str, ...]:
    if _kind(operation) == "all_reduce_sparse":
        return ("tensor",)
    # torch cannot convert the result of a functional collective to a plain subclass.
    functional = operation.startswith("functional")
    return tuple(name for name in SUBCLASSES if not (functional and name == "subclass"))


def accepts_empty(operation: str) -> bool:
    """Gloo fails an internal check on an empty any-source receive."""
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
