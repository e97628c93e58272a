# SPDX-License-Identifier: Apache-2.0
"""What checkpoint_on_failure does under any trainer. tests/frameworks has the real ones."""

from __future__ import annotations

import itertools
import json
import os
import re
import signal
import subprocess
from pathlib import Path
from typing import Any

import pytest
import ranks
import torch
from torch import nn
from torch.distributed.optim import ZeroRedundancyOptimizer
from torch.nn.parallel import DistributedDataParallel

import hocket.torch
from hocket.torch.trainers import _record
from hocket.torch.trainers._record import Checkpoint, Record
from hocket.torch.trainers._run import Run


class SimpleRun(Run):
    def save(self, is_writer: bool) -> Checkpoint | None:
        if not is_writer:
            return None
        file = self.record.folder.parent / f"{self.step}.pt"
        _record.write_whole(file, lambda path: torch.save(self._model.state_dict(), path))
        return Checkpoint(str(file), self.step, self.ranks)


def _train(rank: int, size: int, place: str, number: int) -> Any:
    ranks.start(rank, size, f"{place}{size}")
    model = DistributedDataParallel(nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2)))
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    run = SimpleRun(os.path.dirname(place), model.module, None)
    with pytest.raises(SystemExit) as stop, run:
        run.start(model, [optimizer])
        for step in range(10):
            run.begin_step()
            loss = model(torch.randn(4, 2)).sum()
            torch.distributed.barrier()  # all ranks have ended the previous step
            if (rank, step) == (0, 3):
                os.kill(os.getpid(), number)
            loss.backward()
            optimizer.step()
            run.end_step(step + 1)
    return stop.value.code


@pytest.mark.parametrize(("number", "step"), [(signal.SIGKILL, 3), (signal.SIGTERM, 4)])
def test_one_survivor_saves_the_last_whole_step(number: int, step: int, tmp_path: Path) -> None:
    codes = ranks.run(3, tmp_path, _train, number, lost=(0,))
    assert codes == [None if number == signal.SIGKILL else 75, 75, 75]
    (file,) = tmp_path.glob("*.pt")
    assert file.name == f"{step}.pt" and torch.load(file)["1.num_batches_tracked"] == step


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(
    ("number", "cause"),
    [(signal.SIGKILL, r"rank 0 \(.*\) died"), (signal.SIGTERM, "aborted by rank 0 .*SIGTERM")],
)
def test_a_restart_continues_the_history(number, cause, tmp_path, build, monkeypatch) -> None:
    monkeypatch.setenv("HOCKET_FLIGHT_RECORDER", str(tmp_path))

    def hocket(*arguments: str) -> str:
        return subprocess.check_output([build / "bin/hocket", *arguments], text=True)

    ranks.run(3, tmp_path, _train, number, lost=(0,))
    (first,) = json.loads(hocket("why", "--json"))["jobs"]
    assert re.match(f"The ranks have stopped for a restart: {cause}", first["summary"])
    assert first["state"] == "failed" and not first["culprits"]

    assert ranks.run(2, tmp_path, _train, signal.SIGTERM) == [75, 75]
    (second,) = json.loads(hocket("why", "--list", "--json"))["jobs"]
    assert second["job"] == first["job"] and " aborted" in second["summary"]
    stop = ["failure", "recovery", "stop"]
    assert [e["event"] for e in second["history"]] == ["start", *stop, "recovery", *stop, "end"]
    assert re.match("2 ranks on 1 host, restarted at step [34]", second["history"][4]["text"])
    assert re.findall(r"ranks_expected\{.*\} (.*)", hocket("top", "--prometheus")) == ["3"]


def _start_sharded(rank: int, size: int, place: str) -> None:
    ranks.start(rank, size, place)
    model = DistributedDataParallel(nn.Linear(2, 2))
    optimizer = ZeroRedundancyOptimizer(model.parameters(), torch.optim.SGD, lr=0.1)
    with pytest.raises(hocket.Unsupported, match=f"rank {rank}: .*shards the state.*use DDP"):
        SimpleRun(os.path.dirname(place), model, None).start(model, [optimizer])
    ranks.stop()


def test_refusals(tmp_path: Path) -> None:
    ranks.run(2, tmp_path, _start_sharded)
    with pytest.raises(hocket.Invalid, match="trainer has type Linear: pass a Trainer"):
        hocket.torch.checkpoint_on_failure(nn.Linear(1, 1))


def test_which_checkpoint_resumes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_record, "_calls", itertools.repeat(0))

    def record(requested: object, features: int = 1) -> Record:
        return Record(str(tmp_path), nn.Linear(features, 1), requested)

    first = record("base")
    first.begin()
    for step in 1, 2, 3:
        (file := tmp_path / str(step)).touch()
        first.add(newest := Checkpoint(str(file), step, 1, is_temporary=step > 1))
    assert not (tmp_path / "2").exists()
    assert [record(r).resumed for r in (None, "base", tmp_path / "1")] == [newest] * 3
    assert record("other").resumed is None and record(None, features=2).resumed is None
