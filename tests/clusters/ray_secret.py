# SPDX-License-Identifier: Apache-2.0
"""Runs a Ray case for the secret: ray_secret.py one_node | collective LEVEL | train LEVEL"""

from __future__ import annotations

import os
import sys
import tempfile
from typing import Any

import numpy
import pytest
import ray
import secret_rank  # Ray would send a global with the payload along with the actor's class
from ray.util import collective

import hocket.ray

LIMIT_S = 300


@ray.remote(num_cpus=0)
class Actor:
    def exchange(self, rank: int) -> None:
        hocket.ray.set_group_options("default", init_timeout=LIMIT_S)
        collective.init_collective_group(2, rank, hocket.ray.BACKEND)
        sent = numpy.frombuffer(secret_rank.DATA, "u1")
        received = [numpy.zeros_like(sent) for _ in range(2)]
        collective.allgather(received, sent)
        assert [part.tobytes() for part in received] == [secret_rank.DATA] * 2
        collective.destroy_collective_group()


def start(rank: int, node: int, **variables: str) -> Any:
    actor = Actor.options(resources={f"host{node}": 1}, runtime_env={"env_vars": variables})
    return actor.remote().exchange.remote(rank)


def train(resources: dict[str, int], **variables: str) -> None:
    from ray.train import ScalingConfig
    from ray.train.torch import TorchTrainer

    workers = ScalingConfig(num_workers=2, resources_per_worker=resources)
    config = hocket.ray.TorchConfig(settings=variables)
    TorchTrainer(secret_rank.exchange_in_torch, scaling_config=workers, torch_config=config).fit()


def main(case: str, level: str = "default") -> None:
    ray.init(address="auto")
    variables = {} if level == "default" else {"HOCKET_SECURITY": level}
    with tempfile.TemporaryDirectory(dir=".") as folder:
        # Ray's token is in the real home folder.
        token = os.path.expanduser("~/.ray/auth_token")
        other_home = {"HOME": os.path.abspath(folder), "RAY_AUTH_TOKEN_PATH": token}
        if case == "one_node":
            variables = other_home | {"HOCKET_LIBCRYPTO": "off"}
            ray.get([start(rank, 1, **variables) for rank in range(2)], timeout=LIMIT_S)
            assert not os.path.exists(f"{folder}/.config/hocket")
            train({"host1": 1}, HOCKET_LIBCRYPTO="off", HOCKET_SECRET_FILE="off")
        elif case == "collective":
            root = start(0, 0, **variables)
            with pytest.raises(hocket.BootFailed, match="has another secret"):
                ray.get(start(1, 1, **variables, **other_home), timeout=LIMIT_S)
            ray.get([root, start(1, 1, **variables)], timeout=LIMIT_S)
        else:
            train({"CPU": 2}, **variables)  # a whole node each
    print("passed")


if __name__ == "__main__":
    main(*sys.argv[1:])
