# SPDX-License-Identifier: Apache-2.0
"""Kills ranks of DDP jobs that use hocket.torch.FaultTolerant under `hocket run --respawn`.

In the first job 8 ranks lose two, one of them rank 0, and regain one. In each further round, ranks
of 5 are killed at random times, often two in quick succession, and respawned. The survivors must
end with bitwise identical parameters, and within 1e-5 of the loss of an undisturbed job of 8 ranks.
"""

from __future__ import annotations

import importlib.util
import json
import os
import random
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import ddp_rank
import job
import pytest
from ddp_rank import STEPS

TOLERANCE = 1e-5
LIMIT_SECONDS = 300
Report = dict[str, Any]


class Job(job.Job):
    def __init__(self) -> None:
        super().__init__(grace_s=job.TIMEOUT_S)
        self._killed: set[int] = set()

    def reports(self, kind: str = "running") -> list[Report]:
        found = (json.loads(path.read_text()) for path in self.folder.glob(f"{kind}-*"))
        return sorted((r for r in found if r["pid"] not in self._killed), key=lambda r: r["rank"])

    def wait_for_ranks(self, ranks: int) -> None:
        def has_ranks(reports: list[Report]) -> bool:
            assert self.running(), f"the job ended before it had {ranks} ranks: {reports}"
            return [report["ranks"] for report in reports] == [ranks] * ranks

        job.wait_until(self.reports, has_ranks, timeout_s=LIMIT_SECONDS, interval_s=0.02)

    def kill_rank(self, report: Report) -> None:
        self._killed.add(report["pid"])
        os.kill(report["pid"], signal.SIGKILL)

    def hurry(self, steps: int) -> None:
        """Lets that many steps run at full speed."""
        (draft := self.folder / "draft").write_text(str(self.reports()[0]["step"] + steps))
        draft.replace(self.folder / "slow-from")


def run_job(build: Path, ranks: int, disturb: Callable[[Job], None]) -> list[Report]:
    """Returns the survivors' final reports."""
    options = f"run -n {ranks} --min-ranks 2 --respawn --max-respawns 1000 --".split()
    with Job() as ddp:
        (ddp.folder / "slow-from").write_text("0")
        ddp.start([build / "bin/hocket", *options, sys.executable, ddp_rank.__file__, ddp.folder])
        ddp.wait_for_ranks(ranks)
        disturb(ddp)
        ddp.hurry(STEPS)
        assert ddp.wait(LIMIT_SECONDS) == [0]
        return ddp.reports("final")


def lose_two_and_regain_one(ddp: Job) -> None:
    (ddp.folder / "no-replacements").touch()
    ddp.hurry(20)
    time.sleep(0.1)
    ddp.kill_rank(ddp.reports()[0])
    ddp.wait_for_ranks(7)
    job.wait_until(lambda: any(ddp.folder.glob("paused-*")), timeout_s=LIMIT_SECONDS)
    (ddp.folder / "no-replacements").unlink()
    ddp.kill_rank(ddp.reports()[4])
    ddp.wait_for_ranks(7)


def kill_at_random(kills: int, chance: random.Random) -> Callable[[Job], None]:
    def disturb(ddp: Job) -> None:
        left = kills
        while left:
            victims = chance.sample(ddp.reports(), min(left, chance.choice((1, 2, 2))))
            ddp.hurry(10)
            for victim in victims:
                time.sleep(chance.random() * 0.1)
                ddp.kill_rank(victim)
            left -= len(victims)
            ddp.wait_for_ranks(5)

    return disturb


@pytest.fixture(scope="module")
def loss(build: Path) -> float:
    """The loss of an undisturbed job."""
    if not importlib.util.find_spec("torch"):
        pytest.skip("needs PyTorch")
    return run_job(build, 8, lambda ddp: None)[0]["loss"]


def check(reports: list[Report], ranks: int, loss: float) -> None:
    assert [(r["rank"], r["steps"]) for r in reports] == [(rank, STEPS) for rank in range(ranks)]
    assert len({report["digest"] for report in reports}) == 1
    assert all(abs(report["loss"] - loss) <= TOLERANCE for report in reports), (loss, reports)
    print(f"{ranks} ranks finished; the loss differs by {abs(reports[0]['loss'] - loss):.1e}")


def test_lose_two_and_regain_one(build: Path, loss: float) -> None:
    check(run_job(build, 8, lose_two_and_regain_one), 7, loss)


def test_random_kills(
    build: Path, loss: float, ddp_round: int, chance: random.Random, pytestconfig: pytest.Config
) -> None:
    check(run_job(build, 5, kill_at_random(pytestconfig.option.ddp_kills, chance)), 5, loss)
