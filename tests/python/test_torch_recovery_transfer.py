# SPDX-License-Identifier: Apache-2.0
"""FaultTolerant sends tensors from and into the memory that they have, and copies them lazily."""

import json
import random
import re
import warnings
from pathlib import Path

import pytest
from ranks import die, run, start

import hocket

torch = pytest.importorskip("torch")

from torch import nn  # noqa: E402

from hocket.torch.recovery import _state_transfer  # noqa: E402
from hocket.torch.recovery._default_group import default_backend  # noqa: E402
from hocket.torch.recovery._replica import Replica  # noqa: E402
from hocket.torch.recovery._replica_state import ReplicaState  # noqa: E402
from hocket.torch.recovery._state_transfer import allow_list, deserialize, serialize  # noqa: E402


class Tagged(torch.Tensor):
    pass


def connect(rank, ranks, place):
    start(rank, ranks, place)
    return hocket.Comm(default_backend()._handle)


def all_kinds():
    torch.manual_seed(0)
    base, other = torch.randn(6, 8), torch.randn(4)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        quantized = torch.quantize_per_tensor(base, 0.1, 0, torch.qint8)
    kinds = {
        **{"base": base, "again": base, "transposed": base.t(), "strided": base[1::2, 3:]},
        **{"bits": base.view(torch.int16), "expanded": torch.arange(3).expand(4, 3)},
        "channels last": torch.randn(2, 3, 4, 5).to(memory_format=torch.channels_last),
        **{"empty": torch.zeros(0, 3), "empty view": base[6:], "scalar": torch.tensor(3)},
        **{"bf16": base.bfloat16(), "bool": base > 0, "sparse": base.relu().to_sparse()},
        **{"quantized": quantized, "conjugate": torch.randn(3, dtype=torch.cfloat).conj()},
        **{"parameter": nn.Parameter(torch.randn(2)), "leaf": torch.randn(2).requires_grad_()},
        "several messages": torch.randn((_state_transfer._MESSAGE_BYTES >> 2) + 5),
        **{f"small {i}": torch.randn(i) for i in range(1000)},
    }
    if hasattr(torch.serialization, "safe_globals"):
        kinds.update({"subclass": other.as_subclass(Tagged), "its base": other})
    return kinds


def sending_all_kinds(rank, ranks, place, receivers):
    comm, expected = connect(rank, ranks, place), all_kinds()
    got = _state_transfer.transfer(comm, 1, rank in receivers, all_kinds, Replica([]))
    comm.barrier()
    if rank not in receivers:
        assert got is None
        return
    for name, want in expected.items():
        t = got[name]
        assert (type(t), t.dtype, t.layout) == (type(want), want.dtype, want.layout), name
        assert torch.equal(t.to_dense(), want.to_dense()), name
        assert t.requires_grad == want.requires_grad, name
        assert t.is_sparse or t.stride() == want.stride(), name
    assert got["again"] is got["base"]
    got["base"].zero_()
    assert not any(got[name].any() for name in ("transposed", "strided", "bits"))
    if "subclass" in got:
        assert got["subclass"].data_ptr() == got["its base"].data_ptr()


@pytest.mark.parametrize("receivers", [(2,), (0, 3), (0, 2, 3)])
def test_all_kinds_of_tensors_arrive(tmp_path, receivers):
    run(4, tmp_path, sending_all_kinds, receivers)


