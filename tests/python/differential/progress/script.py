# SPDX-License-Identifier: Apache-2.0
"""A program as lines of Python for each thread of each rank. What is printed is what runs."""

from __future__ import annotations

import contextlib
import threading
from dataclasses import dataclass
from typing import Any

import torch
import torch.distributed as dist

from differential import values
from differential.interpreter import Interpreter


@dataclass(frozen=True)
class Script:
    name: str
    ranks: int
    groups: dict[str, tuple[int, ...]]  # the default group has no members here
    fresh: bool  # the groups are new
    racy: bool  # the values are undefined
    tensors: list[dict[str, tuple[int, ...]]]  # by rank: the shape of each variable
    lines: dict[tuple[int, int], list[str]]  # by rank and thread

    def __str__(self) -> str:
        text = [f"groups={self.groups}, fresh={self.fresh}, racy={self.racy}"]
        for (rank, thread), lines in sorted(self.lines.items()):
            shapes = "" if thread else f" int64 tensors {self.tensors[rank]}"
            text += [f"rank {rank}, thread {thread}:{shapes}", *(f"    {line}" for line in lines)]
        return "\n".join(text)

    def __call__(self, interpreter: Interpreter, gloo: list[Any] | None) -> dict[str, Any]:
        """Returns the digests of the rank's tensors, or else its threads' errors."""
        rank = dist.get_rank()
        generator = torch.Generator().manual_seed(rank)
        tensors = {
            name: torch.randint(1 << 40, shape, generator=generator)
            for name, shape in self.tensors[rank].items()
        }
        scope = {**vars(dist), **tensors, "token": lambda: torch.zeros(1)}
        errors: list[str] = []

        def run(thread: int) -> None:
            line = ""
            try:
                for line in self.lines.get((rank, thread), []):
                    exec(line, scope)
            except RuntimeError as error:
                errors.append(f"rank {rank}, thread {thread}, in `{line}`: {error!s:.300}")

        with contextlib.ExitStack() as stack:
            for name, members in self.groups.items():
                scope[name] = stack.enter_context(interpreter.group(members, self.fresh))
            second = threading.Thread(target=run, args=(1,))
            second.start()
            run(0)
            second.join()
            if errors:
                stack.pop_all()  # the ranks are stopped instead
                return {"errors": errors}
        return {} if self.racy else {name: values.digest(x) for name, x in tensors.items()}

    def applies(self, gloo: list[Any]) -> bool:
        return True

    def difference(self, gloo: list[Any], actual: list[Any]) -> str:
        return "\n".join(
            f"rank {rank}, {name}:\n  Gloo: {digest:.150}\n  here: {actual[rank][name]:.150}"
            for rank, digests in enumerate(gloo)
            for name, digest in digests.items()
            if digest != actual[rank][name]
        )
