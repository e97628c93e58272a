# SPDX-License-Identifier: Apache-2.0
"""Validates examples/kubernetes.yaml, and replays its start-up on emulated nodes."""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "bench"))
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "support"))

from common import ROOT, output, virtualenv
from kubernetes_pods import Pods
from nodes import Nodes

MANIFEST = ROOT / "examples/kubernetes.yaml"
VALIDATOR_VERSION = "1.37.0"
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


def validate(venv: Path) -> dict[str, Any]:
    """Returns the manifest's objects by kind."""
    strict = [venv / "bin/kubernetes-validate", "--strict"]
    assert output([*strict, MANIFEST]).count("passed for resource") == 3
    planted = venv / "planted.yaml"
    planted.write_text(MANIFEST.read_text().replace("subdomain:", "subDomain:"))
    done = subprocess.run([*strict, planted], capture_output=True, text=True, check=False)
    assert done.returncode and "subDomain" in done.stdout + done.stderr, done
    return {
        o["kind"]: o for o in json.loads(output([venv / "bin/python", "-c", TO_JSON, MANIFEST]))
    }


def training_with_late_names(pods: Pods) -> None:
    """Rank 0 starts last, and not even it can resolve its name at first."""
    pods.publish()
    ranks = {index: pods.start(index, SECRET) for index in (2, 1, 0)}
    for rank in ranks.values():
        rank.wait_for("cannot be retrieved")  # from torch's store
    pods.publish(0)
    ranks[0].expect("from the losses of one process")
    ranks[1].expect()
    ranks[2].expect()


def a_wrong_secret_is_refused(pods: Pods) -> None:
    pods.publish(0)
    pods.start(0, "REPLACE", SMALL).expect("too short for a secret", fails=True)
    ranks = [pods.start(index, SECRET, SMALL) for index in (0, 2)]
    pods.start(1, OTHER_SECRET, SMALL).expect("another secret", fails=True)
    for rank in [*ranks, pods.start(1, SECRET, SMALL)]:
        rank.expect("sum 3.0")


def all_restart_after_a_crash(pods: Pods) -> None:
    pods.publish(0)
    ranks = [pods.start(index, SECRET, SMALL + ["die"] * (index == 1)) for index in range(3)]
    ranks.pop(1).expect(fails=True)
    restarted = [pods.start(1, SECRET, SMALL)]
    for index, rank in zip((0, 2), ranks):
        rank.expect("rank 1 (host train-1", fails=True)
        restarted.append(pods.start(index, SECRET, SMALL))
    for rank in restarted:
        rank.expect("sum 3.0")


def bootstrap_with_late_names(pods: Pods) -> None:
    pods.publish()
    ranks = [pods.start(index, SECRET, SMALL) for index in range(3)]
    ranks[1].wait_for("cannot be resolved")
    pods.publish(0)
    for rank in ranks:
        rank.expect("sum 3.0")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--build", type=Path, required=True)
    parser.add_argument("--quick", action="store_true")
    args = parser.parse_args()
    folder = args.build.resolve() / f"kubernetes-validate-{VALIDATOR_VERSION}"
    manifest = validate(virtualenv(folder, f"kubernetes-validate=={VALIDATOR_VERSION}"))
    print("ok: the manifest is valid, and a planted mistake is not", flush=True)
    job = manifest["Job"]["spec"]
    assert job["parallelism"] == job["completions"]
    assert job["template"]["spec"]["restartPolicy"] == "OnFailure"
    cases = [a_wrong_secret_is_refused, all_restart_after_a_crash, training_with_late_names]
    if not args.quick:
        cases.append(bootstrap_with_late_names)
    names = "PYTHONPATH", "PYTHONDONTWRITEBYTECODE", "HOCKET_LIBRARY", "OMP_NUM_THREADS"
    # The pods' user cannot write to the cache of the native extension.
    image = {name: os.environ[name] for name in names} | {"HOCKET_TORCH_BACKEND": "python"}
    with Nodes(job["completions"]) as nodes:
        for case in cases:
            case(Pods(nodes, manifest, image))
            print(f"ok: {case.__name__.replace('_', ' ')}", flush=True)


if __name__ == "__main__":
    main()
