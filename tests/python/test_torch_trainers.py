# SPDX-License-Identifier: Apache-2.0
"""What checkpoint_on_failure does under any trainer. tests/frameworks has the real ones."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import random
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import ranks
import torch
from torch import nn
from torch.distributed.optim import ZeroRedundancyOptimizer
from torch.nn.parallel import DistributedDataParallel

import hocket.torch
from hocket.torch.trainers import _record, _resume
from hocket.torch.trainers._record import Checkpoint
from hocket.torch.trainers._regrouping import Regrouping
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
    run = SimpleRun(os.path.dirname(place), "run", model.module, None)
    with pytest.raises(SystemExit) as stop, run:
        run.open()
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
    [(signal.SIGKILL, r"rank 0 \(.*\) died"), (signal.SIGTERM, "rank 0 received SIGTERM")],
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
    assert second["job"] == first["job"] and "received SIGTERM" in second["summary"]
    first_stop = ["failure" if number == signal.SIGKILL else "leave", "recovery", "stop"]
    events = ["start", *first_stop, "recovery", "leave", "recovery", "stop", "end"]
    assert [e["event"] for e in second["history"]] == events
    assert re.match("2 ranks on 1 host, restarted at step [34]", second["history"][4]["text"])
    assert re.findall(r"ranks_expected\{.*\} (.*)", hocket("top", "--prometheus")) == ["3"]
    assert re.search(r"hocket_job_step\{.*\} [1-9]", hocket("top", "--prometheus"))


def _start_sharded(rank: int, size: int, place: str) -> None:
    ranks.start(rank, size, place)
    model = DistributedDataParallel(nn.Linear(2, 2))
    optimizer = ZeroRedundancyOptimizer(model.parameters(), torch.optim.SGD, lr=0.1)
    with pytest.raises(hocket.Unsupported, match=f"rank {rank}: .*shards the state.*use DDP"):
        SimpleRun(os.path.dirname(place), None, model, None).start(model, [optimizer])
    ranks.stop()


def test_refusals(tmp_path: Path) -> None:
    ranks.run(2, tmp_path, _start_sharded)
    with pytest.raises(hocket.Invalid, match="trainer has type Linear: pass a Trainer"):
        hocket.torch.checkpoint_on_failure(nn.Linear(1, 1))
    with pytest.raises(hocket.Invalid, match="name is '../x': use"):
        hocket.torch.checkpoint_on_failure(None, name="../x")


def _open(root: Path, name: str | None = None, requested: object = None) -> Any:
    return _resume.open_run(None, str(root), name, requested)


def _add(record: Any, step: int, **fields: bool) -> Checkpoint:
    (file := record.folder.parent / f"{record.name}{step}").write_text(str(step))
    record.add(Checkpoint(str(file), step, 1, **fields))
    return record.newest()


def test_which_checkpoint_resumes(tmp_path: Path) -> None:
    record = _open(tmp_path, "a", "base").record
    *_, newest = (_add(record, step, is_temporary=step > 1) for step in (1, 2, 3))
    assert not (tmp_path / "a2").exists()
    for requested in None, "base", tmp_path / "a1":
        assert _open(tmp_path, "a", requested).resumed == newest
    assert _open(tmp_path, "b").resumed is None
    (tmp_path / "a3").write_text("another job's")
    with pytest.raises(hocket.Unsupported, match="another run has overwritten"):
        _open(tmp_path, "a")
    record.expect_rewrite(tmp_path / "a3")
    assert _open(tmp_path, "a").resumed.step == 3
    assert _open(tmp_path, "a", "other").resumed is None


def test_a_moved_run_resumes_and_a_lost_checkpoint_is_refused(tmp_path: Path) -> None:
    _add(_open(tmp_path / "old", "a").record, 1)
    (tmp_path / "old").rename(new := tmp_path / "new")
    assert _open(new, "a").resumed.path == str(new / "a1")
    (new / "a1").unlink()
    with pytest.raises(hocket.Unsupported, match="is gone: restore it"):
        _open(new, "a")


def test_only_its_launch_or_its_name_resumes_a_run(tmp_path: Path, monkeypatch, capsys) -> None:
    monkeypatch.setenv("HOCKET_LAUNCH", "first")
    record = _open(tmp_path).record
    newest = _add(record, 1)
    assert _open(tmp_path).resumed == newest
    monkeypatch.setenv("HOCKET_LAUNCH", "second")
    assert _open(tmp_path).resumed is None and f"RUN={record.name}" in capsys.readouterr().err
    monkeypatch.setenv("HOCKET_RUN", record.name)
    assert _open(tmp_path).resumed == newest
    newest = _add(record, 2, is_final=True, has_ended=True)
    with pytest.raises(hocket.Unsupported, match=f'has finished.*name="{record.name}"'):
        _open(tmp_path)
    monkeypatch.delenv("HOCKET_RUN")
    assert _open(tmp_path, record.name).resumed == newest


def test_a_run_of_release_0_10_resumes_by_name(tmp_path: Path, monkeypatch, capsys) -> None:
    (folder := tmp_path / "_hocket-run-0123456789ab").mkdir()
    (file := folder / "step=7.ckpt").touch()
    (folder / "newest.json").write_text(f'[null, null, ["{file}", 7, 3, true, false]]')
    assert _open(tmp_path).resumed is None and "RUN=0123456789ab" in capsys.readouterr().err
    monkeypatch.setenv("HOCKET_RUN", "0123456789ab")
    opened = _open(tmp_path)
    assert opened.resumed[:2] == (str(file), 7) and opened.first_ranks == 3


@pytest.mark.parametrize("names", [(None, None), (None, "a"), ("a", None), ("a", "b", "a")])
def test_several_runs_need_their_own_names(names: Any, monkeypatch) -> None:
    monkeypatch.setattr(_record, "_names", set())
    for name in names[:-1]:
        _record.claim(name)
    with pytest.raises(hocket.Unsupported, match="several runs: pass each its own name="):
        _record.claim(names[-1])


def _open_while_in_use(_rank: int, _size: int, place: str) -> None:
    with pytest.raises(hocket.Unsupported, match="another job is training the run"):
        _open(Path(place).parent, "a")


def test_two_live_jobs_share_no_run(tmp_path: Path) -> None:
    opened = _open(tmp_path, "a")
    ranks.run(1, tmp_path, _open_while_in_use)
    assert opened.partial.exists()


def _die_at_file_operation(number: int) -> None:
    left = itertools.count(number, -1)

    def count(event: str, _: object) -> None:
        if event.startswith(("open", "os.re", "os.rm", "os.mkdir")) and not next(left):
            os.kill(os.getpid(), signal.SIGKILL)

    sys.addaudithook(count)


def _resume_on_own_disk(
    rank: int, size: int, _place: str, root: Path, phase: str, seed: int
) -> Any:
    """One rank dies while it writes a checkpoint, or while that is copied."""
    draws = random.Random(f"{phase} {seed}")
    is_victim = rank == draws.randrange(size)
    with contextlib.suppress(hocket.Broken), hocket.init() as comm:
        if is_victim and phase == "copy":
            _die_at_file_operation(draws.randrange(35))
        opened = _resume.open_run(comm, str(root / str(rank)), "a", None)
        step = opened.resumed.step if opened.resumed else 0
        for name in ("optimizer.pt", "model") if opened.resumed else ():
            assert Path(opened.resumed.path, name).read_bytes() == b"%8d" % step * 10_000
        comm.barrier()
        for count in itertools.count() if is_victim and phase == "write" else ():
            if count == 1:
                _die_at_file_operation(draws.randrange(25))
            (partial := opened.partial / str(step := step + 1)).mkdir()
            for name in "optimizer.pt", "model":
                (partial / name).write_bytes(b"%8d" % step * 10_000)
            _record.publish(partial, path := opened.record.folder / partial.name)
            opened.record.add(Checkpoint(str(path), step, size, is_temporary=True))
        return step


@pytest.mark.slow(after=0)
def test_a_restart_finds_a_whole_checkpoint_after_kills(tmp_path: Path) -> None:
    newest = 0
    for seed in range(50 if os.environ.get("HOCKET_TEST_SAMPLE", "all") == "all" else 2):
        for phase in "write", "copy", "check":
            (place := tmp_path / f"{phase}{seed}").mkdir()
            steps = ranks.run(3, place, _resume_on_own_disk, tmp_path, phase, seed, lost=(0, 1, 2))
        assert steps == steps[:1] * 3 and steps[0] > newest
        newest = steps[0]


@pytest.mark.parametrize(("first", "now"), [(3, 2), (2, 3), (5, 1), (1, 4), (8, 7)])
@pytest.mark.parametrize("accumulation", [1, 3])
def test_regrouping_keeps_the_batches_of_each_step(first, now, accumulation) -> None:
    shards = [[(rank, index) for index in range(7)] for rank in range(first)]
    steps: dict[int, list[Any]] = {}
    for rank in range(now):
        own = Regrouping(first, accumulation, rank, now)
        own.follow(torch.utils.data.BatchSampler([], 1, False), 7, lambda: shards)
        assert len(list(own)) == len(own)
        for index, batch in enumerate(own):
            assert own.weight(index) in (0, now / first)
            steps.setdefault(index // own.accumulation, []).extend(
                [batch] * bool(own.weight(index))
            )
    for step, batches in steps.items():
        assert sorted(batches) == [b for s in shards for b in s if b[1] // accumulation == step]
    assert sum(map(len, steps.values())) == 7 * first
