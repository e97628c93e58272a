# SPDX-License-Identifier: Apache-2.0
"""FaultTolerant: the set-up of a joining process, growth, and the repair of differences."""

import contextlib
import os
import random
import warnings

import pytest
from ranks import die, file_barrier, reserved_port, run, start

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from disturbances import await_set_up, init  # noqa: E402
from test_torch_recovery_state import linear, update, weights, with_sgd  # noqa: E402
from torch.nn.parallel import DistributedDataParallel  # noqa: E402
from torch.utils.data import DataLoader  # noqa: E402

import hocket  # noqa: E402
from hocket.torch import ElasticBatchSampler, FaultTolerant, LocalSGD  # noqa: E402


@contextlib.contextmanager
def warning_texts():
    texts = []
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        yield texts
    texts += [str(w.message) for w in caught if "FaultTolerant" in str(w.message)]


def scaling(rank, processes, place, port, is_local):
    init(rank, 2, place, port, replacements=1)
    ranks, rates = dist.get_world_size(), []
    model = linear() if is_local else DistributedDataParallel(linear())
    optimizer = torch.optim.Adam(model.parameters(), torch.tensor(0.5))
    group = optimizer.param_groups[0]
    optimizer.register_step_post_hook(lambda *_: rates.append((group["lr"].item(), group["betas"])))
    outer = [LocalSGD(model.parameters(), ranks, lr=ranks / 4)] if is_local else []
    training = FaultTolerant(model, optimizer, *outer)
    await_set_up(rank, place)
    with warning_texts() as texts:
        for step in training.steps(12 * ranks):
            with training:
                if (rank, step) == (1, 3):
                    die()
                group["lr"].fill_(ranks / (100 + step))
                group["betas"] = ranks / 4, 0.99
                update(model, optimizer, training, step)
                for local_sgd in outer:
                    local_sgd.step()
    return weights(model), rates[-18:], texts


@pytest.mark.parametrize("is_local", [False, True])
def test_a_replacement_computes_the_settings_of_the_job(tmp_path, is_local):
    tmp_path.chmod(0o700)
    original, _, replacement = run(3, tmp_path, scaling, reserved_port(), is_local, lost=(1,))
    assert original == replacement and not original[2]


def setting_up(_rank, _ranks, place, name, given, expected):
    os.environ["HOCKET_JOIN"] = "1"
    hocket.torch.replace("gloo")
    start(*given, place, name=name)
    rank, ranks = dist.get_rank(), dist.get_world_size()
    assert (rank, ranks) == expected
    with warnings.catch_warnings():
        warnings.simplefilter("error", UserWarning)
        model = DistributedDataParallel(linear())
        LocalSGD(linear().parameters(), 2)
        dist.barrier()
        with hocket.torch.original():
            group = dist.new_group([0, rank], backend="gloo")
        dist.barrier(group)
        assert (group.rank(), group.size(), dist.new_subgroups(1)[0].size()) == (1, 2, 1)
        assert dist.new_group([0]) == dist.GroupMember.NON_GROUP_MEMBER
    total, alone = torch.tensor([5]), dist.new_group([rank])
    dist.all_reduce(total, group=alone)
    dist.broadcast(total, rank)
    dist.reduce(total, 0)
    dist.gather(total)
    assert total == 5
    hocket.torch.check_replicas(model)
    with torch.no_grad():
        model(x := torch.ones(4).double())
    communicating = DistributedDataParallel(linear())
    communicating.module.register_forward_hook(lambda *_: dist.broadcast(total, 0))
    for call in (
        lambda: dist.all_reduce(total),
        lambda: dist.all_reduce(total, dist.ReduceOp.MAX),
        lambda: dist.reduce(total, rank),
        lambda: dist.broadcast(total, 0),
        lambda: dist.broadcast_object_list(["run"]),
        lambda: dist.all_gather_object([None] * ranks, "own"),
        lambda: communicating(x),
        lambda: model(x).sum().backward(),
        lambda: dist.broadcast_object_list([None]),
        lambda: dist.recv(total, 0),
        lambda: dist.scatter(total),
    ):
        with pytest.raises(hocket.Unsupported, match="cannot receive.*state_dict"):
            call()


@pytest.mark.parametrize(
    "case", [("hocket", (0, 3), (2, 3)), ("gloo", (1, 4), (1, 4)), ("hocket", (0, 1), (1, 2))]
)
def test_a_set_up_needs_no_other_rank_and_is_never_rank_0(tmp_path, case):
    run(1, tmp_path, setting_up, *case)


