# SPDX-License-Identifier: Apache-2.0
"""Validates examples/kubernetes.yaml, and replays its start-up on emulated nodes."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from common import ROOT, output, virtualenv
from job import Job
from kubernetes_pods import Pods
from nodes import Nodes

MANIFEST = ROOT / "examples/kubernetes.yaml"
SECRET, OTHER_SECRET = os.urandom(32).hex(), os.urandom(32).hex()
TO_JSON = "import json, sys, yaml; print(json.dumps([*yaml.safe_load_all(open(sys.argv[1]))]))"
# A rank that uses hocket's own bootstrap. With an argument it dies before its all_reduce.
RANK = """
import array, hocket, os, sys
comm = hocket.init()
comm.barrier()
if sys.argv[1:]:
    os.kill(os.getpid(), 9)
ones = array.array("f", [1])
comm.all_reduce(ones, out=ones)
print("sum", ones[0])
"""
SMALL = ["python", "-c", RANK]


@pytest.fixture(scope="module")
def validator(build: Path) -> Path:
    return virtualenv(build / "kubernetes-validate", "kubernetes-validate")


@pytest.fixture(scope="module")
def manifest(validator: Path) -> dict[str, Any]:
    """The manifest's objects by kind."""
    objects = json.loads(output([validator / "bin/python", "-c", TO_JSON, MANIFEST]))
    return {each["kind"]: each for each in objects}


@pytest.fixture(scope="module")
def nodes(manifest: dict[str, Any]) -> Iterator[Nodes]:
    with Nodes(manifest["Job"]["spec"]["completions"]) as nodes:
        yield nodes


@pytest.fixture
def pods(nodes: Nodes, manifest: dict[str, Any]) -> Iterator[Pods]:
    names = "PYTHONPATH", "HOCKET_LIBRARY", "OMP_NUM_THREADS"
    # The pods' user cannot write to the cache of the native extension.
    image = {name: os.environ[name] for name in names} | {"HOCKET_TORCH_BACKEND": "python"}
    with Job() as job:
        yield Pods(job, nodes, manifest, image)


def test_the_manifest_is_valid(validator: Path, manifest: dict[str, Any], tmp_path: Path) -> None:
    strict = [validator / "bin/kubernetes-validate", "--strict"]
    assert output([*strict, MANIFEST]).count("passed for resource") == 3
    planted = tmp_path / "planted.yaml"
    planted.write_text(MANIFEST.read_text().replace("subdomain:", "subDomain:"))
    done = subprocess.run([*strict, planted], capture_output=True, text=True, check=False)
    assert done.returncode and "subDomain" in done.stdout + done.stderr, done
    job = manifest["Job"]["spec"]
    assert job["parallelism"] == job["completions"]
    assert job["template"]["spec"]["restartPolicy"] == "OnFailure"


def test_training_with_late_names(pods: Pods) -> None:
    """Rank 0 starts last, and not even it can resolve its name at first."""
    pods.publish()
    ranks = {index: pods.start(index, SECRET) for index in (2, 1, 0)}
    for rank in ranks.values():
        rank.wait_for("cannot be retrieved")  # from torch's store
    pods.publish(0)
    ranks[0].expect("from the losses of one process")
    ranks[1].expect()
    ranks[2].expect()


def test_a_wrong_secret_is_refused(pods: Pods) -> None:
    pods.publish(0)
    pods.start(0, "REPLACE", SMALL).expect("too short for a secret", fails=True)
    ranks = [pods.start(index, SECRET, SMALL) for index in (0, 2)]
    pods.start(1, OTHER_SECRET, SMALL).expect("another secret", fails=True)
    for rank in [*ranks, pods.start(1, SECRET, SMALL)]:
        rank.expect("sum 3.0")


def test_all_restart_after_a_crash(pods: Pods) -> None:
    pods.publish(0)
    ranks = [pods.start(index, SECRET, SMALL + ["die"] * (index == 1)) for index in range(3)]
    ranks.pop(1).expect(fails=True)
    restarted = [pods.start(1, SECRET, SMALL)]
    for index, rank in zip((0, 2), ranks):
        rank.expect("rank 1 (host train-1", fails=True)
        restarted.append(pods.start(index, SECRET, SMALL))
    for rank in restarted:
        rank.expect("sum 3.0")


@pytest.mark.full
def test_bootstrap_with_late_names(pods: Pods) -> None:
    pods.publish()
    ranks = [pods.start(index, SECRET, SMALL) for index in range(3)]
    ranks[1].wait_for("cannot be resolved")
    pods.publish(0)
    for rank in ranks:
        rank.expect("sum 3.0")
