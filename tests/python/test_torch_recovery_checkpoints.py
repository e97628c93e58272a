# SPDX-License-Identifier: Apache-2.0
"""FaultTolerant: checkpoints on hosts that share no folder, and the data that a restart resumes."""

import collections
import functools
import itertools
import os
import random
import signal
import sys
import warnings
from pathlib import Path

import pytest
from ranks import die, file_barrier, reserved_port, run, say, start, wait_until

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

import training_loop  # noqa: E402
from disturbances import await_set_up, init  # noqa: E402
from test_torch_recovery_state import batch, linear, update, weights, with_sgd  # noqa: E402
from torch.nn.parallel import DistributedDataParallel  # noqa: E402
from torch.utils.data import DataLoader, RandomSampler, WeightedRandomSampler  # noqa: E402

import hocket  # noqa: E402
from hocket.torch import ElasticBatchSampler, FaultTolerant  # noqa: E402
from hocket.torch.recovery import (  # noqa: E402
    _atomic_files,
    _checkpoints,
    _random_state,
    _state_transfer,
)

SAMPLES, BATCH, EPOCHS, STEPS = 13, 4, 3, 12  # the last batch of an epoch has one sample
_numbers = itertools.count()


def job(tmp_path, processes, body, *arguments, lost=()):
    (place := tmp_path / f"job{next(_numbers)}").mkdir(0o700)
    return run(processes, place, body, tmp_path, *arguments, lost=lost)


class Numbers:
    """A loader with a position. It shuffles by epoch."""

    def __init__(self, offset=0):
        self.dataset, self.offset, self.epoch, self.position, self.first = self, offset, 0, 0, 0

    def set_epoch(self, epoch):
        self.epoch = epoch

    def __iter__(self):
        order = random.Random(self.epoch + self.offset).sample(range(SAMPLES), SAMPLES)
        self.position, self.first = self.first, 0
        while samples := order[self.position : self.position + BATCH]:
            self.position += BATCH
            yield {"x": torch.tensor(samples), "names": list(map(str, samples))}

    def state_dict(self):
        return {"position": self.position}

    def load_state_dict(self, state):
        self.first = state["position"]


def loader_of(kind):
    data = [{"x": k} for k in range(SAMPLES)]
    if kind == "stream":
        return Numbers()
    source = WeightedRandomSampler([0, 5] + [1] * 11, SAMPLES) if kind == "weighted" else data
    return DataLoader(data, batch_sampler=ElasticBatchSampler(source, BATCH))


