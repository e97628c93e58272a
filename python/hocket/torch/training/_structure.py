# SPDX-License-Identifier: Apache-2.0
"""Finds the gradients whose structure low-rank factors would destroy.

A *mask* keeps some entries at zero, and factors would fill them in. Zeros alone are no evidence,
since ReLU gives them too. So a zero counts if the program has a gradient hook on the parameter, or
if the weight is zero too, as after pruning.

A *lookup table* learns each row from a few samples of its own. So its gradient has full rank, and
factors would delay most of it. An output layer that shares the table makes its gradient dense.
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor, nn

# A narrower embedding is a table even if all rows change. A wider one may then be an output layer,
# through F.linear.
_MIN_OUTPUT_WIDTH = 256


def find_tables(module: Any) -> dict[Tensor, bool]:
    """Returns the matrices that may be tables, and whether each is one for certain."""
    tables, of_layers = {}, set()
    for owner in module.modules():
        is_embedding = isinstance(owner, (nn.Embedding, nn.EmbeddingBag))
        for name, parameter in owner.named_parameters(recurse=False):
            if parameter.dim() == 2 and (is_embedding or "weight" not in name):
                tables[parameter] = is_embedding and parameter.shape[1] < _MIN_OUTPUT_WIDTH
            else:
                of_layers.add(parameter)
    return {table: is_certain for table, is_certain in tables.items() if table not in of_layers}


def _has_hook(parameter: Tensor) -> bool:
    tables = parameter._backward_hooks, parameter._post_accumulate_grad_hooks
    modules = (getattr(hook, "__module__", "") for t in tables if t for hook in t.values())
    return any(not str(module).startswith("hocket.") for module in modules)


def _bytes(values: Tensor) -> Tensor:
    """Their amin and amax are much faster than all and any."""
    return values.bool().view(torch.uint8)


def nonzero_rows(matrix: Tensor) -> Tensor:
    return _bytes(matrix).amax(1)


def is_masked(parameter: Tensor, gradient: Tensor, pending: Tensor) -> Tensor | int:
    """Returns 0 or 1, without waiting for a GPU. ``pending`` is the gradient plus its residual."""
    is_free = _bytes(gradient)
    if gradient.is_cpu and is_free.amin():
        return 0
    if not _has_hook(parameter):
        weights = parameter.detach()
        # A bucket has the memory order of a parameter without gaps.
        has_gaps = torch.empty_like(weights, device="meta").stride() != weights.stride()
        weights = weights.flatten() if has_gaps else weights.as_strided([weights.numel()], [1])
        # A gradient of only zeros shows nothing.
        is_free = is_free | _bytes(weights.view_as(gradient)) | (1 - is_free.amax())
    return (nonzero_rows(pending) > is_free.amin(1)).any()  # factors keep a row of zeros
