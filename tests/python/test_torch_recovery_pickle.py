# SPDX-License-Identifier: Apache-2.0
"""FaultTolerant loads from another rank only what its own state allows."""

import argparse
import dataclasses
import datetime
import enum
import functools
import math
import operator
import os
import pickle
import random
import re
import subprocess
import sys
import typing
from collections import Counter, OrderedDict, defaultdict, deque
from pathlib import Path
from types import SimpleNamespace

import numpy
import pytest
from ranks import run, start

import hocket

torch = pytest.importorskip("torch")

from torch import nn  # noqa: E402
from torch.nn.parallel import DistributedDataParallel  # noqa: E402

from hocket.torch import FaultTolerant  # noqa: E402
from hocket.torch.recovery._replica import Replica  # noqa: E402
from hocket.torch.recovery._state_transfer import (  # noqa: E402
    allow_list,
    check,
    deserialize,
    serialize,
)


class Holder:
    def __init__(self, value):
        self.value = value

    def state_dict(self):
        return {"value": self.value}

    def load_state_dict(self, state):
        self.value = state["value"]


class Phase(enum.Enum):
    WARM_UP, DECAY = range(2)


@dataclasses.dataclass(frozen=True)
class Best:
    loss: float
    phase: Phase = Phase.DECAY


class Point(typing.NamedTuple):
    step: int


class Options(dict):
    """Refers to its parent and to types, as OmegaConf's nodes do."""

    def __init__(self):
        self.kinds = typing.Any, typing.Optional[int], type(None)
        self["child"] = SimpleNamespace(parent=self)


class Schedule:
    def __init__(self):
        self.anneal = self.cosine

    def cosine(self, x):
        return math.cos(x)

    @staticmethod
    def linear(x):
        return x


class Tagged(torch.Tensor):
    pass


class Call:
    def __init__(self, function, *arguments):
        self.reduced = function, arguments

    def __reduce__(self):
        return self.reduced


def create(path):
    Path(path).touch()


@dataclasses.dataclass
class Log:
    path: Path

    def __setstate__(self, state):
        create(state["path"])


def with_attribute(value):
    tensor = torch.ones(1)
    tensor.note = value
    return tensor


def transfer(value, own):
    holder = Holder(own)
    check(replica := Replica([holder]))
    return deserialize(serialize(value), allow_list(holder.state_dict(), replica))


def assert_equal(got, expected):
    """A second round trip makes the pickles share the same strings."""
    pickles = (serialize(pickle.loads(pickle.dumps(value))) for value in (got, expected))
    sizes = {tuple(map(len, data.buffers(is_written=False))) for data in pickles}
    assert type(got) is type(expected) and len(sizes) == 1
    assert re.sub(r"0x\w+", "", repr(got)) == re.sub(r"0x\w+", "", repr(expected))


GAINED_LATER = [
    argparse.Namespace(out=Path("/out"), sizes=range(3), dtype=torch.bfloat16),
    [Best(0.5), Point(3), Phase.WARM_UP],
    [defaultdict(list, a=[1]), Counter("aab"), OrderedDict(a=1), deque([1], 2), frozenset([1])],
    [datetime.datetime(2020, 1, 1, tzinfo=datetime.timezone.utc), datetime.timedelta(1), 1 << 4000],
    [
        numpy.arange(3),
        numpy.float32(1),
        numpy.array(["a"]),
        numpy.random.RandomState(1).get_state(),
    ],
    [numpy.random.default_rng(1), numpy.random.RandomState(1), random.Random(1)],
    [torch.ones(2).to_sparse(), torch.Size([1]), torch.device("cpu"), bytearray(b"a"), b"a"],
]
IN_OWN_STATE = [
    Options(),
    Schedule(),
    [Schedule.linear, math.cos, operator.lt, torch.relu, nn.functional.gelu, numpy.mean, nn.GELU],
    argparse.Namespace(func=create, rate=functools.partial(max, 1)),
    numpy.random.Generator(numpy.random.Philox(1)),
]
if hasattr(torch.serialization, "safe_globals"):
    IN_OWN_STATE += [torch.ones(1).as_subclass(Tagged), with_attribute(Best(1))]


@pytest.mark.parametrize("value", GAINED_LATER)
def test_common_types_reach_a_rank_whose_state_is_empty(value):
    assert_equal(transfer(value, None), value)