def training_on(rank, processes, place, root, port, kind, hosts, faults):
    """``hosts`` has the disk of each process. Returns the weights, and the uses of each sample."""
    os.environ["HOCKET_HOST_KEY"] = hosts[rank]
    ranks = min(processes, 3)
    init(rank, ranks, place, port, processes - ranks)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    net = linear()
    net.register_buffer("uses", torch.zeros(EPOCHS, SAMPLES))
    model, optimizer = with_sgd(DistributedDataParallel(net))
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9)
    options = {"checkpoint": root / hosts[rank], "checkpoint_every": 2}
    training, steps = FaultTolerant(model, optimizer, scheduler, **options), []
    await_set_up(rank, place)
    try:
        for step, share in training.batches(loader_of(kind), EPOCHS):
            with training:
                steps.append(step)
                if faults.get(step) == rank:
                    die()
                if faults.get(step) == "notice":
                    signal.raise_signal(signal.SIGTERM)
                x = (share["x"][:, None] + torch.arange(4.0).double()).sin() + torch.rand(())
                optimizer.zero_grad()
                (model(x).square().mean() * training.weight).backward()
                optimizer.step()
                scheduler.step()
                uses = share["x"].bincount(minlength=SAMPLES) * bool(training.weight)
                dist.all_reduce(uses)
                net.uses[step // 4] += uses
    except SystemExit:
        return steps
    return steps, weights(model), net.uses.tolist()


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("kind", ["stream", "sampler", "weighted"])
def test_rank_0_is_lost_a_host_joins_and_all_stop(tmp_path, kind):
    def train(hosts, faults, lost=()):
        arguments = reserved_port(), kind, hosts, faults
        return job(tmp_path, len(hosts), training_on, *arguments, lost=lost)

    _, expected, uses = train("zzz", {})[0]
    if kind == "weighted":
        assert all(not row[0] and sum(row) == SAMPLES for row in uses) and uses[0] != uses[1]
    else:
        assert uses == [[1] * SAMPLES] * EPOCHS
    assert train("abcd", {3: 0, 6: "notice"}, lost=(0,))[3][-1] == 6
    assert [len(list(tmp_path.glob(f"{host}/*-step-7.pt"))) for host in "abcd"] == [0, 1, 1, 1]
    for hosts, first in ("ad", 7), ("ea", STEPS):
        for steps, ended, counted in train(hosts, {}):
            assert steps == list(range(first, STEPS)) and counted == uses
            assert ended == pytest.approx(expected, abs=1e-9)
    assert len(list(tmp_path.glob("[ade]/*.pt"))) == 3


def with_habits(rank, ranks, place, root, recipe, last_step):
    def reach(point):
        if (point, loop.step) == ("start", last_step):
            signal.raise_signal(signal.SIGTERM)

    start(rank, ranks, place)
    options = {"checkpoint": root / "run", "checkpoint_every": 3} if last_step else {}
    training_loop.FaultTolerant = functools.partial(FaultTolerant, **options)
    loop = training_loop.Loop(recipe, reach)
    try:
        return loop.run()
    except SystemExit:
        return None


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("seed", range(30))
def test_a_random_loop_resumes_as_if_it_had_not_stopped(tmp_path, seed):
    recipe = training_loop.Recipe.draw(chance := random.Random(seed))
    expected, _ = job(tmp_path, 2, with_habits, recipe, None)
    assert job(tmp_path, 2, with_habits, recipe, chance.randint(1, 6)) == [None, None]
    (ended,) = job(tmp_path, 1, with_habits, recipe, STEPS)
    assert ended == pytest.approx(expected, abs=1e-5, rel=0)


def killed(rank, ranks, place, root, seed):
    """With a seed, one rank kills all at a random line of saving, loading or sending a state."""
    start(rank, ranks, place, seconds=10)
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    folder = root / f"host{rank}"
    training = FaultTolerant(model, optimizer, checkpoint=folder, checkpoint_every=1)
    pids = torch.zeros(ranks, dtype=torch.int64)
    pids[rank] = os.getpid()
    dist.all_reduce(pids)
    lines, steps = itertools.count(-random.Random(seed).randrange(2500)), []
    files = [
        m.__file__ for m in (_checkpoints, _state_transfer, _atomic_files, torch.serialization)
    ]

    def trace(frame, event, _):
        if event == "line" and not next(lines):
            for pid in pids.roll(-1 - rank).tolist():  # itself last
                os.kill(pid, signal.SIGKILL)
        return trace if frame.f_code.co_filename in files else None

    if seed is not None and rank == seed % 2:
        sys.settrace(trace)
    for step in training.steps(STEPS if seed != -1 else 2):
        with training:
            steps.append(step)
            update(model, optimizer, training, step)
    return steps, weights(model)


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", range(50))
def test_a_restart_finds_a_whole_checkpoint_after_a_kill(tmp_path, seed):
    (other := tmp_path / "undisturbed").mkdir()
    _, expected = job(other, 2, killed, None)[0]
    job(tmp_path, 1, killed, -1)  # the second host must get a copy
    assert job(tmp_path, 2, killed, seed, lost=(0, 1)) == [None, None]
    newest = max(int(file.stem.split("-")[-1]) for file in tmp_path.glob("host*/*.pt"))
    for steps, ended in job(tmp_path, 2, killed, None):
        assert steps[0] == newest >= 2 and ended == pytest.approx(expected, abs=1e-9)


def attempt(folder, stop=3, model=None, more=()):
    model, optimizer = with_sgd(DistributedDataParallel(model or linear()))
    training, steps = FaultTolerant(model, optimizer, *more, checkpoint=folder), []
    for step in training.steps(stop):
        with training:
            steps.append(step)
            update(model, optimizer, training, step)
    return steps


class Exploit:
    def __reduce__(self):
        return os.getpid, ()


def refusing(rank, ranks, place, root):
    start(rank, ranks, place)

    def refused(text, folder, **options):
        with pytest.raises(hocket.Invalid, match=text):
            attempt(folder, **options)
        _checkpoints._used.clear()

    own = root / f"host{rank}"
    assert attempt(own) == [0, 1, 2]
    refused("earlier run of this script", own)
    refused("is at step 3", own, stop=2)
    refused("does not fit", own, model=torch.nn.Linear(4, 5).double())
    refused("number of arguments is 2 in the checkpoint", own, more=[linear()])
    refused("cannot use", own / "hocket.lock")
    attempt(root / f"other{rank}")
    _checkpoints._used.clear()
    refused("of another run", root / f"other{rank}" if rank else own)
    if not rank:
        os.truncate(next(own.glob("*.pt")), 100)
    dist.barrier()
    assert attempt(own, 4) == [3]
    _checkpoints._used.clear()
    (file,) = own.glob("*.pt")
    torch.save(Exploit(), file)
    refused("it is not hocket's", own)
    os.truncate(file, 100)
    refused("is damaged", own)
    file_barrier(rank, range(ranks), place + ".ended")


def test_what_cannot_be_resumed_is_refused_on_all_ranks(tmp_path):
    job(tmp_path, 2, refusing)


def competing(rank, _ranks, place, root):
    start(0, 1, f"{place}.{rank}")
    if rank:
        wait_until(place + ".trained")
        with pytest.raises(hocket.Invalid, match="another job is using"):
            attempt(root / "run")
        return say(place + ".refused")
    with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        patch.setattr(torch, "save", lambda *_: Path("/dev/full").write_text("x"))
        assert attempt(root / "run") == [0, 1, 2]
    assert "No space left" in str(caught[-1].message)
    say(place + ".trained")
    wait_until(place + ".refused")


def test_two_live_jobs_never_share_a_run(tmp_path):
    job(tmp_path, 2, competing)


def test_a_slow_disk_lengthens_the_default_interval(tmp_path, monkeypatch):
    clock, checkpoints = [0.0], _checkpoints.Checkpoints(tmp_path, None)
    monkeypatch.setattr(_checkpoints.time, "monotonic", lambda: clock[0])
    for writing, interval in (0, 60), (10, 500):
        with checkpoints.starting_interval(1):
            clock[0] += writing
        clock[0] += interval - 1
        assert not checkpoints.is_due(2)
        clock[0] += 1
        assert checkpoints.is_due(2)


def reading(rank, processes, place, _root, port):
    """The last process has another stream."""
    init(rank, 2, place, port, processes - 2)
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    training = FaultTolerant(model, optimizer, max_ranks=processes)
    await_set_up(rank, place)
    try:
        for step, _ in training.batches(Numbers(rank == processes - 1), 9, stop=5):
            with training:
                update(model, optimizer, training, step)
    except hocket.Invalid as error:
        if processes == 2:
            file_barrier(rank, range(2), place + ".ended")
        return "have another batch than rank 0" in str(error)
    return step


def test_a_stream_that_differs_is_refused(tmp_path):
    assert job(tmp_path, 2, reading, reserved_port()) == [True, True]
    assert job(tmp_path, 3, reading, reserved_port()) == [4, 4, True]


def sharding(rank, ranks, place, _root):
    start(rank, ranks, place)
    training = FaultTolerant(*with_sgd(DistributedDataParallel(linear())))
    tokens = collections.UserDict(ids=batch(0)[:3], lists=[[1], [2, 3], [4]])
    share, labels = training.shard(tokens, [0, 1, 2])
    assert type(share) is type(tokens) and torch.equal(share["ids"], tokens["ids"][labels])
    assert (share["lists"], training.weight) == [([[1], [4]], 4 / 3), ([[2, 3]], 2 / 3)][rank]
    with pytest.raises(hocket.Invalid, match="a single int"):
        training.shard({"ids": [1, 2], "length": 2})
    with pytest.raises(hocket.Invalid, match="RandomSampler cannot be repeated"):
        ElasticBatchSampler(RandomSampler(range(4)), 2)
    dist.barrier()


def test_shard_divides_a_dictionary(tmp_path):
    job(tmp_path, 2, sharding)


def test_the_generator_of_the_models_cuda_device_is_restored(monkeypatch):
    states = {"cuda": 1, "cuda:1": 2}
    monkeypatch.setattr(torch.cuda, "is_initialized", lambda: True)
    monkeypatch.setattr(torch.cuda, "get_rng_state", states.get)
    monkeypatch.setattr(torch.cuda, "set_rng_state", lambda state, at: states.update({at: state}))
    current, other = _random_state.save(), _random_state.save("cuda:1")
    states.clear()
    _random_state.restore(current)
    _random_state.restore(other, "cuda:1")
    assert states == {"cuda": 1, "cuda:1": 2}
