# SPDX-License-Identifier: Apache-2.0
"""Runs Ray Train, ray.util.collective and the recipes of the Ray guide on a two-node cluster."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import ray_cluster
from nodes import Nodes
from ray_cluster import ROOT
from secret_rank import PAYLOAD

PAGE = (ROOT / "docs/guides/ray.md").read_text()
TRAINING = "python -m ray_training"


def recipe(part: str) -> str:
    """Returns the command of the manual that contains `part`."""
    (command,) = (block for block in re.findall(r"```sh\n(.*?)\n```", PAGE, re.S) if part in block)
    return command


@pytest.fixture(scope="module")
def nodes(build: Path) -> Iterator[Nodes]:
    packages = ray_cluster.install(build)
    with Nodes(2) as nodes:
        (nodes.folder / "examples").symlink_to(ROOT / "examples")
        ray_cluster.start(nodes, build, packages)
        yield nodes


def check(nodes: Nodes, command: str, expected: str) -> None:
    result = nodes.run(0, "bash", "-c", command, timeout=600)
    assert result.returncode == 0 and expected in result.stdout, result.stdout[-8000:]


def test_a_group_on_one_node_needs_nothing(nodes: Nodes) -> None:
    check(nodes, "python -m ray_secret one_node", "passed")


@pytest.mark.full(after=1)
@pytest.mark.parametrize("level", ["default", "secret"])
@pytest.mark.parametrize("api", ["collective", "train"])
def test_a_stranger_is_refused_and_sees_no_payload(nodes: Nodes, api: str, level: str) -> None:
    """The level `secret` shows that the capture can see the payload."""
    packets = nodes.watch_for(PAYLOAD)
    check(nodes, f"python -m ray_secret {api} {level}", "passed")
    assert [count > 0 for count in packets()] == [level == "secret"] * 2


@pytest.mark.sampled(1, group="ray")
def test_collective_groups(nodes: Nodes) -> None:
    check(nodes, "python -m ray_groups", "passed: stale_id")


@pytest.mark.sampled(1, group="ray")
def test_replace_in_the_driver(nodes: Nodes) -> None:
    """A killed worker is named, and the retry reaches the losses."""
    command = recipe("HOCKET_REPLACE").replace("python train.py", f"{TRAINING} replace")
    check(nodes, command, "passed: replace")


@pytest.mark.full
@pytest.mark.parametrize("case", ["exception", "config", "frozen", "gloo_remains"])
def test_training(nodes: Nodes, case: str) -> None:
    check(nodes, f"{TRAINING} {case}", "passed")


@pytest.mark.full
def test_replace_off(nodes: Nodes) -> None:
    check(nodes, f"HOCKET_REPLACE=off {TRAINING} replace_off", "passed")


@pytest.mark.full
def test_recipe_for_collectives(nodes: Nodes) -> None:
    check(nodes, recipe("ray_collective.py"), "sums: [[3.0")


@pytest.mark.full
def test_recipe_for_ray_train(nodes: Nodes) -> None:
    check(nodes, recipe("ray_train.py"), "rank 1 on hocket: loss")


def test_no_process_tried_to_leave_the_cluster(nodes: Nodes) -> None:
    """Must be the last."""
    assert [ray_cluster.unrouted_attempts(nodes, node) for node in range(2)] == [0, 0]