@pytest.mark.parametrize("value", IN_OWN_STATE)
def test_other_types_need_the_own_state(value):
    assert_equal(transfer(value, value), value)
    if not hasattr(value, "note"):
        with pytest.raises(hocket.Invalid, match=r"another rank .*add_safe_globals"):
            transfer(value, argparse.Namespace())


def test_the_classes_beside_an_optimizer_are_allowed():
    class Optimizer:
        param_groups = ()

    allowed = allow_list({}, Replica([Optimizer()]))
    assert type(deserialize(serialize(Holder(1)), allowed)) is Holder


OWN = [*IN_OWN_STATE, subprocess.Popen, Path()]
ATTACKS = {
    "function": lambda path: Call(os.mkdir, path),
    "method of an own class": lambda path: Call(Path.touch, path),
    "bound method": lambda path: Call(path.touch),
    "own function": lambda path: Call(create, path),
    "own class without instances": lambda path: Call(subprocess.Popen, ["touch", path]),
    "attribute": lambda path: Call(getattr, create, "__globals__"),
    "attribute of a method's owner": lambda path: Call(getattr, Schedule(), "__class__"),
    "new class": lambda path: Call(type, "Class", (), {}),
    "subscript": lambda path: Call(operator.getitem, {1: 2}, 1),
    "dataclass with code": Log,
    "nested pickle": lambda path: Call(torch.storage._load_from_bytes, b""),
    "in a tensor": lambda path: with_attribute(Call(create, path)),
    "attribute in a tensor": lambda path: with_attribute(Call(getattr, Schedule(), "__class__")),
}


@pytest.mark.parametrize("name", ATTACKS)
def test_no_other_code_runs(name, tmp_path):
    with pytest.raises(hocket.Invalid, match=r"another rank .*add_safe_globals"):
        transfer(ATTACKS[name](tmp_path / "made"), OWN)
    assert not (tmp_path / "made").exists()


@pytest.mark.parametrize(
    "text",
    [
        "cthis\nd\n.",
        f"(VPATH\ni{__name__}\ncreate\n.",
        f"(c{__name__}\ncreate\nVPATH\no.",
        f"c{__name__}\nSchedule\n(N(Vcosine\nNdtb.",
    ],
)
def test_other_opcodes_import_call_and_change_nothing(text, tmp_path):
    pickled = memoryview(text.replace("PATH", str(tmp_path / "made")).encode())
    with pytest.raises(hocket.Invalid, match="another rank"):
        deserialize(serialize(None)._replace(pickled=pickled), allow_list(OWN, Replica([])))
    assert "this" not in sys.modules and not (tmp_path / "made").exists() and Schedule.cosine


@pytest.mark.skipif(not hasattr(torch.serialization, "safe_globals"), reason="needs PyTorch 2.5")
def test_safe_globals_are_allowed_and_stay_unchanged(tmp_path):
    with torch.serialization.safe_globals([create, Schedule]):
        before = set(torch.serialization.get_safe_globals())
        transfer(Call(create, tmp_path / "made"), Schedule())
        assert set(torch.serialization.get_safe_globals()) == before
    assert (tmp_path / "made").exists()


def training(rank, ranks, place):
    start(rank, ranks, place)
    made, model = Path(place, "made"), DistributedDataParallel(nn.Linear(2, 1))
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for value, cause in (Call(create, made), "calls .*create"), (os.system, "posix.system"):
        pattern = rf"rank {rank}: .*Holder.state_dict\(\) \(argument 3\).*{cause}.*add_safe_globals"
        with pytest.raises(hocket.Invalid, match=pattern):
            FaultTolerant(model, optimizer, Holder(value))
    holder = Holder(None if rank else Best(0.5))
    loop = FaultTolerant(model, optimizer, holder, Holder(argparse.Namespace(func=create)))
    with pytest.warns(UserWarning, match="They have taken its state"):
        for _ in loop.steps(1):
            with loop:
                model(torch.ones(2)).backward()
                optimizer.step()
                model.module.bias.data += rank
    assert holder.value == Best(0.5) and not made.exists()


def test_a_job_is_refused_at_construction_or_transfers_its_state(tmp_path):
    run(2, tmp_path, training)
