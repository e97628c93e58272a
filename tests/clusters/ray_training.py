# SPDX-License-Identifier: Apache-2.0
"""Driver of the Ray Train cases: ray_training.py CASE... Each has one worker on each node.

It does not import hocket itself, so that `replace` is a program written for Gloo.
"""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import sys
import tempfile
from pathlib import Path

import pytest
import ray
import torch
import torch.distributed as dist
from ray.train import FailureConfig, RunConfig, ScalingConfig, TrainingFailedError
from ray.train.torch import TorchTrainer

from train import train


def is_on_hocket(group):
    module = sys.modules.get("hocket.torch.backend._group")
    return bool(module and module.backend_of(group))


def work(config):
    """Trains, and writes the outcome to a file. Rank 1 fails in the first attempt if told to."""
    folder, rank = Path(config["folder"]), dist.get_rank()
    marker = folder / f"started{rank}"
    failure = None if marker.exists() else config["failure"]
    marker.write_text(socket.gethostname())
    if failure == "raise" and rank == 1:
        raise ValueError("bad batch")
    if failure == "freeze":
        # The second report waits until the controller has finished the start and polled the first.
        ray.train.report({})
        ray.train.report({})
        dist.barrier()
        if rank == 1:
            os.kill(os.getpid(), signal.SIGSTOP)
        raise ValueError("bad batch")
    try:
        losses = train(kill_rank=1 if failure == "kill" else None)
    except dist.DistBackendError as error:
        (folder / f"error{rank}").write_text(str(error))
        raise
    outcome = {
        "losses": losses,
        "backend": dist.get_backend(),
        "on_hocket": [is_on_hocket(dist.group.WORLD), is_on_hocket(dist.new_group(backend="gloo"))],
        "settings": {name: os.getenv(name) for name in ("HOCKET_STALL", "HOCKET_SLOTS")},
    }
    (folder / f"outcome{rank}").write_text(json.dumps(outcome))


def fit(folder, torch_config=None, failure=None, retries=0, **worker_environment):
    TorchTrainer(
        work,
        train_loop_config={"folder": str(folder), "failure": failure},
        torch_config=torch_config,
        scaling_config=ScalingConfig(num_workers=2, placement_strategy="STRICT_SPREAD"),
        run_config=RunConfig(
            storage_path=str(folder),
            failure_config=FailureConfig(max_failures=retries),
            worker_runtime_env=worker_environment,
        ),
    ).fit()


def check_outcomes(folder, backend, on_hocket=True):
    """Checks both ranks against a local run, and returns the settings of rank 0."""
    outcomes = [json.loads((folder / f"outcome{rank}").read_text()) for rank in range(2)]
    assert {(folder / f"started{rank}").read_text() for rank in range(2)} == {"host0", "host1"}
    for outcome in outcomes:
        torch.testing.assert_close(outcome["losses"], train(), rtol=1e-4, atol=0)
        assert (outcome["backend"], outcome["on_hocket"]) == (backend, [on_hocket] * 2), outcome
    return outcomes[0]["settings"]


def hocket_config(**arguments):
    import hocket.ray

    return hocket.ray.TorchConfig(**arguments)


def replace(folder):
    """HOCKET_REPLACE is set only in the driver. It also holds for the workers of a retry."""
    assert os.environ["HOCKET_REPLACE"] == "gloo" and "hocket.ray" not in sys.modules
    os.environ["HOCKET_STALL"] = "77"
    fit(folder, failure="kill", retries=1)
    error = (folder / "error0").read_text()
    assert re.search(r"rank 1 \(host host[01], pid \d+\) died", error), error
    assert check_outcomes(folder, "gloo")["HOCKET_STALL"] == "77"


def replace_off(folder):
    assert os.environ["HOCKET_REPLACE"] == "off"
    fit(folder)
    check_outcomes(folder, "gloo", on_hocket=False)


def config(folder):
    """The workers of a retry get the driver's settings, unless they have their own."""
    os.environ.update(HOCKET_STALL="77", HOCKET_SLOTS="4")
    fit(folder, hocket_config(), "raise", retries=1, env_vars={"HOCKET_SLOTS": "6"})
    assert check_outcomes(folder, "hocket") == {"HOCKET_STALL": "77", "HOCKET_SLOTS": "6"}


def exception(folder):
    with pytest.raises(TrainingFailedError, match="ValueError: bad batch"):
        fit(folder, hocket_config(), failure="raise")


def frozen(folder):
    """Rank 0 fails while rank 1 is stopped. The workers' shutdown must not wait for rank 1."""
    ray.shutdown()
    rays_own_limit = {"TORCH_PROCESS_GROUP_SHUTDOWN_TIMEOUT_S": "1"}
    ray.init(address="auto", runtime_env={"env_vars": rays_own_limit})
    with pytest.raises(TrainingFailedError, match="ValueError: bad batch"):
        fit(folder, hocket_config(), failure="freeze")


def gloo_remains(folder):
    """The workers keep Gloo, as the Python backend of some PyTorch versions does beside a GPU."""
    ray.shutdown()  # only a job can have a setup hook
    ray.init(address="auto", runtime_env={"worker_process_setup_hook": "ray_training.keep_gloo"})
    with pytest.raises(TrainingFailedError, match=r"rank \d: this Ray Train worker runs on Gloo"):
        fit(folder, hocket_config(backend="gloo"))


def keep_gloo():
    import hocket.torch

    keep_gloo.context = hocket.torch.original()
    keep_gloo.context.__enter__()


if __name__ == "__main__":
    ray.init(address="auto")
    for name in sys.argv[1:]:
        globals()[name](Path(tempfile.mkdtemp(dir=Path.cwd())))
        print(f"passed: {name}", flush=True)
