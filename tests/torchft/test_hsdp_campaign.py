# SPDX-License-Identifier: Apache-2.0
"""Kills ranks of torchft's HSDP on 2 replicas of 2 shards, and restarts their replica.

Replica 0 survives the first half of the kills, and replica 1 the second. Replicas that commit a
step together must have bitwise identical weights, which one process must reproduce from the
history of quorums. A survivor must hold two communicators, and no more files than at first.
"""

from __future__ import annotations

import functools
import itertools
import json
import os
import random
import signal
import socket
from collections.abc import Callable
from typing import Any

import hsdp_rank
import job
import pytest
import torch
import torch._dynamo  # noqa: F401  which each rank's optimizer would import
from hsdp_rank import BOTH, REPORT, SHARDS
from lighthouse import start_lighthouse
from sample import FULL, SETTING

KILLS = 20 if FULL else 4
LIMIT_S = 120
TOLERANCE = 1e-9
# A rank that trains is killed at any time, or with an all_reduce in flight. One that rejoins is
# killed before the bootstrap, or during the transfer of the state.
MOMENTS = {False: ("any", "allreduce"), True: ("_create_pg", "recv")}
Report = dict[str, Any]


class Campaign(job.Job):
    def __init__(self, transport: str) -> None:
        super().__init__({"HOCKET_TRANSPORT": transport})
        self.lighthouse = start_lighthouse(self, min_replicas=1)
        self.replicas: dict[int, list[job.Process]] = {}
        self.reports: list[Report] = []
        self.baselines: dict[int, list[dict[str, int]]] = {}

    def start_replica(self, replica: int) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            main = functools.partial(hsdp_rank.main, replica)
            self.replicas[replica] = [
                self.fork(functools.partial(main, rank, listener, self.lighthouse, self.folder))
                for rank in range(SHARDS)
            ]

    def read_reports(self) -> None:
        for replica, processes in self.replicas.items():
            for rank, process in enumerate(processes):
                origin = {"replica": replica, "rank": rank, "pid": process.pid}
                lines = [line for line in process.new_lines() if line.startswith(REPORT)]
                self.reports += [json.loads(line[len(REPORT) :]) | origin for line in lines]

    def wait_for(self, condition: Callable[[], object], what: str, alive: list[int]) -> None:
        def holds() -> object:
            self.read_reports()
            for process in (process for replica in alive for process in self.replicas[replica]):
                assert process.code is None, process.output[-4000:]
            return condition()

        job.wait_until(holds, what=what, timeout_s=LIMIT_S)

    def train(self, replicas: list[int], steps: int) -> None:
        """Waits until each rank of these replicas has committed more steps, with no others."""
        self.read_reports()
        first = len(self.reports)
        pids = [process.pid for replica in replicas for process in self.replicas[replica]]

        def has_trained() -> bool:
            seen = [r["pid"] for r in self.reports[first:] if r["replicas"] == len(replicas)]
            return all(seen.count(pid) >= steps for pid in pids)

        self.wait_for(has_trained, f"steps of replicas {replicas}", replicas)

    def kill_replica(self, replica: int, rank: int, moment: str) -> None:
        """Kills one rank, and then its replica, as torchrun would. Starts it first if need be."""
        trigger = self.folder / f"die-{replica}-{rank}-{moment}"
        trigger.touch()
        if replica not in self.replicas:
            self.start_replica(replica)
        victim = self.replicas[replica][rank]
        if moment == "any":
            victim.signal(signal.SIGKILL)
        self.wait_for(lambda: victim.code is not None, f"a death in {moment}", [1 - replica])
        assert victim.code == -signal.SIGKILL, victim.output[-4000:]
        trigger.unlink()
        for process in self.replicas[replica]:
            process.signal(signal.SIGKILL)
            process.wait()
        self.read_reports()
        del self.replicas[replica]

    def check_resources(self, replica: int) -> None:
        """Call it while the replica trains alone: connections to others open on demand."""

        def latest() -> list[dict[str, int]]:
            by_pid = {report["pid"]: report["resources"] for report in self.reports}
            return [by_pid[process.pid] for process in self.replicas[replica]]

        def is_within_baseline() -> bool:
            pairs = zip(latest(), baseline)
            return all(now[kind] <= first[kind] for now, first in pairs for kind in first)

        baseline = self.baselines.setdefault(replica, latest())
        try:
            self.wait_for(is_within_baseline, "resources to be freed", [replica])
        except TimeoutError:
            pytest.fail(f"replica {replica} had {baseline}, and now has {latest()}")


