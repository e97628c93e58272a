# SPDX-License-Identifier: Apache-2.0
"""Local SGD (Stich, ICLR 2019) and DiLoCo (Douillard et al. 2023) for arrays of any library.

Each rank keeps ``start``, the parameters of the last meeting. At a meeting the ranks add up how far
each has moved from there, and the outer optimizer moves ``start`` by the average. src/train does
the same in C, and says more.

A synchronization sends about 100 bytes per rank, then the deltas. A parameter without a gradient
counts as unchanged. A synchronization raises Invalid if ranks have loaded different checkpoints, or
all the same state from between two synchronizations. It also does if the program has replaced the
arrays or parameters by new ones. NumPy's class only warns if the program still refers to the old
arrays, since it may have paused their training.

Pickle NumPy's class together with its arrays, and set its comm after loading.
"""

from __future__ import annotations

import array
import copy
import math
import sys
import warnings
import zlib
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, NamedTuple

from . import _arrays, _errors
from ._comm import Comm
from ._replacement import (
    MIN_WEIGHTS,
    Evidence,
    ReplacementDetector,
    find_partial_load,
    sampled_elements,
    sampled_parameters,
)
from ._state_version import check_version

VERSION = 1  # of state_dict() and of pickles
IDLE_STEPS = 8  # steps without any change of the parameters before a warning
MARKS = 16  # a saved "since" has the detector's marks as its fraction, since keys cannot be added

#: The outer optimizer of DiLoCo: ``LocalSGD(..., every=500, **DILOCO)``.
DILOCO: dict[str, Any] = {"lr": 0.7, "momentum": 0.9, "nesterov": True}


class _Report(NamedTuple):
    """What each rank tells the others before a synchronization. Flags are 0 or 1."""

    steps: float
    since: float
    ended: float
    reassigned: float
    idle_steps: float
    untrained_copy: float
    loaded_hash: float
    start_size: float  # a weighted norm
    values_hash: float


def _hash(sample: list[float]) -> int:
    return 1 + zlib.crc32(array.array("d", sample))


