# SPDX-License-Identifier: Apache-2.0
"""Kills and partitions ranks of recovery_rank.c, and checks that the others continue correctly.

make suite NAME=recovery ARGS="[--quick] [--seed N] [kills] [large] [stops] [partitions] [cycles]"
"""

from __future__ import annotations

import contextlib
import random
import signal
import statistics
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
import testbed
from job import bootstrap_on, emulated, local
from recovery_job import NO_QUORUM, Job, Rank, require

HOSTS = 6
COUNTS = (1, 100, 5_000, 100_000)


@pytest.fixture
def program(build: Path) -> Path:
    return build / "tests/recovery_rank"


@contextlib.contextmanager
def start(program: Path, placement: str, ranks: int, count: int, **variables: str) -> Iterator[Job]:
    transport = {"HOCKET_TRANSPORT": placement} if placement in ("tcp", "ib") else {}
    with Job(program, count, transport | variables) as job:
        job.launch([local] * ranks, host_keys=3 if placement == "mixed" else 0)
        yield job


def kill_burst(job: Job, chance: random.Random, any_number: bool, seen: Counter[str]) -> float:
    """Kills a rank or adds one, while others die. Returns the delay after a single death, or 0."""
    members = job.members()
    joins = len(members) < 4 or (len(members) < 16 and chance.random() < 0.3)
    # A majority must survive, also of the larger communicator, unless the kernel confirms deaths.
    most = len(members) - 1 if any_number else (len(members) - 1 - joins) // 2
    count = min(most, chance.choice((1, 1, 2, 3))) if len(members) >= 4 else 0
    victims = chance.sample(members, count)
    if victims and members[0] not in victims and chance.random() < 0.3:
        victims[chance.randrange(count)] = members[0]
    for victim in victims[not joins :]:
        victim.exclude()
        victim.signal(signal.SIGUSR2)
    killed_at = 0.0
    if joins:
        joining = job.add()
        job.follow(lambda: members[0].last != "step" or members[0].code or joining.steps, "a join")
        if chance.random() < 0.1:
            time.sleep(chance.random() * 0.01)
            joining.kill()
            seen["new ranks killed too"] += 1
    else:
        if count > 1 and chance.random() < 0.5:
            chance.choice(members).signal(signal.SIGUSR1)
        killed_at = victims[0].kill()
    job.follow(lambda: all(victim.code for victim in victims), "the victims to die")
    job.settle(killed_at)
    seen["kills"] += count
    seen["of rank 0"] += members[0] in victims
    seen["in their shrink"] += sum(victim.last == "failed" for victim in victims[1:])
    seen["in their grow"] += sum(victim.last == "growing" for victim in victims)
    return max(p.stepped_at for p in job.members()) - killed_at if count == 1 and not joins else 0


