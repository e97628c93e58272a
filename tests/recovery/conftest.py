# SPDX-License-Identifier: Apache-2.0
"""The options of `make suite NAME=recovery`."""

import random
from pathlib import Path

import pytest
from sample import FULL, SETTING


def pytest_addoption(parser):
    parser.addoption("--quick", action="store_true", help="a few faults of each kind")
    parser.addoption("--seed", type=int, default=random.randrange(1 << 30) if FULL else SETTING)
    parser.addoption("--placements", default="shm,tcp,mixed", help="also: ib")
    parser.addoption("--ddp-rounds", type=int, default=2, help="DDP jobs with random kills")
    parser.addoption("--ddp-kills", type=int, default=10, help="in each; a job lasts for about 15")
    parser.addoption("--spot-jobs", type=int, default=100, help="jobs on preemptible hosts")
    parser.addoption("--spot-api", default="torch", help="also: numpy")
    parser.addoption("--spot-report", help="a file that gets each job's events and outcome")


def pytest_configure(config):
    """Lets a word such as `kills` select that test of test_campaign.py."""
    if parts := [word for word in config.args if word.isidentifier() and not Path(word).exists()]:
        file = Path(__file__).with_name("test_campaign.py")
        config.args = [f"{file}::test_{part}" for part in parts]


def pytest_generate_tests(metafunc):
    option = metafunc.config.option
    if "placement" in metafunc.fixturenames:
        only_first = option.quick and metafunc.function.__name__ in ("test_large", "test_cycles")
        metafunc.parametrize("placement", option.placements.split(",")[: 1 if only_first else None])
    if "spot_job" in metafunc.fixturenames:
        metafunc.parametrize("spot_job", range(option.spot_jobs))
    if "ddp_round" in metafunc.fixturenames:
        metafunc.parametrize("ddp_round", range(option.ddp_rounds))


@pytest.fixture
def quick(request):
    return request.config.option.quick


@pytest.fixture
def chance(request):
    """Each case has its own sequence, so it can be replayed alone."""
    print(f"\n{request.node.name}, --seed {request.config.option.seed}")
    return random.Random(f"{request.config.option.seed} {request.node.name}")
