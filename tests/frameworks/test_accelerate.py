# SPDX-License-Identifier: Apache-2.0
"""An Accelerate loop in FaultTolerant follows the ranks as they die, leave and join."""

import os
import signal
import sys
from pathlib import Path

import accelerate
import pytest
import torch
import torch._dynamo  # each optimizer would import it
import torch.distributed as dist
import transformers
from torch import nn
from torch.utils.data import DataLoader

import hocket.torch

sys.path.insert(0, str(Path(__file__).parents[1] / "python"))

from disturbances import _await_replacement, await_set_up  # noqa: E402
from ranks import die, file_barrier, reserved_port, run, wait_until  # noqa: E402

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
TEXTS = ["a fine film", "a dull film", "we loved it", "we hated it", "great fun", "very bad"]
STEPS = 12


def start(rank, ranks, place, port, joins=False, **options):
    """A process beyond ``ranks`` joins, as rank 0 of its variables."""
    os.environ.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=str(port), WORLD_SIZE=str(ranks))
    if joins:
        os.environ["HOCKET_JOIN_DIR"] = str(Path(place).parent)
        if rank < ranks:
            _await_replacement(place)
        else:
            wait_until(place + ".respawn")
            os.environ.update(HOCKET_JOIN="1", RANK="0")
    torch.set_num_threads(1)
    hocket.torch.replace("gloo")
    return accelerate.Accelerator(cpu=True, **options)


def linear(accelerator):
    torch.manual_seed(0)
    model = nn.Linear(4, 4).double()
    optimizer = torch.optim.SGD(model.parameters(), 0.1, momentum=0.9)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.95)
    return accelerator.prepare(model, optimizer, scheduler)


def check_ranks(accelerator, rank, loader):
    index, size = dist.get_rank(), dist.get_world_size()
    assert (accelerator.process_index, accelerator.num_processes) == (index, size)
    assert accelerator.is_main_process == (index == 0)
    assert accelerator.reduce(torch.tensor(float(index)), "mean") == (size - 1) / 2
    hosts = accelerator.gather(torch.tensor([rank % 2])).tolist()
    assert len(hosts) == size
    assert accelerator.is_local_main_process == (hosts.index(rank % 2) == index)
    with torch.no_grad():
        seen = [accelerator.gather_for_metrics(batch) for batch in loader]
    assert torch.cat(seen).tolist() == list(range(13))
    return size


def changing(rank, processes, place, port, deaths):
    os.environ.update(HOCKET_HOST_KEY=f"host{rank % 2}", LOCAL_RANK=str(rank // 2))
    accelerator = start(rank, 3, place, port, bool(deaths), gradient_accumulation_steps=2)
    assert accelerator.is_main_process == (rank == 0) and accelerator.num_processes == 3
    model, optimizer, scheduler = linear(accelerator)
    loader, sizes = accelerator.prepare(DataLoader(range(13), 2)), set()
    accelerator.wait_for_everyone()
    training = hocket.torch.FaultTolerant(model, optimizer)
    await_set_up(rank, place)
    for step in training.steps(STEPS):
        with training:
            x = torch.randn(7, 4, generator=torch.Generator().manual_seed(step)).double()
            with accelerator.accumulate(model):
                accelerator.backward(model(training.shard(x)).square().mean() * training.weight)
                if (rank, step) in deaths:
                    die()
                optimizer.step()
                scheduler.step()
                optimizer.zero_grad()
            sizes.add(check_ranks(accelerator, rank, loader))
    check_ranks(accelerator, rank, loader)
    accelerator.save(accelerator.unwrap_model(model).state_dict(), f"{place}.{rank}.pt")
    accelerator.end_training()
    return sizes


def saved(folder):
    (file,) = folder.glob("*.pt")
    return torch.load(file)


def test_a_loop_follows_deaths_and_a_join(tmp_path):
    tmp_path.chmod(0o700)
    (tmp_path / "undisturbed").mkdir()
    run(3, tmp_path / "undisturbed", changing, reserved_port(), ())
    results = run(4, tmp_path, changing, reserved_port(), ((0, 2), (1, 7)), lost=(0, 1))
    assert results[2:] == [{2, 3}] * 2
    torch.testing.assert_close(saved(tmp_path), saved(tmp_path / "undisturbed"), rtol=0, atol=1e-9)


def refusing(rank, ranks, place, port):
    configuration = accelerate.DataLoaderConfiguration(split_batches=True)
    accelerator = start(rank, ranks, place, port, dataloader_config=configuration)
    model, optimizer, _ = linear(accelerator)
    loader = accelerator.prepare(DataLoader(range(12), 3))
    training = hocket.torch.FaultTolerant(model, optimizer)
    with pytest.raises(hocket.Invalid, match=r"do not pass it to accelerator.prepare\(\)"):
        training.batches(loader, 1)
    with pytest.raises(hocket.Invalid, match=r"prepare\(\) would skip or repeat samples"):
        for _ in training.steps(2):
            with training:
                next(iter(loader))
    training = hocket.torch.FaultTolerant(model, optimizer)
    file_barrier(rank, range(ranks), place + ".refused")
    with pytest.raises(hocket.Invalid, match="cannot be divided among the present ranks"):
        for _ in training.steps(2):
            with training, torch.no_grad():
                die() if rank == 2 else dist.barrier()
                list(loader)


def test_loaders_that_cannot_follow_are_refused(tmp_path):
    run(3, tmp_path, refusing, reserved_port(), lost=(2,))


def fine_tuning(rank, ranks, place, port, is_disturbed):
    accelerator = start(rank, ranks, place, port)
    torch.manual_seed(0)
    model = transformers.AutoModelForSequenceClassification.from_pretrained(
        MODEL, hidden_dropout_prob=0.0, attention_probs_dropout_prob=0.0
    ).train()
    tokens = transformers.AutoTokenizer.from_pretrained(MODEL)(TEXTS, padding=True)
    inputs = [torch.tensor(tokens[name]) for name in ("input_ids", "attention_mask")]
    model, optimizer = accelerator.prepare(model, torch.optim.SGD(model.parameters(), 0.05, 0.9))
    training, steps = hocket.torch.FaultTolerant(model, optimizer), []
    await_set_up(rank, place)
    try:
        for step in training.steps(6):
            with training:
                steps.append(step)
                if is_disturbed and (rank, step) == (0, 1):
                    die()
                if is_disturbed and (rank, step) == (1, 3):
                    signal.raise_signal(signal.SIGTERM)
                ids, mask, labels = training.shard(*inputs, torch.arange(len(TEXTS)) % 2)
                accelerator.backward(model(ids, mask, labels=labels).loss * training.weight)
                optimizer.step()
                optimizer.zero_grad()
    except SystemExit:
        return steps
    accelerator.save(accelerator.unwrap_model(model).state_dict(), f"{place}.{rank}.pt")
    accelerator.end_training()
    return steps


def test_a_pretrained_model_survives_a_kill_of_rank_0_and_a_notice(tmp_path):
    (tmp_path / "undisturbed").mkdir()
    run(2, tmp_path / "undisturbed", fine_tuning, reserved_port(), False)
    _, leaver, last = run(3, tmp_path, fine_tuning, reserved_port(), True, lost=(0,))
    assert leaver[-2:] == [2, 3] and last[-4:] == [2, 3, 4, 5]
    torch.testing.assert_close(saved(tmp_path), saved(tmp_path / "undisturbed"), rtol=0, atol=1e-4)
