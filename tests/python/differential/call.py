# SPDX-License-Identifier: Apache-2.0
"""One rank's view of one step: the arguments of its operation, and the results."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any

import torch
import torch.distributed as dist

from differential import gloo_limits, tensors, values
from differential.program import Step, World

Shape = Sequence[int]


class Call:
    def __init__(
        self,
        step: Step,
        index: int,
        group: Any,
        world: World,
        reference: bool,
        sources: list[torch.Tensor],
    ) -> None:
        """Takes inputs out of `sources`, the results of an earlier step, where they fit."""
        self.step = step
        self.index = index
        self.group = group
        self.reference = reference
        self.form = step.form
        self.rank: int = group.rank()
        self.size: int = group.size()
        self.members = world.members(step.group)
        self.survivors = world.survivors(step.group)
        self.root = step.root
        self.global_root = self.global_rank(step.root)
        self.shape = step.shape
        self.dtype = getattr(torch, step.dtype)
        self.op = getattr(dist.ReduceOp, step.op)
        self.async_op = step.completion != "sync"
        self.keywords = {"group": group, "async_op": self.async_op}
        self.shared_rng = random.Random(step.seed)  # all ranks must draw from it alike
        self.local_rng = random.Random(f"{step.seed} {index} {self.rank}")
        self.reduces = False
        self.mixed_dtypes = step.mixed_dtypes and not all(step.shape)
        if self.mixed_dtypes:
            self.dtype = self.other_dtype()

        self.buffers: list[tensors.Buffer] = []
        self.results: list[torch.Tensor] = []  # tensors that later steps may take
        self.written: list[torch.Tensor] = []  # outputs whose final content is defined
        self.observed: dict[str, Any] = {}  # other values to compare
        self.on_completion: list[Callable[[], object]] = []
        self.features: set[tuple[str, str]] = set()  # for the tally

        if self.mixed_dtypes and self.size > 1:
            self.features.add(("kind", "empty with mixed dtypes"))

        self._sources = sources
        self._stages = reference and gloo_limits.needs_contiguous(step)
        self._read_only: set[int] = set()  # positions in self.buffers
        self._staged: list[tuple[torch.Tensor, torch.Tensor]] = []

    def global_rank(self, rank: int) -> int:
        return self.members[rank]

    def other_dtype(self) -> torch.dtype:
        """Returns a dtype that the operation accepts, and that the next rank does not get."""
        names = gloo_limits.empty_dtypes(self.step)
        random.Random(self.step.seed).shuffle(names)
        dtype: torch.dtype = getattr(torch, names[self.rank % len(names)])
        return dtype

    def options(self, kind: Any, **fields: Any) -> Any:
        """Returns the options of a ProcessGroup method."""
        options = kind()
        options.asyncOp = self.async_op
        for name, value in fields.items():
            setattr(options, name, value)
        return options

    def rows(self, count: int) -> Shape:
        """Returns the shape of `count` shares, concatenated."""
        return (count * self.shape[0], *self.shape[1:]) if self.shape else (count,)

    def coalesced_shapes(self) -> list[Shape]:
        extra = self.shared_rng.randrange(3)
        limit = 1 if self.mixed_dtypes else 6
        return [self.rows(1), *((self.shared_rng.randrange(limit),) for _ in range(extra))]

    def content(self, shape: Shape) -> torch.Tensor:
        return self._operands(values.random_bits(shape, self.dtype, self.local_rng))

    def input(self, shape: Shape) -> torch.Tensor:
        """Returns a tensor that the operation only reads."""
        reused = self._reuse(shape)
        return self._allocate(shape, written=False) if reused is None else reused

    def input_of(self, dtype: torch.dtype, shape: Shape) -> torch.Tensor:
        """Returns an input whose dtype is not the step's."""
        usual, self.dtype = self.dtype, dtype
        tensor = self.input(shape)
        self.dtype = usual
        return tensor

    def output(self, shape: Shape) -> torch.Tensor:
        """Returns a tensor that the operation writes, and may read first."""
        reused = self._reuse(shape)
        tensor = self._allocate(shape, written=True) if reused is None else reused
        self.results.append(tensor)
        self.written.append(tensor)
        return tensor

    def inputs(self, count: int) -> list[torch.Tensor]:
        if self.step.adjacent:
            return self._rows_of(self._allocate((count, *self.shape), written=False, plain=True))
        return [self.input(self.shape) for _ in range(count)]

    def outputs(self, count: int) -> list[torch.Tensor]:
        if self.step.adjacent:
            rows = self._rows_of(self._allocate((count, *self.shape), written=True, plain=True))
            self.written += rows
            return rows
        return [self.output(self.shape) for _ in range(count)]

    def aliases(self) -> bool:
        """Returns whether the operation must pass the same memory as input and output."""
        if self.step.alias:
            self.features.add(("feature", "alias"))
        return self.step.alias

    def own_share(self, tensor: torch.Tensor) -> torch.Tensor:
        """Returns a view of this rank's share of a concatenation."""
        rows = tensor.shape[0] // self.size
        return tensors.unwrap(tensor)[self.rank * rows : (self.rank + 1) * rows]

    def discard(self, tensor: torch.Tensor) -> None:
        """Declares the final content of `tensor` undefined. Its surroundings are still compared."""
        self.on_completion.append(tensors.unwrap(tensor).zero_)
        self.written = [other for other in self.written if other is not tensor]

    def release_inputs(self) -> None:
        """Leaves it to the backend to keep the inputs alive."""
        if not self.step.alias:
            self.buffers = [b for i, b in enumerate(self.buffers) if i not in self._read_only]

    def finish(self) -> None:
        """Makes the results final. Call it once, after the operation has completed."""
        with torch.inference_mode():
            for action in self.on_completion:
                action()
            self.write_back()

    def write_back(self) -> None:
        """Updates the strided tensors for which Gloo was given contiguous copies."""
        for view, copy in self._staged:
            view.copy_(copy)

    def _operands(self, bits: torch.Tensor) -> torch.Tensor:
        return values.operands(bits, self.step.op, self.size) if self.reduces else bits

    def _rows_of(self, tensor: torch.Tensor) -> list[torch.Tensor]:
        self.features.add(("feature", "adjacent"))
        return [tensors.wrap(row, self.step.subclass) for row in tensor.unbind()]

    def _allocate(self, shape: Shape, written: bool, plain: bool = False) -> torch.Tensor:
        layouts = self.step.layouts
        layout = layouts[(self.rank + len(self.buffers)) % len(layouts)]
        if layout == "expanded" and (written or self.step.alias):
            layout = "offset"
        buffer = tensors.allocate(self.content(shape), layout, self.local_rng)
        if not written:
            self._read_only.add(len(self.buffers))
        self.buffers.append(buffer)
        self.features.add(("layout", layout))
        tensor = buffer.view
        if self._stages and layout not in ("contiguous", "offset"):
            tensor = self._stage(tensor, write_back=layout != "expanded")
        return tensor if plain else tensors.wrap(tensor, self.step.subclass)

    def _stage(self, view: torch.Tensor, write_back: bool) -> torch.Tensor:
        copy = view.clone(memory_format=torch.contiguous_format)
        if write_back:
            self._staged.append((view, copy))
        return copy

    def _reuse(self, shape: Shape) -> torch.Tensor | None:
        for position, tensor in enumerate(self._sources):
            if tensor.shape == tuple(shape) and tensor.dtype == self.dtype:
                del self._sources[position]
                self.features.add(("feature", "earlier result"))
                plain = tensors.unwrap(tensor)
                if self.reduces:
                    plain.copy_(self._operands(plain).clone())
                if self._stages and plain.stride() != torch.empty(shape).stride():
                    return tensors.wrap(self._stage(plain, write_back=True), self.step.subclass)
                return tensor
        return None
