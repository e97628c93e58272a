# SPDX-License-Identifier: Apache-2.0
"""FaultTolerant: a replacement uses the job's settings, and differences are repaired or raised."""

import contextlib
import os
import warnings

import pytest
from ranks import die, file_barrier, reserved_port, run, start

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from disturbances import await_set_up, init  # noqa: E402
from test_torch_recovery_state import linear, update, weights, with_sgd  # noqa: E402
from torch.nn.parallel import DistributedDataParallel  # noqa: E402

import hocket  # noqa: E402
from hocket.torch import FaultTolerant, LocalSGD  # noqa: E402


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
def test_the_settings_of_the_job_win(tmp_path, is_local):
    tmp_path.chmod(0o700)
    original, _, replacement = run(3, tmp_path, scaling, reserved_port(), is_local, lost=(1,))
    assert original == (*replacement[:2], [])
    of_loop, of_optimizer = replacement[2]
    assert "the number of steps is 24, not 12" in of_loop
    assert "Adam's betas is [0.5, 0.99], not [0.25, 0.99]" in of_optimizer


def accumulating(rank, processes, place, port):
    init(rank, 2, place, port, replacements=1)
    model, optimizer = with_sgd(DistributedDataParallel(linear()))
    every, training = 2 // dist.get_world_size(), FaultTolerant(model, optimizer)
    await_set_up(rank, place)
    with pytest.raises(RuntimeError, match="WORLD_SIZE" if rank else "different operations"):
        for step in training.steps(12):
            with training:
                if (rank, step) == (1, 3):
                    die()
                with model.no_sync() if step % every else contextlib.nullcontext():
                    model(torch.ones_like(model.module.weight)).sum().backward()
                if not step % every:
                    optimizer.step()


def test_a_replacement_that_accumulates_over_other_steps_does_not_hang(tmp_path):
    tmp_path.chmod(0o700)
    run(3, tmp_path, accumulating, reserved_port(), lost=(1,))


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


def test_a_difference_is_repaired_once(tmp_path):
    run(3, tmp_path, drifting)


def voting(rank, ranks, place):
    start(rank, ranks, place)
    compare = hocket.torch.diagnosis._checksums.Ranks(dist.group.WORLD).compare
    return [compare([("x", rank > 0)], trusted=originals).ranks for originals in (0, 1, 2)]


def test_replacements_only_break_a_tie_of_the_original_ranks(tmp_path):
    assert run(3, tmp_path, voting)[0] == [[0], [1, 2], [0]]
