# SPDX-License-Identifier: Apache-2.0
"""checkpoint_on_failure with a tiny model. The tests fork and restart the ranks themselves."""

from __future__ import annotations

import functools
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

import lightning.pytorch
import pytest
import pytorch_lightning  # noqa: F401  the ranks inherit these imports
import torch
import trainer_job
import transformers.trainer  # noqa: F401
from job import Job

import hocket.torch
from hocket.torch.trainers import _record

TRANSFORMERS, LIGHTNING = "transformers", "lightning.pytorch"
STOPPED, KILLED = 75, -9
both = pytest.mark.parametrize("framework", [TRANSFORMERS, LIGHTNING])


class Attempt(NamedTuple):
    codes: list[int]
    output: str

    @property
    def steps(self) -> list[int]:
        return sorted({int(step) for step in re.findall(r"^step (\d+)", self.output, re.M)})


def _rank(arguments: list[str]) -> None:
    sys.stdout = sys.stderr = open(1, "w", closefd=False)
    sys.argv = ["trainer_job.py"]
    if "workers" in arguments:
        os.setpgrp()
    if not {"hocket", "gloo"} & set(arguments):
        hocket.torch.replace("gloo")
    try:
        trainer_job.main(*arguments)
    except SystemExit as stop:
        sys.stdout.flush()
        os._exit(int(stop.code or 0))
    _record._remove_finished_runs()  # a forked rank runs no exit handlers


def attempt(framework: str, folder: Path, *options: str, ranks: int = 3, **extra: str) -> Attempt:
    launch = {"TORCHELASTIC_RUN_ID": "test", "TORCHELASTIC_ERROR_FILE": "test/attempt_0/0/error"}
    with Job({**launch, "LOCAL_RANK": 0, "LOCAL_WORLD_SIZE": 1}) as job:
        job.variables.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=job.reserve_port(), **extra)
        for rank in range(ranks):
            own = str(folder).replace("RANK", str(rank))
            variables = {"RANK": rank, "GROUP_RANK": rank, "WORLD_SIZE": ranks}
            job.fork(functools.partial(_rank, [framework, own, *options]), variables)
        result = Attempt(job.wait(120), "".join(process.output for process in job.processes))
    print(result.output)
    return result


@functools.cache
def undisturbed(framework: str, *options: str, ranks: int = 3) -> dict[str, torch.Tensor]:
    with tempfile.TemporaryDirectory() as folder:
        assert attempt(framework, Path(folder), *options, ranks=ranks).codes == [0] * ranks
        return dict(torch.load(f"{folder}/weights.pt"))


def resume(
    framework: str, folder: Path, *options: str, ranks: int = 3, first: int = 0, **extra: str
) -> Attempt:
    """The tolerance is a hundredth of one step's update."""
    second = attempt(framework, folder, *options, ranks=ranks, **extra)
    assert second.codes == [0] * ranks
    expected = undisturbed(framework, *options, ranks=first or ranks)
    folder = Path(str(folder).replace("RANK", "0"))
    torch.testing.assert_close(torch.load(folder / "weights.pt"), expected, rtol=0, atol=1e-6)
    assert not list(folder.glob("_hocket*"))
    return second


@both
@pytest.mark.parametrize(
    "fault", ["0,backward,6", "1,accumulation,3", "0,update,7", "2,update,4", "0,backward,8"]
)
def test_a_kill_loses_at_most_one_step(framework: str, fault: str, tmp_path: Path) -> None:
    first = attempt(framework, tmp_path, FAULT=f"{fault},SIGKILL")
    assert sorted(first.codes) == [KILLED, STOPPED, STOPPED]
    assert resume(framework, tmp_path).steps[0] >= first.steps[-1]


@pytest.mark.parametrize(
    ("framework", "option"),
    [(TRANSFORMERS, "hocket"), (LIGHTNING, "hocket"), ("pytorch_lightning", "")],
)
def test_other_set_ups(framework: str, option: str, tmp_path: Path) -> None:
    assert attempt(framework, tmp_path, option, FAULT="0,backward,6,SIGKILL").steps[-1] == 6
    assert resume(framework, tmp_path, option).steps[0] in (6, 7)