def test_kills(
    program: Path, chance: random.Random, quick: bool, placement: str, pytestconfig: pytest.Config
) -> None:
    placements = pytestconfig.option.placements.split(",")
    seen: Counter[str] = Counter()
    # A new rank whose grow has failed waits for this long, and 30 s by default.
    variables = {"HOCKET_INIT_TIMEOUT": "10"} if quick else {}
    delays = []
    while seen["kills"] < (8 if quick else -(-1000 // len(placements))):
        ranks, count = chance.randint(4, 16), chance.choice(COUNTS)
        with start(program, placement, ranks, count, **variables) as job:
            for _ in range(4 if quick else 8):
                delays.append(kill_burst(job, chance, placement == "shm", seen))
            job.finish()
            seen["state transfers"] += job.transfers()
    delays = sorted(delay for delay in delays if delay)
    print(f"kills, {placement}:", ", ".join(f"{n} {kind}" for kind, n in seen.items()), end="")
    if delays:
        print(f"; next step after {statistics.median(delays):.3f} s (median),", end="")
        print(f" {delays[-1]:.3f} s (worst)", end="")
    print()


def test_large(program: Path, chance: random.Random, quick: bool, placement: str) -> None:
    ranks = 24 if quick else 100
    with start(program, placement, ranks, 100) as job:
        members = job.members()
        for victim in [members[0], *chance.sample(members[1:], ranks // 10 - 1)]:
            time.sleep(chance.random() * 0.1)
            killed_at = victim.kill()
        job.settle(killed_at)
        delay = max(p.stepped_at for p in job.members()) - killed_at
        job.finish()
    print(f"large, {placement}: {ranks} ranks lost {ranks // 10}; a step after {delay:.2f} s")


def expect_stopped(job: Job, excluded: list[Rank], since: float) -> None:
    job.follow(lambda: all(p.code is not None for p in excluded), "the excluded ranks to stop")
    for process in excluded:
        require(process.code == NO_QUORUM, f"an excluded rank ended with {process.code}")
        require(process.stepped_at < since, "an excluded rank made a step in a new communicator")


def test_stops(program: Path, chance: random.Random, placement: str) -> None:
    """A rank that was stopped must not continue alone, even if the others have ended by then."""
    for others_end in (False, True):
        with start(program, placement, 4, 100, HOCKET_HEARTBEAT_TIMEOUT="1s") as job:
            stopped, since = chance.choice(job.members()[:2]), time.monotonic()
            stopped.exclude()
            stopped.signal(signal.SIGSTOP)
            job.settle(since)
            if others_end:
                job.finish()
            stopped.signal(signal.SIGCONT)
            expect_stopped(job, [stopped], since)
            job.finish()
    print(f"stops, {placement}: the stopped rank ended with HK_NO_QUORUM")


def connect(hosts: list[int], bridge: str) -> None:
    commands = "".join(f"link set port{host} master {bridge}\n" for host in hosts)
    subprocess.run(["ip", "-n", "switch", "-batch", "-"], input=commands.encode(), check=True)


def partition(job: Job, chance: random.Random, hosts: list[int], seen: Counter[str]) -> None:
    cut_off = chance.sample(sorted(set(hosts)), chance.randint(1, len(set(hosts)) - 1))
    members = job.members()
    sides = [[p for p, h in zip(members, hosts) if (h in cut_off) == side] for side in (0, 1)]
    minority, majority = sorted(sides, key=lambda side: (len(side), members[0] in side))
    seen["even splits"] += len(minority) == len(majority)
    seen["with rank 0 in the minority"] += members[0] in minority
    heals = chance.random() < 0.3
    since = time.monotonic()
    connect(cut_off, "br1")
    if heals:  # around the heartbeat timeout, so that ranks disagree on who is lost
        time.sleep(1 + chance.random())
        connect(cut_off, "br0")
        seen["healed during the recovery"] += 1
        seen["that stopped all ranks"] += not job.finish_any()
        return
    for process in minority:
        process.exclude()
    job.settle(since)
    expect_stopped(job, minority, since)
    connect(cut_off, "br0")
    job.finish()


def test_partitions(program: Path, chance: random.Random, quick: bool) -> None:
    try:
        testbed.create(HOSTS)
    except SystemExit:
        pytest.skip("emulated hosts need root and iproute2")
    subprocess.run(["ip", "-n", "switch", "link", "add", "br1", "up", "type", "bridge"], check=True)
    seen: Counter[str] = Counter()
    for _ in range(2 if quick else 50):
        hosts = [h for h in range(chance.randint(2, HOSTS)) for _ in range(chance.randint(1, 2))]
        variables = {"HOCKET_HEARTBEAT_TIMEOUT": "1s", "HOCKET_TUNE": "off"}
        variables |= bootstrap_on(0)
        with Job(program, chance.choice(COUNTS), variables) as job:
            job.launch([emulated(host) for host in hosts])
            seen["partitions"] += 1
            partition(job, chance, hosts, seen)
    print("partitions:", ", ".join(f"{n} {kind}" for kind, n in seen.items()))


def test_cycles(program: Path, chance: random.Random, quick: bool, placement: str) -> None:
    """Rank 0 survives, and must use no more in the last quarter than in the second."""
    rounds = 48 if quick else 200
    # Blocks in malloc's thread cache would count as used.
    with start(program, placement, 4, 100, GLIBC_TUNABLES="glibc.malloc.tcache_count=0") as job:
        samples = []
        for _ in range(rounds):
            job.settle(chance.choice(job.members()[1:]).kill())
            job.add()
            job.settle(0)
            require(len(job.members()) == 4, "the new rank could not join")
            samples.append(job.members()[0].resources)
        job.finish()
    quarter = rounds // 4
    early, late = samples[quarter : 2 * quarter], samples[-quarter:]
    text = []
    # The slack covers connections that are still opening.
    slacks = {"descriptors": 4, "mappings": 4, "heap bytes": 16 << 10, "resident": 1 << 20}
    for column, (kind, slack) in enumerate(slacks.items()):
        # Not the minimum: a rare sample precedes some connections, and lacks megabytes of buffers.
        outliers = max(quarter // 5, 5)
        before, after = (sorted(s[column] for s in part)[outliers] for part in (early, late))
        require(after <= before + slack, f"{kind} grew from {before} to {after}")
        text.append(f"{kind} {before} -> {after}")
    print(f"cycles, {placement}: {rounds} of shrink and grow;", ", ".join(text))