def survive(campaign: Campaign, survivor: int, kills: int, rng: random.Random) -> None:
    victim = 1 - survivor
    for number in range(kills):
        is_rejoining = victim not in campaign.replicas
        moment, rank = rng.choice(MOMENTS[is_rejoining]), rng.randrange(SHARDS)
        print(f"killing rank {rank} of replica {victim}: {moment}")
        campaign.kill_replica(victim, rank, moment)
        campaign.train([survivor], rng.randint(2, 4))
        campaign.check_resources(survivor)
        if number == kills - 1 or rng.random() < 0.6:
            campaign.start_replica(victim)
            campaign.train([0, 1], rng.randint(3, 10))
    print(f"replica {survivor} never kept more than {campaign.baselines[survivor]}")


def check_replicas_agree(reports: list[Report]) -> int:
    """Returns the number of shards that were compared."""
    weights: dict[tuple[int, int, int], list[list[float]]] = {}
    for r in reports:
        weights.setdefault((r["quorum"], r["step"], r["rank"]), []).append(r["weights"])
    pairs = {key: pair for key, pair in weights.items() if len(pair) > 1}
    assert [key for key, (first, second) in pairs.items() if first != second] == []
    return len(pairs)


def check_against_one_process(reports: list[Report]) -> int:
    """Replays the longest history that all shards have reported. Returns its number of steps."""
    weights = {(report["history"], report["rank"]): report["weights"] for report in reports}
    complete = [h for h, _ in weights if all((h, rank) in weights for rank in range(SHARDS))]
    history = max(complete, key=len)
    model = hsdp_rank.create_model()
    optimizer = hsdp_rank.create_optimizer(model)
    for step, mark in enumerate(history):
        sources = list(itertools.product([0, 1] if mark == BOTH else [int(mark)], range(SHARDS)))
        optimizer.zero_grad()
        for replica, rank in sources:
            (hsdp_rank.loss_of(model, step, replica, rank) / len(sources)).backward()
        optimizer.step()
        for rank in range(SHARDS):
            expected = torch.cat([p.chunk(SHARDS)[rank].flatten() for p in model.parameters()])
            got = torch.tensor(weights[history[: step + 1], rank], dtype=torch.float64)
            assert torch.allclose(got, expected, rtol=0, atol=TOLERANCE), f"step {step}"
    return len(history)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("transport", ["auto", "tcp"])
def test_hsdp_survives_kills(transport: str) -> None:
    seed = os.environ.get("HOCKET_TEST_SEED") or (str(random.getrandbits(32)) if FULL else SETTING)
    print(f"HOCKET_TEST_SEED={seed}")
    rng = random.Random(f"{seed} {transport}")
    with Campaign(transport) as campaign:
        campaign.start_replica(0)
        campaign.train([0], 2)
        campaign.check_resources(0)
        campaign.start_replica(1)
        campaign.train([0, 1], 3)
        for survivor in 0, 1:
            survive(campaign, survivor, KILLS // 2, rng)
    shards = check_replicas_agree(campaign.reports)
    steps = check_against_one_process(campaign.reports)
    assert shards >= SHARDS and steps > KILLS
    assert {report["resources"]["communicators"] for report in campaign.reports} == {2}
    print(f"{transport}: {KILLS} kills, {steps} steps, {shards} shards equal between replicas")