@both
@pytest.mark.parametrize(("rank", "ranks"), [("0", 3), ("1", 3), ("*", 3), ("0", 1)])
def test_a_notice_loses_no_step(framework: str, rank: str, ranks: int, tmp_path: Path) -> None:
    fault = f"{rank},accumulation,6,SIGTERM"
    first = attempt(framework, tmp_path, "dropout", ranks=ranks, FAULT=fault)
    assert first.codes == [STOPPED] * ranks
    assert resume(framework, tmp_path, "dropout", ranks=ranks).steps[0] == 8


@both
def test_a_notice_that_also_ends_the_data_loader(framework: str, tmp_path: Path) -> None:
    first = attempt(framework, tmp_path, "workers", FAULT="0,accumulation,5,SIGTERM_GROUP")
    assert first.codes == [STOPPED] * 3
    assert resume(framework, tmp_path, "workers").steps[0] == first.steps[-1] + 1


@pytest.mark.parametrize(
    ("framework", "step"), [(TRANSFORMERS, 5), (LIGHTNING, 4), (LIGHTNING, 12)]
)
@pytest.mark.parametrize("point", ["evaluation", "checkpoint"])
def test_a_kill_between_steps(framework: str, step: int, point: str, tmp_path: Path) -> None:
    first = attempt(framework, tmp_path, FAULT=f"0,{point},{step},SIGKILL")
    assert first.codes == [KILLED, STOPPED, STOPPED]
    for path in filter(Path.is_dir, tmp_path.glob("checkpoint-*")):
        assert (path / "trainer_state.json").exists()
    second = resume(framework, tmp_path)
    assert second.steps == list(range(step + 1, trainer_job.STEPS + 1))
    if framework == LIGHTNING:
        assert f"validated {step}" in second.output
        assert (tmp_path / "checkpoint-step=12.ckpt").exists()
    else:
        assert {path.name for path in tmp_path.glob("check*")} == {"checkpoint-10", "checkpoint-12"}


@both
def test_another_rank_takes_over_from_a_dead_writer(framework: str, tmp_path: Path) -> None:
    fault = "3,backward,2,SIGKILL 0,checkpoint,2,SIGKILL"
    first = attempt(framework, tmp_path, ranks=4, FAULT=fault)
    assert first.codes == [KILLED, STOPPED, STOPPED, KILLED]
    assert resume(framework, tmp_path, ranks=4).steps[0] == 3


@both
@pytest.mark.parametrize("fault", ["0,update,12", "0,end,0"])
def test_a_kill_after_the_last_step(framework: str, fault: str, tmp_path: Path) -> None:
    attempt(framework, tmp_path, FAULT=f"{fault},SIGKILL", NAME="a")
    assert resume(framework, tmp_path, NAME="a").steps in ([], [12])


@both
def test_a_checkpoint_of_the_last_step_remains(framework: str, tmp_path: Path) -> None:
    attempt(framework, tmp_path, "last", FAULT="1,update,12,SIGKILL")
    resume(framework, tmp_path, "last")
    assert list(tmp_path.glob("*[-=]12*"))


@pytest.mark.parametrize(("framework", "step"), [(TRANSFORMERS, 5), (LIGHTNING, 4)])
def test_without_survivors_a_periodic_checkpoint_counts(
    framework: str, step: int, tmp_path: Path
) -> None:
    attempt(framework, tmp_path, FAULT="*,update,7,SIGKILL")
    assert resume(framework, tmp_path).steps[0] == step + 1


@both
def test_a_rank_without_a_quorum_writes_nothing(framework: str, tmp_path: Path) -> None:
    fault = "0,backward,2,SIGKILL 1,backward,2,SIGKILL"
    first = attempt(framework, tmp_path, FAULT=fault, HOCKET_TRANSPORT="tcp")
    assert first.codes[2] == 1 and "NoQuorum" in first.output
    files = {path.name for path in tmp_path.rglob("*") if path.is_file()}
    assert files == {"disk", "launch.json", "lock"}  # those of the start


def test_manual_optimization_undoes_half_a_step(tmp_path: Path) -> None:
    attempt(LIGHTNING, tmp_path, "manual", FAULT="0,backward,7,SIGKILL")
    assert resume(LIGHTNING, tmp_path, "manual").steps[0] == 8


if hasattr(lightning.pytorch.callbacks, "WeightAveraging"):  # from Lightning 2.6

    def test_averaged_weights_leave_the_model_before_a_checkpoint(tmp_path: Path) -> None:
        attempt(LIGHTNING, tmp_path, "average", FAULT="0,evaluation,4,SIGKILL")
        resume(LIGHTNING, tmp_path, "average")


