# SPDX-License-Identifier: Apache-2.0
"""Runs programs in one rank process and reports what the rank observed."""

from __future__ import annotations

import contextlib
import gc
import os
import random
import time
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist
import torch.distributed._functional_collectives as funcol

from differential import gloo_limits, groups, tensors, values
from differential.call import Call
from differential.checkpoints import Checkpoints, poll
from differential.operations import OPERATIONS
from differential.program import UNWAITED, Program, Step, World

# Maps (step index, name) to a digest.
Observations = dict[tuple[int, str], Any]


def _autograd_mode(step: Step) -> Any:
    if step.subclass == "inference":
        return torch.inference_mode()
    return torch.set_grad_enabled(not gloo_limits.needs_no_grad(step))


def _kinds(step: Step, world: World, overlaps: bool) -> set[tuple[str, str]]:
    """Returns what the tally counts about a step, apart from its arguments."""
    first = step.first and step.completion != "sync"
    sparse = step.kind == "all_reduce_sparse"
    raises = gloo_limits.must_raise(step, world)
    kinds = {
        "read after a barrier": step.completion == "barrier",
        "polled output": step.completion == "output",
        "dropped Work": step.drop and step.completion in UNWAITED,
        "root first": first,
        "short message, root first": first and step.short,
        "sparse, root first": first and sparse,
        "overlaps a sparse all_reduce": overlaps,
        "continues after a rank left": bool(world.departed) and not raises,
        "needs a rank that left": raises,
        "work after destroying a subgroup": bool(step.group) and step.group in world.destroyed,
        "work after destroying all groups": () in world.destroyed,
    }
    return {("kind", name) for name, present in kinds.items() if present}