def differing(rank, processes, place, port, samples):
    """The last process has other arguments, and grows the job."""
    init(rank, 2, place, port, replacements=1)
    random.seed(dist.get_rank())  # the same in the last two
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    data = torch.arange(samples if rank == 2 else 17)
    sampler = ElasticBatchSampler(data, 4 + rank // 2, shuffle=False)
    training, shares = FaultTolerant(model, optimizer, max_ranks=3), {}
    await_set_up(rank, place)
    with warning_texts() as texts:
        try:
            for step, share in training.batches(DataLoader(data, batch_sampler=sampler), 1):
                with training:
                    shares[step] = share.tolist()
                    update(model, optimizer, training, step)
        except hocket.Invalid as error:
            return str(error)
    return shares, random.random(), texts


def test_a_job_grows_and_its_settings_win(tmp_path):
    tmp_path.chmod(0o700)
    shares, draws, texts = zip(*run(3, tmp_path, differing, reserved_port(), 17))
    batches = [sorted(i for share in shares for i in share[step]) for step in range(5)]
    assert sum(batches, []) == list(range(17)) and list(map(len, batches)) == [4, 4, 3, 3, 3]
    assert len(set(draws)) == 3
    assert "batch_size is 4 in the job, not 5" in texts[2][0] and not texts[0]


def test_a_job_continues_without_a_process_that_has_other_data(tmp_path):
    tmp_path.chmod(0o700)
    first, second, error = run(3, tmp_path, differing, reserved_port(), 18)
    assert "length is 17 in the job, not 18" in error
    batches = [sorted(first[0][step] + second[0][step]) for step in range(5)]
    assert sum(batches, []) == list(range(17)) and list(map(len, batches)) == [4, 4, 3, 3, 3]


def misconfigured(rank, processes, place, port, name, value):
    """The last process has another variable or option of DDP."""
    options = {name: value} if rank == 2 else {}
    if name.startswith("HOCKET"):
        os.environ.update(options, HOCKET_HOST_KEY=f"host{rank}")
        hocket.torch.apply_variable()
        options = {}
    init(rank, 2, place, port, replacements=1)
    model, optimizer = with_sgd(DistributedDataParallel(linear(), **options))
    training = FaultTolerant(model, optimizer, max_ranks=3)
    await_set_up(rank, place)
    try:
        for step in training.steps(12):
            with training:
                update(model, optimizer, training, step)
    except hocket.Invalid as error:
        return str(error)
    return dist.get_world_size()


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    "name, value",
    [
        ("HOCKET_GRADIENT_WIRE", "lowrank"),
        ("HOCKET_WIRE", "fp8"),
        ("HOCKET_CHECK_REPLICAS", "off"),
        ("find_unused_parameters", True),
    ],
)
def test_a_job_continues_without_a_process_that_has_other_settings(tmp_path, name, value):
    tmp_path.chmod(0o700)
    *sizes, error = run(3, tmp_path, misconfigured, reserved_port(), name, value)
    assert sizes == [2, 2] and name in error and f"in the job, not {value}" in error


def starting(rank, ranks, place):
    start(rank, ranks, place)
    training = FaultTolerant(*with_sgd(DistributedDataParallel(linear())))
    with pytest.raises(hocket.Invalid, match=r"start=\[0, 5\]"):
        next(training.steps(9, start=5 * rank))
    file_barrier(rank, range(ranks), place + ".ended")


def test_ranks_that_start_at_different_steps_are_refused(tmp_path):
    run(2, tmp_path, starting)


def drifting(rank, ranks, place):
    start(rank, ranks, place)

    def train(bad_steps, of_copy=False, **options):
        model, optimizer = with_sgd(DistributedDataParallel(linear()))
        average = linear()
        training = FaultTolerant(model, optimizer, average, **options)
        with warning_texts() as texts:
            for step in training.steps(25):
                with training:
                    update(model, optimizer, training, step)
                    if not rank and step in bad_steps:
                        (average if of_copy else model.module).bias.data += 1
        ends = [None] * ranks
        dist.all_gather_object(ends, weights(model) + weights(average))
        return ends[0] == ends[1] == ends[2], texts

    for step, every, when in ((3, 1, "step 10"), (13, 7, "step 20"), (24, 1, "the last step")):
        is_equal, (text,) = train([step], snapshot_every=every)
        assert is_equal and f"{when}, ranks [0] differed from rank 1 in module.bias" in text
    with pytest.raises(hocket.Mismatch, match=r"step 20, ranks \[0\] differ from rank 1 again"):
        train([3, 13])
    is_equal, texts = train(range(25), of_copy=True)
    assert not is_equal and len(texts) == 2 and "They keep their values" in texts[0]
    os.environ["HOCKET_CHECK_REPLICAS"] = "off"
    assert train([3, 13]) == (False, [])
    file_barrier(rank, range(ranks), place + ".ended")


@pytest.mark.slow
def test_a_difference_is_repaired_once(tmp_path):
    run(3, tmp_path, drifting)


def voting(rank, ranks, place):
    start(rank, ranks, place)
    compare = hocket.torch.diagnosis._checksums.Ranks(dist.group.WORLD).compare
    return [compare([("x", rank > 0)], trusted=originals).ranks for originals in (0, 1, 2)]


def test_replacements_only_break_a_tie_of_the_original_ranks(tmp_path):
    assert run(3, tmp_path, voting)[0] == [[0], [1, 2], [0]]