class Meetings(ABC):
    """Counts steps and runs the outer optimizer. Subclasses know the arrays and the group."""

    _detect_replacement = True  # pickles of 0.2 lack it

    def __init__(self, every: int, lr: float, momentum: float, nesterov: bool, warmup: int) -> None:
        if every < 1:
            raise _errors.Invalid(f"LocalSGD: every is {every}: it must be at least 1 step")
        if not 0 < lr < math.inf:
            raise _errors.Invalid(f"LocalSGD: lr is {lr}: it must be greater than 0 (1: averages)")
        if not 0 <= momentum < 1:
            raise _errors.Invalid(
                f"LocalSGD: momentum is {momentum}: it must be at least 0 and less than 1"
            )
        self.every, self.lr, self.momentum = every, lr, momentum
        self.nesterov, self.warmup = nesterov, warmup
        self._steps = 0  # until the last meeting, the same on all ranks
        self._since = 0  # after it, on this rank

    def _begin(self) -> None:
        """All ranks get rank 0's parameters."""
        values = self._values()
        shapes = zlib.crc32(repr([tuple(x.shape) for x in values]).encode())
        mine = {
            "every": self.every,
            "lr": self.lr,
            "momentum": self.momentum,
            "nesterov": self.nesterov,
            "warmup": self.warmup,
            "detect_replacement": self._detect_replacement,
            "the number of parameters": len(values),
            "the shapes of the parameters": shapes,
        }
        told = self._tell([float(v) for v in mine.values()])
        for rank, theirs in enumerate(told):
            for name, a, b in zip(mine, theirs, told[0]):
                if a != b:
                    raise _errors.Invalid(
                        f"LocalSGD: rank {rank} differs from rank 0 in {name}: pass the same on "
                        "all ranks"
                    )
        self._share()
        self._since = 0
        self._restart([self._wide(x) for x in values])
        self._start_detection()

    def _restart(self, start: list[Any]) -> None:
        """Starts the outer optimizer from ``start``, without momentum."""
        self._start = start
        self._velocity = [self._copy(x) for x in self._start] if self.momentum else []
        for x in self._velocity:
            x[...] = 0

    def _start_detection(self, copied: bool = False, marks: int = 0) -> None:
        """Takes the present state as the reference for detecting replaced weights."""
        parameters = self._parameters()
        sampled = sampled_parameters(len(parameters))
        start = self._take([self._like(self._start[i], parameters[i]) for i in sampled])
        sample = self._sample() if self._since else start
        self._detector = ReplacementDetector(self._steps + self._since > 0, marks, start, sample)
        self._copied = copied
        # Identifies weights that were saved between two synchronizations, where ranks differ.
        self._loaded_hash = self._hash_values() if sample != start and not marks & 1 else 0

    def _sample(self, arrays: list[Any] | None = None) -> list[float]:
        arrays = arrays or self._parameters()
        return self._take([arrays[i] for i in sampled_parameters(len(arrays))])

    def _hash_values(self) -> int:
        """Covers all elements, since sparse updates can miss the sample."""
        return _hash([(self._flat_f64(x) ** 2).sum().item() for x in self._parameters()])

    def _is_unrelated(self, values: list[Any]) -> bool:
        """Returns whether other weights of a similar size have taken the place of ``start``."""
        old = new = common = count = 0.0
        for a, b in zip(map(self._flat_f64, self._start), map(self._flat_f64, values)):
            old, new = old + float((a * a).sum()), new + float((b * b).sum())
            common, count = common + float((a * b).sum()), count + len(a)
        is_orthogonal = 16 * common * common < old * min(old, new)  # a step can overshoot zero
        return count >= MIN_WEIGHTS and is_orthogonal and new < 4 * old

    def _marks(self) -> int:
        """Returns what a saved state must record of weights that were replaced."""
        if not (self._since and self._detect_replacement):
            return 0
        detector = copy.deepcopy(self._detector)
        detector.end_outside_of_step(self._sample())
        seen = detector.evidence()
        return bool(seen.replaced) | (seen.load > 0) << 1

    def reset(self) -> None:
        """Restarts from rank 0's present parameters, without outer momentum.

        Call it on all ranks after you have replaced the weights.
        """
        self._begin()

    def step(self) -> bool:
        """Call it after each step of the inner optimizer.

        Returns True if the ranks have met: then all have the same parameters.
        """
        every = 1 if self._steps < self.warmup else self.every
        if self._since < every:  # else a meeting has failed, and is still due
            self._since += 1
            self._detector.end_step(self._sample())
        if self._since < every:
            return False
        self._meet(False)
        return True

    def finish(self) -> None:
        """Ends an epoch, or the training: meets until all ranks have called it.

        So ranks may make different numbers of steps. In the average of a meeting, only ranks count
        that have made a step since the last one.
        """
        self._detector.end_outside_of_step(self._sample())
        while not self._meet(True):
            pass

    def _meet(self, ended: bool) -> bool:
        """Have all ranks ended?"""
        values = self._values()
        mine = self._report(values, ended)
        seen = self._detector.evidence()
        suspect = self._detect_replacement and not mine.reassigned and bool(seen.replaced)
        seen = seen._replace(steps=self._since, unrelated=suspect and self._is_unrelated(values))
        try:
            rows = self._tell([float(x) for x in (*mine, *seen)])
        except _errors.Invalid:
            raise
        except RuntimeError as e:
            e.args = (
                f"{e}. If ranks make different numbers of steps, call LocalSGD.finish() on every "
                "rank after its last one",
            )
            raise
        told = [_Report(*row[: len(mine)]) for row in rows]
        evidence = [Evidence(*row[len(mine) :]) for row in rows]
        self._check_states(told)
        active = sum(report.since > 0 for report in told)
        if self._detect_replacement:
            self._check_loads(told, evidence, active)
        if active:
            if self._detect_replacement:
                self._check(told, evidence)
            if self._detect_replacement and any(own.replaced for own in evidence):
                self._average(values, active)
            else:
                for i, moved in self._moves(values):
                    self._update(i, values[i], moved / active)
            self._steps += int(max(report.since for report in told))
            self._since = self._loaded_hash = 0
            self._detector.next_interval(self._sample())
        return all(report.ended for report in told)

    def _report(self, values: list[Any], ended: bool) -> _Report:
        detector = self._detector
        if (sample := self._sample()) != detector.sample:
            detector.end_step(sample)
        reassigned = self._reassigned()  # counts references, so it precedes `pairs`
        pairs = list(zip(self._start, values))
        reassigned = reassigned or any(x.shape != value.shape for x, value in pairs)
        # Sparse updates can miss the sample, so all elements are compared.
        idle = (
            detector.idle_steps >= self.every
            and not reassigned
            and all((self._like(x, value) == value).all() for x, value in pairs)
        )
        if not idle and detector.idle_steps >= self.every:
            detector.idle_steps, detector.saw_training = 0, True
        return _Report(
            steps=self._steps,
            since=self._since,
            ended=ended,
            reassigned=reassigned,
            idle_steps=detector.idle_steps if idle else 0,
            untrained_copy=idle and self._copied and not detector.saw_training,
            loaded_hash=self._loaded_hash,
            start_size=sum(i * abs(x) for i, x in enumerate(self._sample(self._start), 1)),
            values_hash=self._hash_values() if self._loaded_hash else _hash(sample),
        )

    def _check_states(self, told: list[_Report]) -> None:
        """Raises, on all ranks alike, if their states are not those of one checkpoint."""
        first, remedy = told[0], "load the states of one checkpoint on all ranks, or none"
        for rank, report in enumerate(told):
            if report.steps != first.steps:
                raise _errors.Invalid(
                    f"LocalSGD: rank {rank} goes on from step {report.steps:.0f}, rank 0 from step "
                    f"{first.steps:.0f}: {remedy}"
                )
            # A GPU rounds the outer step differently from a CPU.
            if abs(report.start_size - first.start_size) > 1e-5 * first.start_size:
                raise _errors.Invalid(
                    f"LocalSGD: rank {rank} goes on from other weights than rank 0: {remedy}"
                )

    def _check_loads(self, told: list[_Report], evidence: list[Evidence], active: int) -> None:
        """Raises, on all ranks alike, if the average would mix or lose weights that were loaded."""
        are_equal = all(report.values_hash == told[0].values_hash for report in told)
        if len(told) > 1 and all(0 < r.loaded_hash == told[0].loaded_hash for r in told):
            # Ranks that train on the same data do save the same state.
            if not are_equal or told[0].values_hash == told[0].loaded_hash:
                raise _errors.Invalid(
                    "LocalSGD: all ranks loaded the same state from between two synchronizations, "
                    "so the local steps of other ranks are lost: save under one key or file for "
                    "each rank, or when step() returns True. To continue from this state, call "
                    "LocalSGD.reset() on all ranks"
                )
        found = find_partial_load(evidence)
        # Before finish(), all may have loaded the weights of one rank, which sees no change.
        if found and not (are_equal and active and all(report.ended for report in told)):
            raise _errors.Invalid(
                f"LocalSGD: the weights were replaced on rank {found[0]} but not on rank "
                f"{found[1]}: load them on rank 0, then call LocalSGD.reset() on all ranks. "
                "If this is part of training, pass detect_replacement=False"
            )

    def _check(self, told: list[_Report], evidence: list[Evidence]) -> None:
        """Raises or warns, on all ranks alike, if the weights were changed from outside."""
        for rank, report in enumerate(told):
            if report.reassigned:
                raise _errors.Invalid(
                    f"LocalSGD: the model of rank {rank} has new parameter objects or shapes, as "
                    "after load_state_dict(assign=True) or `w = w - step`: update them in place, "
                    "or create a new LocalSGD on all ranks"
                )
        if all(report.untrained_copy for report in told):
            raise _errors.Invalid(
                "LocalSGD: no rank trains the parameters of this copy: pickle or copy it in one "
                "call with the model, or load its state_dict() into a new LocalSGD"
            )
        if all(report.idle_steps >= IDLE_STEPS for report in told):
            warnings.warn(
                "LocalSGD: its parameters do not change on any rank. If you train other arrays "
                "than those you passed, update them in place or create a new LocalSGD",
                stacklevel=4,
            )
        if replaced := [rank for rank, own in enumerate(evidence) if own.replaced]:
            warnings.warn(
                f"LocalSGD: the weights seem to have been replaced on {len(replaced)} of "
                f"{len(told)} ranks (first: rank {replaced[0]}). Training restarts from the "
                "average of all ranks, without outer momentum. To restart from rank 0's weights, "
                "call LocalSGD.reset() on all ranks after loading them. If this is part of "
                "training, pass detect_replacement=False",
                stacklevel=4,
            )

    def _average(self, values: list[Any], active: int) -> None:
        """Restarts from the average of the active ranks. Sums in f64 are never compressed."""
        start = []
        for value, old in zip(values, self._start):
            total = self._flat_f64(value)
            if not self._since:
                total[...] = 0
            self._sum(total)
            start.append(self._like((total / active).reshape(old.shape), old))
        self._restart(start)
        for value, x in zip(values, start):
            value[...] = self._like(x, value)

    def _moves(self, values: list[Any]) -> list[tuple[int, Any]]:
        """For each parameter, how far all ranks together have moved: one sum for each type.

        Nothing changes before all sums are there.
        """
        types: dict[Any, list[int]] = {}
        for i, x in enumerate(self._start):
            types.setdefault((x.dtype, getattr(x, "device", None)), []).append(i)
        moves = []
        for members in types.values():
            sizes = [math.prod(self._start[i].shape) for i in members]
            whole, at = self._empty(self._start[members[0]], sum(sizes)), 0
            for i, size in zip(members, sizes):
                part = whole[at : at + size].reshape(self._start[i].shape)
                part[...] = self._like(self._start[i], values[i])  # where this rank began
                part -= values[i]
                moves.append((i, part))
                at += size
            self._sum(whole)
        return moves

    def _update(self, i: int, value: Any, moved: Any) -> None:
        """torch.optim.SGD, whose gradient is the average difference."""
        warm = self._steps < self.warmup
        if self.momentum and not warm:
            self._velocity[i] *= self.momentum
            self._velocity[i] += moved
            ahead = self._velocity[i] * self.momentum + moved if self.nesterov else None
            moved = self._velocity[i] if ahead is None else ahead
        self._start[i] -= moved * (1.0 if warm else self.lr)
        value[...] = self._like(self._start[i], value)

    def state_dict(self) -> dict[str, Any]:
        """For a checkpoint of this rank: its parameters, what the outer optimizer knows, and the
        number of steps.
        """
        marks = self._marks()
        return {
            "version": VERSION,
            "steps": self._steps,
            "since": self._since + marks / MARKS if marks else self._since,
            "values": [self._copy(x) for x in self._values()],
            "start": [self._copy(x) for x in self._start],
            "velocity": [self._copy(x) for x in self._velocity],
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """This rank goes on as if there had been no break. All ranks must load.

        Raises Invalid, with nothing changed, if the state belongs to other parameters.
        """
        check_version("LocalSGD.load_state_dict", state, VERSION)
        if "steps" not in state or "since" not in state:
            raise _errors.Invalid(
                "LocalSGD: this state has no step count: pass the result of LocalSGD.state_dict()"
            )
        steps, since = int(state["steps"]), int(state["since"])
        into = {"values": self._values(), "start": self._start, "velocity": self._velocity}
        for name, arrays in into.items():
            theirs = [tuple(x.shape) for x in state.get(name, [])]
            if theirs != [tuple(x.shape) for x in arrays]:
                raise _errors.Invalid(
                    f"LocalSGD: '{name}' of this state does not fit: load it into an object with "
                    "the same parameters, and with momentum if the saved one had it"
                )
        for name, arrays in into.items():
            for x, saved in zip(arrays, state[name]):
                x[...] = saved
        self._steps, self._since = steps, since
        self._start_detection(self._copied, int(state["since"] * MARKS) % MARKS)

    def __getstate__(self) -> dict[str, Any]:
        transient = ("_detector", "_copied", "_loaded_hash")
        lasting = {k: v for k, v in vars(self).items() if k not in transient}
        return {"version": VERSION, "marks": self._marks(), **lasting}

    def __setstate__(self, state: dict[str, Any]) -> None:
        check_version("LocalSGD", state, VERSION)
        vars(self).update({k: v for k, v in state.items() if k not in ("version", "marks")})
        self._start_detection(copied=True, marks=state.get("marks", 0))

    # ---- What differs between libraries

    def _parameters(self) -> list[Any]:
        """Returns the parameters for reading only, in constant time."""
        return self._values()

    def _reassigned(self) -> bool:
        """Returns whether the model is known to have other parameter objects now."""
        return False

    @abstractmethod
    def _take(self, arrays: list[Any]) -> list[float]:
        """Returns the sampled elements of all these arrays."""

    @abstractmethod
    def _flat_f64(self, x: Any) -> Any:
        """Returns a contiguous one-dimensional copy in f64."""

    @abstractmethod
    def _values(self) -> list[Any]:
        """The parameters, to be read and written."""

    @abstractmethod
    def _wide(self, x: Any) -> Any:
        """A copy in f32, of f64 in f64."""

    @abstractmethod
    def _like(self, x: Any, value: Any) -> Any:
        """x, rounded to the type of value."""

    @abstractmethod
    def _copy(self, x: Any) -> Any: ...

    @abstractmethod
    def _empty(self, like: Any, count: int) -> Any: ...

    @abstractmethod
    def _share(self) -> None:
        """All ranks get rank 0's parameters."""

    @abstractmethod
    def _tell(self, mine: Sequence[float]) -> list[list[float]]:
        """Every rank's numbers."""

    @abstractmethod
    def _sum(self, x: Any) -> None:
        """The sum over ranks, in place: all that is large goes through here."""


class LocalSGD(Meetings):
    """Ranks that train by themselves and average their parameters every so many steps.

        outer = hocket.LocalSGD(comm, [w, b], every=64)
        for each step:
            change w and b, without communication
            outer.step()
        outer.finish()                       # all ranks have the same w and b now

    ``arrays``: NumPy arrays of floats, which are written in place; all ranks get rank 0's.
    ``lr``, ``momentum`` and ``nesterov`` belong to the outer optimizer: as they are, it averages,
    and ``**hocket.DILOCO`` makes it DiLoCo. The first ``warmup`` steps are each followed by a plain
    average. docs/guides/local-sgd.md says when this helps.
    ``detect_replacement=False`` counts every change of the weights as training.
    """

    def __init__(
        self,
        comm: Comm,
        arrays: Sequence[Any],
        every: int,
        *,
        lr: float = 1.0,
        momentum: float = 0.0,
        nesterov: bool = False,
        warmup: int = 0,
        detect_replacement: bool = True,
    ) -> None:
        super().__init__(every, lr, momentum, nesterov, warmup)
        self._detect_replacement = bool(detect_replacement)
        self._comm, self._arrays = comm, list(arrays)
        if not self._arrays:
            raise _errors.Invalid("LocalSGD: arrays is empty: pass the parameters")
        for i, x in enumerate(self._arrays):
            kind = getattr(x, "dtype", None)
            if getattr(kind, "kind", "") != "f" or kind.itemsize > 8 or not x.flags.writeable:
                raise _errors.Invalid(
                    f"LocalSGD: arrays[{i}] is no NumPy array of f16, f32 or f64 that can be "
                    "written: leave it out, or pass a copy"
                )
        self._begin()

    @property
    def comm(self) -> Comm:
        """The communicator. A pickle does not contain it: set it after loading."""
        if not hasattr(self, "_comm"):
            raise _errors.Invalid(
                "LocalSGD: a pickle contains no communicator: set the attribute comm after loading"
            )
        return self._comm

    @comm.setter
    def comm(self, comm: Comm) -> None:
        self._comm = comm

    def __getstate__(self) -> dict[str, Any]:
        return {k: v for k, v in super().__getstate__().items() if k != "_comm"}

    def __copy__(self) -> LocalSGD:
        clone = object.__new__(type(self))
        vars(clone).update(vars(self))
        return clone

    def __deepcopy__(self, memo: dict[int, Any]) -> LocalSGD:
        clone = memo[id(self)] = copy.copy(self)  # shares the communicator
        clone.__setstate__(copy.deepcopy(self.__getstate__(), memo))
        return clone

    def _values(self) -> list[Any]:
        return self._arrays

    def _reassigned(self) -> bool:
        """An array that has not changed, and that nothing else refers to, was left behind."""
        alone = next(map(sys.getrefcount, [object()]))
        counts = list(map(sys.getrefcount, self._arrays))
        return self._since >= self.every and any(
            count == alone and x.size and x.base is None and (x == self._like(start, x)).all()
            for count, x, start in zip(counts, self._arrays, self._start)
        )

    def _take(self, arrays: list[Any]) -> list[float]:
        return [v for x in arrays for v in x.flat[sampled_elements(x.size)].ravel().tolist()]

    def _flat_f64(self, x: Any) -> Any:
        return x.astype("f8").ravel()

    def _wide(self, x: Any) -> Any:
        return x.astype("f8" if x.itemsize == 8 else "f4")

    def _like(self, x: Any, value: Any) -> Any:
        return x.astype(value.dtype)

    def _copy(self, x: Any) -> Any:
        return x.copy()

    def _empty(self, like: Any, count: int) -> Any:
        return _arrays.empty(like, (count,))

    def _share(self) -> None:
        for x in self._arrays:
            x[...] = self.comm.broadcast(x.copy())

    def _tell(self, mine: Sequence[float]) -> list[list[float]]:
        told = self.comm.all_gather(array.array("d", mine))
        return [list(told[at : at + len(mine)]) for at in range(0, len(told), len(mine))]

    def _sum(self, x: Any) -> None:
        self.comm.all_reduce(x, out=x)
