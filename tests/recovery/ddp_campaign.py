#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Kills ranks of DDP jobs that use hocket.torch.FaultTolerant under `hocket run --respawn`.

    scripts/with_torch build tests/recovery/ddp_campaign.py [--rounds 2] [--kills 10] [--seed 1]

In the first job 8 ranks lose two, one of them rank 0, and regain one. In each further round, ranks
of 5 are killed at random times, often two in quick succession, and respawned. The survivors must
end with bitwise identical parameters, and within 1e-5 of the loss of an undisturbed job of 8 ranks.
Exit code 1 otherwise.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

TOLERANCE = 1e-5
LIMIT_SECONDS = 300
STEPS = 300
SHAPE = argparse.Namespace(hidden=64, layers=2, epochs=20, batch=100)
Report = dict[str, Any]


def train(folder: Path) -> None:
    """Runs one rank. Steps from `slow-from` on leave time for replacements to start."""
    if "HOCKET_JOIN" in os.environ and (folder / "no-replacements").exists():
        (folder / f"paused-{os.getpid()}").touch()
        signal.pause()  # until the launcher ends it
    sys.path.insert(0, str(Path(__file__).parents[2] / "examples"))
    import torch
    import torch.distributed as dist
    from torch.nn.functional import cross_entropy
    from torch_digits import batches, digits, network

    import hocket.torch

    def publish(kind: str, **report: Any) -> None:
        report |= {"pid": os.getpid(), "rank": dist.get_rank(), "ranks": dist.get_world_size()}
        draft = folder / f"draft-{os.getpid()}"
        draft.write_text(json.dumps(report))
        draft.replace(folder / f"{kind}-{os.getpid()}")

    dist.init_process_group("hocket")
    data = list(batches(SHAPE))
    # With ReLU, a rounding error can flip an activation and grow beyond the tolerance.
    layers = [torch.nn.Tanh() if isinstance(m, torch.nn.ReLU) else m for m in network(SHAPE)]
    net = torch.nn.Sequential(*layers)
    model = torch.nn.parallel.DistributedDataParallel(net, bucket_cap_mb=0.01)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.02, momentum=0.9)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.998)
    training = hocket.torch.FaultTolerant(model, optimizer, scheduler)
    for step in training.steps(STEPS):
        with training:
            publish("running", step=step)
            deadline = time.monotonic() + 1
            while step >= int((folder / "slow-from").read_text()) and time.monotonic() < deadline:
                time.sleep(0.005)
            x, y = training.shard(*data[step])
            loss = cross_entropy(model(x), y) * training.weight
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
            dist.all_reduce(loss.detach())
            scheduler.step()
    x, y = digits()
    weights = torch.nn.utils.parameters_to_vector(net.parameters()).detach().numpy()
    digest = hashlib.sha256(weights.tobytes()).hexdigest()
    publish(
        "final", loss=cross_entropy(net(x), y).item(), digest=digest, steps=scheduler.last_epoch
    )
    dist.destroy_process_group()


class Job:
    def __init__(self, folder: Path, launcher: subprocess.Popen[bytes]) -> None:
        self.folder, self._launcher = folder, launcher
        self._killed: set[int] = set()

    def reports(self, kind: str = "running") -> list[Report]:
        found = (json.loads(path.read_text()) for path in self.folder.glob(f"{kind}-*"))
        return sorted((r for r in found if r["pid"] not in self._killed), key=lambda r: r["rank"])

    def wait_for_ranks(self, ranks: int) -> None:
        deadline = time.monotonic() + LIMIT_SECONDS
        while [report["ranks"] for report in self.reports()] != [ranks] * ranks:
            if self._launcher.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"the job did not reach {ranks} ranks: {self.reports()}")
            time.sleep(0.02)

    def kill(self, report: Report) -> None:
        self._killed.add(report["pid"])
        os.kill(report["pid"], signal.SIGKILL)

    def hurry(self, steps: int) -> None:
        """Lets that many steps run at full speed."""
        (draft := self.folder / "draft").write_text(str(self.reports()[0]["step"] + steps))
        draft.replace(self.folder / "slow-from")


def run_job(ranks: int, disturb: Callable[[Job], None]) -> list[Report]:
    """Returns the survivors' final reports."""
    hocket = Path(os.environ["HOCKET_LIBRARY"]).parent / "bin/hocket"
    launch = [hocket, *f"run -n {ranks} --min-ranks 2 --respawn --max-respawns 1000 --".split()]
    with tempfile.TemporaryDirectory() as name, tempfile.TemporaryFile("w+") as log:
        folder = Path(name)
        (folder / "slow-from").write_text("0")
        command = [*launch, sys.executable, __file__, "--rank-in", name]
        launcher = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            job = Job(folder, launcher)
            job.wait_for_ranks(ranks)
            disturb(job)
            job.hurry(STEPS)
            if code := launcher.wait(LIMIT_SECONDS):
                raise RuntimeError(f"hocket run: exit code {code}")
            return job.reports("final")
        except (RuntimeError, subprocess.TimeoutExpired) as error:
            log.seek(0)
            sys.exit(f"{log.read()[-6000:]}\nFAILED: {error}")
        finally:
            launcher.terminate()
            launcher.wait()


def lose_two_and_regain_one(job: Job) -> None:
    (job.folder / "no-replacements").touch()
    job.hurry(20)
    time.sleep(0.1)
    job.kill(job.reports()[0])
    job.wait_for_ranks(7)
    while not any(job.folder.glob("paused-*")):
        time.sleep(0.02)
    (job.folder / "no-replacements").unlink()
    job.kill(job.reports()[4])
    job.wait_for_ranks(7)


def kill_at_random(kills: int, chance: random.Random) -> Callable[[Job], None]:
    def disturb(job: Job) -> None:
        left = kills
        while left:
            victims = chance.sample(job.reports(), min(left, chance.choice((1, 2, 2))))
            job.hurry(10)
            for victim in victims:
                time.sleep(chance.random() * 0.1)
                job.kill(victim)
            left -= len(victims)
            job.wait_for_ranks(5)

    return disturb


def check(name: str, reports: list[Report], ranks: int, loss: float) -> bool:
    difference = max(abs(report["loss"] - loss) for report in reports)
    passed = (
        [(r["rank"], r["steps"]) for r in reports] == [(rank, STEPS) for rank in range(ranks)]
        and len({report["digest"] for report in reports}) == 1
        and difference <= TOLERANCE
    )
    verdict = "ok" if passed else f"FAILED: {reports}"
    print(f"{name}: {len(reports)} ranks finished, loss differs by {difference:.1e}: {verdict}")
    return passed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=2, help="jobs with random kills")
    parser.add_argument("--kills", type=int, default=10, help="in each; a job lasts for about 15")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rank-in", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.rank_in:
        train(args.rank_in)
        return 0
    loss = run_job(8, lambda job: None)[0]["loss"]
    print(f"8 ranks, undisturbed: loss {loss:.7f} after {STEPS} steps", flush=True)
    passed = check("8 ranks lose two and regain one", run_job(8, lose_two_and_regain_one), 7, loss)
    for seed in range(args.seed, args.seed + args.rounds):
        reports = run_job(5, kill_at_random(args.kills, random.Random(seed)))
        passed &= check(f"{args.kills} random kills, seed {seed}", reports, 5, loss)
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