class Trainer:
    def __init__(self, seed, width=256, kind=nn.Sequential):
        torch.manual_seed(seed)
        self.model = kind(*(nn.Linear(width, width) for _ in range(4)), nn.BatchNorm1d(width))
        self.optimizer = torch.optim.Adam(self.model.parameters())
        self.replica = Replica([self.model, self.optimizer])
        self.state, self.x = ReplicaState(self.replica), torch.randn(3, width)
        self.replica.snapshot()

    def backward(self):
        self.model(self.x).pow(3).sum().backward()

    def step(self):
        self.optimizer.zero_grad()
        self.backward()
        self.optimizer.step()
        self.replica.snapshot()
        return self

    def tensors(self):
        found = list(self.model.buffers())
        for p in self.model.parameters():
            found += [p, p.grad, *self.optimizer.state[p].values()]
        return found

    def equals(self, other):
        return all(map(torch.equal, self.tensors(), other.tensors()))

    def transfer(self, comm, is_receiver, with_gradients=True):
        arguments = self.state.save, self.replica, with_gradients
        if received := _state_transfer.transfer(comm, 0, is_receiver, *arguments):
            self.state.load(received, with_gradients)
            self.replica.snapshot()


class Resetting(nn.Sequential):
    def load_state_dict(self, state):
        self[0].reset_parameters()
        super().load_state_dict(state)


def receiving(rank, ranks, place, kind):
    comm, root = connect(rank, ranks, place), Trainer(0, kind=kind).step()
    new, lagging, accumulating = (Trainer(rank, kind=kind) for _ in range(3))
    (new if rank else root).transfer(comm, rank == 1)
    lagging.step().transfer(comm, rank == 1)
    own = accumulating.step().model[0].weight.grad.clone()
    accumulating.transfer(comm, rank == 1, with_gradients=False)
    assert torch.equal(accumulating.model[0].weight.grad, own)
    for trainer in (new, lagging) if rank else ():
        assert trainer.equals(root)
        trainer.backward()
        trainer.optimizer.step()
        trainer.replica.roll_back()
        assert trainer.equals(root)


@pytest.mark.parametrize("kind", [nn.Sequential, Resetting])
def test_a_received_state_is_loaded_and_survives_a_rollback(tmp_path, kind):
    run(2, tmp_path, receiving, kind)


def status_bytes(name):
    return int(re.search(rf"{name}:\s*(\d+)", Path("/proc/self/status").read_text())[1]) << 10


def measuring(rank, ranks, place, receivers):
    """Counts resident bytes, and the bytes that PyTorch allocates even if it has them cached."""
    comm, trainer = connect(rank, ranks, place), Trainer(rank, width=1536).step()
    trainer.optimizer.zero_grad()
    if rank in receivers:
        trainer.backward()  # the step that has failed
    trainer.replica.roll_back()
    state_bytes = sum(t.nbytes for t in trainer.tensors())
    with torch.profiler.profile(profile_memory=True) as profile:
        Path("/proc/self/clear_refs").write_text("5")
        before = status_bytes("VmRSS")
        trainer.transfer(comm, rank in receivers)
        resident = status_bytes("VmHWM") - before
    events = profile.profiler.kineto_results.events()
    allocated = sum(max(e.nbytes(), 0) for e in events if e.name() == "[memory]")
    comm.barrier()
    assert allocated < state_bytes / 100 and resident < state_bytes / 3, (allocated, resident)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("receivers", [(1,), (1, 2)])
def test_no_rank_holds_another_copy(tmp_path, receivers):
    run(2 + len(receivers), tmp_path, measuring, receivers)


def losing_the_root(rank, ranks, place):
    comm, trainer = connect(rank, ranks, place), Trainer(rank).step()
    if rank == 0:
        name, left = "send" if ranks == 2 else "broadcast", iter(range(8))
        call = getattr(comm, name)
        setattr(comm, name, lambda *a: die() if next(left, None) is None else call(*a))
        trainer.transfer(comm, False)
    before, roll_back, was_changed = Trainer(rank).step(), trainer.replica.roll_back, []
    trainer.replica.roll_back = lambda: (
        was_changed.append(not trainer.equals(before)),
        roll_back(),
    )
    with pytest.raises(hocket.PeerLost):
        trainer.transfer(comm, True)
    assert trainer.equals(before)
    return was_changed