class Interpreter:
    def __init__(
        self, reference: bool, timeout: timedelta, checkpoints: Checkpoints, backend: str
    ) -> None:
        """The `reference` interpreter works around Gloo's limits. Subgroups get `backend`."""
        self._backend = backend
        self._reference = reference
        self._timeout = timeout
        self.checkpoints = checkpoints
        self._rank = dist.get_rank()
        self._world = World(dist.get_world_size())
        self._groups: dict[tuple[int, ...], Any] = {(): dist.group.WORLD}
        self._calls: dict[int, Call] = {}
        self._pending: dict[int, list[Any]] = {}
        self._issued: dict[int, int] = {}  # the checkpoint after the call of a step to be polled
        self._polled: dict[int, list[Any]] = {}  # outputs seen, but possibly still running
        self._expected: Observations | None = None
        self._observations: Observations = {}
        self._exit: Call | None = None

    def run(self, program: Program, expected: Observations | None) -> Observations:
        """Polls outputs until they are as `expected`. Without that, it waits for their Work."""
        self._calls, self._observations, self._expected = {}, {}, expected
        self._world = World(program.ranks)
        for step in program.steps:
            if step.group not in self._groups:
                create = groups.from_store if program.from_stores else groups.derived
                self._groups[step.group] = create(step.group, self._backend, self._timeout)
        if not program.listens or self._reference:
            return self._run_steps(program)
        gets_command = not program.worlds()[-1].departed
        with groups.listening(self._backend, self._timeout, gets_command):
            return self._run_steps(program)

    def _run_steps(self, program: Program) -> Observations:
        for index, step in enumerate(program.steps):
            if step.kind == "leave":
                self._prepare_departure(program, step)
                if step.root == self._rank:
                    return self._leave(step, index)
            else:
                self._step(step, index)
            self._world = self._world.after(step)
            due = [i for i in self._pending if i + program.steps[i].delay <= index]
            self._complete_all(due, step.seed)
        self._complete_all(list(self._pending), program.steps[0].seed)
        self._settle(program)
        self._observe_buffers()
        if self._world.destroyed or self._world.departed:
            self._barrier()
            if self._world.departed:
                dist.destroy_process_group()
            self._release_groups()
        return self._observations

    @contextlib.contextmanager
    def group(self, members: tuple[int, ...], fresh: bool) -> Iterator[Any]:
        """All ranks must call it. A fresh group has made no call yet, and ends with the block."""
        if fresh:
            members = members or self._world.members(())
            group = groups.derived(members, self._backend, self._timeout)
            yield group
            self._barrier()
            dist.destroy_process_group(group)
        else:
            if members not in self._groups:
                self._groups[members] = groups.derived(members, self._backend, self._timeout)
            yield self._groups[members]

    def exit_if_due(self) -> None:
        """Ends the process if the last program says so. Call it after reporting the results."""
        if self._exit:
            OPERATIONS[self._exit.step.operation].start(self._exit)

    def _call(self, step: Step, index: int) -> Call:
        sources = self._calls[step.source].results if step.source in self._calls else []
        call = Call(step, index, self._groups[step.group], self._world, self._reference, sources)
        call.reduces = OPERATIONS[step.operation].reduces
        if self._pending:
            call.features.add(("feature", "overlap"))
        sparse = any(self._calls[i].step.kind == "all_reduce_sparse" for i in self._pending)
        call.features |= _kinds(step, self._world, sparse)
        return call

    def _step(self, step: Step, index: int) -> None:
        if step.source in self._pending:
            self._complete(step.source)
        members = self._world.members(step.group)
        ordered = step.first and step.completion != "sync"
        root = members[step.root]
        if ordered and self._rank != root:
            awaited = [root] if self._rank in members else []
            self.checkpoints.arrive(self._rank, awaited, "return from an asynchronous call")
        if self._rank in members:
            if step.kind == "destroy":
                OPERATIONS[step.operation].start(self._call(step, index))
            elif gloo_limits.must_raise(step, self._world):
                self._expect_error(self._call(step, index))
            else:
                self._start(self._call(step, index))
        if ordered and self._rank == root:
            self.checkpoints.arrive(self._rank)
        if step.completion == "output":
            self._issued[index] = self.checkpoints.arrive(self._rank)

    def _issue(self, call: Call) -> list[Any]:
        with _autograd_mode(call.step):
            started = OPERATIONS[call.step.operation].start(call)
        handles = started if isinstance(started, list) else [started]
        return [handle for handle in handles if handle is not None]

    def _start(self, call: Call) -> None:
        step = call.step
        self._pending[call.index] = self._issue(call)
        self._calls[call.index] = call
        if step.drop and step.completion in UNWAITED:
            call.release_inputs()
            waits = step.completion == "output" and self._expected is None
            if not (waits or (self._reference and gloo_limits.needs_work(step))):
                self._pending[call.index] = []
        if step.completion == "sync":
            self._complete(call.index)

    def _expect_error(self, call: Call) -> None:
        """Runs a step that needs a departed rank. Its tensors are undefined afterwards."""
        if not gloo_limits.raises_while_leaving(call.step):
            self.checkpoints.wait_until_gone(self._world.departed)
        start = time.monotonic()
        try:
            with _autograd_mode(call.step):
                for handle in self._issue(call):
                    handle.wait()
            outcome = "succeeds"
        except RuntimeError:
            timed_out = time.monotonic() - start > 0.9 * self._timeout.total_seconds()
            outcome = "times out" if timed_out else "raises"
        if self._expected is None and outcome != "raises":
            raise AssertionError(f"step {call.index} needs a departed rank, but {outcome}")
        self._observe(call, "outcome", outcome)
        self._observations[call.index, "features"] = sorted(call.features)

    def _prepare_departure(self, program: Program, step: Step) -> None:
        """Completes what involves the leaving rank. Work on other groups stays pending."""
        involved = [i for i in self._pending if step.root in self._calls[i].members]
        self._complete_all(involved, step.seed)
        self._settle(program)
        waits = self._rank == step.root and gloo_limits.waits_to_leave(step, self._reference)
        self.checkpoints.arrive(self._rank, self._world.survivors(()) if waits else [])

    def _leave(self, step: Step, index: int) -> Observations:
        self._observe_buffers()
        self._exit = self._call(step, index)
        if step.form == "destroy":
            self.exit_if_due()
            self._exit = None
            self._release_groups()
        return self._observations

    def _release_groups(self) -> None:
        """Drops all references to destroyed groups. Only that closes Gloo's connections."""
        ended = self._world.destroyed if dist.is_initialized() else set(self._groups)
        self._groups = {key: group for key, group in self._groups.items() if key not in ended}
        self._calls = {}
        gc.collect()

    def _barrier(self) -> None:
        self.checkpoints.arrive(self._rank, self._world.survivors(()))

    def _group_barrier(self, call: Call) -> None:
        if self._world.is_destroyed(call.step.group):
            call.group.barrier().wait()
        else:
            dist.barrier(call.group)

    def _poll_output(self, call: Call, handles: list[Any]) -> None:
        """Reads the outputs until they are as expected, without calling the backend."""
        key, seen = (call.index, "polled outputs"), self._observations
        outputs = [tensors.unwrap(tensor) for tensor in call.written]
        expected = self._expected
        if expected is None or (self._reference and not gloo_limits.writes_without_wait(call.step)):
            self._wait_all(call, handles, "wait")
            handles = []  # a second wait() for a message blocks

        def appeared() -> bool:
            seen[key] = values.digest(outputs)
            return expected is None or seen[key] == expected[key]

        self.checkpoints.wait(call.members, self._issued[call.index], "issue an operation")
        poll(appeared, self.checkpoints.timeout_s / 5)  # peers may be waiting at a checkpoint
        self._polled[call.index] = handles

    def _settle(self, program: Program) -> None:
        """Completes the polled steps, once no rank can be helped by a peer's wait() any more."""
        if any(step.completion == "output" for step in program.steps):
            self._barrier()
        for index in sorted(self._polled):
            call = self._calls[index]
            self._wait_all(call, self._polled.pop(index), "wait")
            if call.step.drop and not OPERATIONS[call.step.operation].point_to_point:
                self._group_barrier(call)
            call.finish()
            self._observe_results(call)

    def _observe_buffers(self) -> None:
        """Finds writes after completion."""
        with torch.inference_mode():  # a later call may hold a copy of an earlier call's result
            for call in reversed(self._calls.values()):
                call.write_back()
        for call in self._calls.values():
            self._observe(call, "final base tensors", [buffer.base for buffer in call.buffers])

    def _complete_all(self, indices: list[int], seed: int) -> None:
        """Completes steps in an order of this rank's own. Barriers must keep the program order."""
        barriers = [i for i in indices if self._calls[i].step.completion == "barrier"]
        others = [i for i in indices if i not in barriers]
        random.Random(f"{seed} {self._rank}").shuffle(others)
        for index in others + barriers:
            self._complete(index)

    def _complete(self, index: int) -> None:
        call, handles = self._calls[index], self._pending.pop(index)
        completion = call.step.completion
        if completion == "output":
            self._poll_output(call, handles)
            return
        if completion == "barrier":
            self._group_barrier(call)
        if self._reference and gloo_limits.needs_wait(call.step):
            completion = "wait"
        call.local_rng.shuffle(handles)
        futures = self._wait_all(call, handles, completion)
        call.finish()
        if completion == "future" and gloo_limits.has_future_value(call.step):
            self._observe(call, "future values", futures)
        self._observe_results(call)
        if completion == "poll":  # a failed operation is also completed; wait() raises its error
            for handle in handles:
                self._wait(handle, "wait")

    def _wait_all(self, call: Call, handles: list[Any], completion: str) -> list[Any]:
        with _autograd_mode(call.step):
            return [self._wait(handle, completion) for handle in handles]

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

    def _observe_results(self, call: Call) -> None:
        self._observations[call.index, "features"] = sorted(call.features)
        self._observe(call, "results", call.results)
        for name, value in call.observed.items():
            self._observe(call, name, value)

    def _observe(self, call: Call, name: str, value: Any) -> None:
        self._observations[call.index, name] = values.digest(value)
