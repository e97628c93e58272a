# SPDX-License-Identifier: Apache-2.0
"""Runs programs in one rank process and reports what the rank observed."""

from __future__ import annotations

import os
import random
import time
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist
import torch.distributed._functional_collectives as funcol

from differential import gloo_limits, values
from differential.call import Call
from differential.operations import OPERATIONS
from differential.program import Program, Step

# Maps (step index, name) to a digest.
Observations = dict[tuple[int, str], Any]


def _autograd_mode(step: Step) -> Any:
    if step.subclass == "inference":
        return torch.inference_mode()
    return torch.set_grad_enabled(not gloo_limits.needs_no_grad(step))


class Interpreter:
    def __init__(self, reference: bool, timeout: timedelta) -> None:
        """The `reference` interpreter works around Gloo's limits."""
        self._reference = reference
        self._timeout = timeout
        self._groups: dict[tuple[int, ...], Any] = {(): dist.group.WORLD}
        self._calls: dict[int, Call] = {}
        self._pending: dict[int, list[Any]] = {}
        self._observations: Observations = {}

    def run(self, program: Program) -> Observations:
        self._calls, self._pending, self._observations = {}, {}, {}
        for step in program.steps:
            if step.group not in self._groups:
                self._groups[step.group] = dist.new_group(list(step.group), self._timeout)
        for index, step in enumerate(program.steps):
            if step.source in self._pending:
                self._complete(step.source)
            if not step.group or dist.get_rank() in step.group:
                self._start(program, index)
            due = [i for i in self._pending if i + program.steps[i].delay <= index]
            self._complete_all(due, step.seed)
        self._complete_all(list(self._pending), program.steps[0].seed)
        # Finds writes after completion. A later call may hold a copy of an earlier call's result.
        with torch.inference_mode():
            for call in reversed(self._calls.values()):
                call.write_back()
        for call in self._calls.values():
            self._observe(call, "final base tensors", [buffer.base for buffer in call.buffers])
        return self._observations

    def _start(self, program: Program, index: int) -> None:
        step = program.steps[index]
        sources = self._calls[step.source].results if step.source in self._calls else []
        call = Call(step, index, self._groups[step.group], self._reference, sources)
        call.reduces = OPERATIONS[step.operation].reduces
        if self._pending:
            call.features.add(("feature", "overlap"))
        with _autograd_mode(step):
            started = OPERATIONS[step.operation].start(call)
        self._calls[index] = call
        handles = started if isinstance(started, list) else [started]
        self._pending[index] = [handle for handle in handles if handle is not None]
        if step.completion == "sync":
            self._complete(index)

    def _complete_all(self, indices: list[int], seed: int) -> None:
        """Completes steps in an order of this rank's own. Barriers must keep the program order."""
        barriers = [i for i in indices if self._calls[i].step.completion == "barrier"]
        others = [i for i in indices if i not in barriers]
        random.Random(f"{seed} {dist.get_rank()}").shuffle(others)
        for index in others + barriers:
            self._complete(index)

    def _complete(self, index: int) -> None:
        call, handles = self._calls[index], self._pending.pop(index)
        completion = call.step.completion
        if completion == "barrier":
            dist.barrier(call.group)
        if self._reference and gloo_limits.needs_wait(call.step):
            completion = "wait"
        call.local_rng.shuffle(handles)
        with _autograd_mode(call.step):
            futures = [self._wait(handle, completion) for handle in handles]
        call.finish()
        if completion == "future" and gloo_limits.has_future_value(call.step):
            self._observe(call, "future values", futures)
        self._observations[index, "features"] = sorted(call.features)
        self._observe(call, "results", call.results)
        for name, value in call.observed.items():
            self._observe(call, name, value)
        if completion == "poll":  # a failed operation is also completed; wait() raises its error
            for handle in handles:
                self._wait(handle, "wait")

    def _wait(self, handle: Any, completion: str) -> Any:
        """Returns the value of the operation's future, if `completion` uses it."""
        if isinstance(handle, torch.Tensor):
            # Otherwise the first use of the tensor waits.
            if completion == "wait" and isinstance(handle, funcol.AsyncCollectiveTensor):
                handle.wait()
        elif completion == "future":
            return (handle.get_future() if isinstance(handle, dist.Work) else handle).wait()
        elif completion == "poll":
            done = handle.is_completed if isinstance(handle, dist.Work) else handle.done
            deadline = time.monotonic() + self._timeout.total_seconds()
            while not done():
                if time.monotonic() > deadline:
                    raise TimeoutError("is_completed() stays False")
                os.sched_yield()
        elif completion != "barrier":
            handle.wait()
        return None

    def _observe(self, call: Call, name: str, value: Any) -> None:
        self._observations[call.index, name] = values.digest(value)