def test_the_best_model_is_found_after_a_restart(tmp_path: Path) -> None:
    attempt(TRANSFORMERS, tmp_path, "best", FAULT="0,backward,11,SIGKILL")
    assert "partial" not in (tmp_path / "checkpoint-10/trainer_state.json").read_text()
    resume(TRANSFORMERS, tmp_path, "best")


@both
def test_which_run_resumes(framework: str, tmp_path: Path) -> None:
    attempt(framework, tmp_path, FAULT="0,backward,7,SIGKILL")
    unrelated = attempt(
        framework, tmp_path, TORCHELASTIC_ERROR_FILE="other/attempt_0", FAULT="*,update,1,SIGKILL"
    )
    assert unrelated.steps == [1]
    assert attempt(framework, tmp_path).steps[0] in (7, 8)
    assert attempt(framework, tmp_path).steps[0] == 1  # that run has finished


@pytest.mark.parametrize(
    ("framework", "name", "step"),
    [(TRANSFORMERS, "checkpoint-5", 5), (LIGHTNING, "checkpoint-step=4.ckpt", 4)],
)
def test_an_explicit_checkpoint(framework: str, name: str, step: int, tmp_path: Path) -> None:
    attempt(framework, tmp_path / "base", FAULT="*,update,6,SIGKILL")
    attempt(framework, tmp_path, FAULT="0,backward,2,SIGKILL")
    explicit = str(tmp_path / "base" / name)
    first = attempt(framework, tmp_path, RESUME=explicit, FAULT="0,backward,7,SIGKILL")
    assert first.steps[0] == step + 1
    assert attempt(framework, tmp_path, RESUME=explicit).steps[0] in (7, 8)


@both
@pytest.mark.parametrize(
    ("before", "after", "step", "option"),
    [(3, 2, 2, ""), (2, 3, 7, "uneven"), (3, 1, 4, "odd"), (3, 4, 5, "tokens")],
)
def test_other_ranks_keep_the_global_batch(framework, before, after, step, option, tmp_path):
    attempt(framework, tmp_path, option, ranks=before, FAULT=f"*,update,{step},SIGTERM")
    between = attempt(framework, tmp_path, option, ranks=after, FAULT="*,update,10,SIGTERM")
    assert between.steps == list(range(step + 1, 11))
    assert resume(framework, tmp_path, option, ranks=2, first=before).steps[0] == 11


@both
def test_hosts_without_a_shared_folder(framework: str, tmp_path: Path) -> None:
    attempt(framework, tmp_path / "RANK", FAULT="0,backward,6,SIGKILL")
    shutil.rmtree(tmp_path / "0")
    assert resume(framework, tmp_path / "RANK").steps[0] in (6, 7)
    assert not list(tmp_path.glob("*/_hocket*"))


def test_tied_weights_of_a_plain_module(tmp_path: Path) -> None:
    attempt(TRANSFORMERS, tmp_path, "tied", FAULT="0,backward,6,SIGKILL")
    assert resume(TRANSFORMERS, tmp_path, "tied").steps[0] in (6, 7)


def test_lightning_keeps_its_best_model_and_loads_a_path(tmp_path: Path) -> None:
    attempt(LIGHTNING, tmp_path, "best", FAULT="0,backward,6,SIGKILL")
    assert "best: epoch=0-" in resume(LIGHTNING, tmp_path, "best").output


@both
def test_refusals(framework: str, tmp_path: Path) -> None:
    gloo = attempt(framework, tmp_path, "gloo")
    assert gloo.output.count('"gloo" cannot recover: set HOCKET_REPLACE=gloo') == 3
    apart = attempt(framework, tmp_path / "RANK", "best")
    assert apart.output.count("keeps the best model on one host") == 3 and not apart.steps


def test_lightning_strategies_that_are_refused() -> None:
    sharded = lightning.pytorch.strategies.ModelParallelStrategy()
    for strategy, text in (sharded, "shards the state"), ("ddp_spawn", 'use "ddp"'):
        trainer = lightning.pytorch.Trainer(accelerator="cpu", strategy=strategy, logger=False)
        with pytest.raises(hocket.Unsupported, match=text):
            hocket.torch.checkpoint_on_failure(trainer)