@pytest.mark.parametrize("ranks", [2, 3])
def test_the_state_stays_whole_if_the_root_dies(tmp_path, ranks):
    results = run(ranks, tmp_path, losing_the_root, lost=(0,))
    assert ranks > 2 or results[1] == [True]  # a broadcast may fail before it has delivered any


ROW = [0, "torch.float32", 0, [2, 3], [3, 1], False, False]
BAD_FIELDS = [
    *((0, 1), (0, -1), (1, "torch.float64"), (1, "torch.qint8"), (1, "load"), (2, 1), (2, -1)),
    *((3, [3, 3]), (3, [2]), (3, [2, -3]), (3, [2, 1.5]), (3, [1 << 61, 1 << 61]), (3, None)),
    *((4, [4, 1]), (4, [-3, 1]), (4, [1 << 64, 1])),
]


def load_row(row):
    data = serialize(torch.ones(2, 3))._replace(rows=[row])
    try:
        return deserialize(data, allow_list(None, Replica([])))
    finally:
        assert data.storages[0].nbytes() == 24


@pytest.mark.parametrize(("field", "value"), BAD_FIELDS)
def test_a_row_that_does_not_fit_its_storage_is_refused(field, value):
    assert load_row(ROW).sum() == 6
    with pytest.raises(hocket.Invalid, match="cannot load the tensors of another rank"):
        load_row([*ROW[:field], value, *ROW[field + 1 :]])


def test_a_mutated_table_is_refused_or_stays_in_bounds():
    draw, storages = random.Random(0), serialize(torch.ones(2, 3)).storages
    for _ in range(3000):
        table = bytearray(json.dumps([[5, 0, 24], [None], [ROW]]).encode())
        for _ in range(draw.randint(1, 2)):
            table[draw.randrange(len(table))] = draw.choice(b'0123456789-.e[],"{ \xff')
        try:
            sizes, _, rows = _state_transfer._parse(table)
            with _state_transfer._parsing():
                tensors = [_state_transfer._tensor_table.rebuild(row, storages) for row in rows]
        except hocket.Invalid:
            continue
        assert min(sizes) >= 0 and storages[0].nbytes() == 24
        assert all(t.as_strided(t.shape, t.stride()).eq(1).all() for t in tensors)


WRITES = [
    lambda g: g.zero_(),
    lambda g: g.data.mul_(2),
    lambda g: g.numpy().fill(1),
    lambda g: g.untyped_storage().fill_(0),
    lambda g: g.t_(),
    lambda g: torch._foreach_zero_([g]),
    lambda g: torch.distributed.all_reduce(g),
    lambda g: hocket.Comm(default_backend()._handle).broadcast(g),
]
ALIASES = [lambda g: g.numpy(), lambda g: g.view(-1).numpy(), lambda g: g[:], lambda g: g.data]


def changing_gradients(rank, ranks, place):
    start(rank, ranks, place)
    trainer = Trainer(rank)
    weight, saved = trainer.model[0].weight, lambda: trainer.replica._gradients[weight]
    for write in WRITES:
        expected = trainer.step().model[0].weight.grad.clone()
        assert torch._C._data_address(saved()) == torch._C._data_address(weight.grad)
        write(weight.grad)
        for _ in range(2):
            trainer.replica.roll_back()
            assert torch.equal(weight.grad, expected)
            trainer.backward()
    for make in ALIASES:
        trainer.optimizer.zero_grad()
        trainer.backward()
        alias, expected = make(weight.grad), weight.grad.clone()
        trainer.replica.snapshot()
        alias[:] = 7
        assert weight.grad.eq(7).all()
        trainer.replica.roll_back()
        assert torch.equal(weight.grad, expected)
    address = weight.grad.data_ptr()
    for _ in range(2):
        trainer.optimizer.zero_grad(set_to_none=False)
        trainer.replica.snapshot()
    assert weight.grad.data_ptr() == address


def test_a_snapshot_shares_a_gradient_until_it_changes(tmp_path):
    run(2, tmp_path, changing_gradients)
