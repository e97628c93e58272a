# SPDX-License-Identifier: Apache-2.0
"""Trains unchanged scripts with HOCKET_GRADIENT_WIRE.

Each fine-tuning runs uncompressed with three seeds. With a codec, the seed of the median loss must
stay between the other two. Another seed would leave that range by any change in one direction.

With lowrank, three seeds run for 300 steps, and a fine-tuning's mean loss may rise by 1 %.
"""

from __future__ import annotations

import argparse
import os
import statistics
import sys
import sysconfig
from pathlib import Path
from unittest import mock

HERE = Path(__file__).resolve().parent
sys.path[:0] = [f"{HERE.parent}/support", f"{HERE.parent}/python/clients"]

import clients  # noqa: E402
import job  # noqa: E402
import testbed  # noqa: E402

HOSTS = {"text": 2, "images": 4}
PARTS = ["frameworks", *HOSTS, "lowrank"]
LOW_RANK_RUNS = "pythia:AdamW pythia:SGD images:AdamW scratch:AdamW".split()
LOW_RANK_STEPS = 300
OPTIMIZERS = ["AdamW", "SGD"]
NOTICE = "compresses the gradients in DDP's all_reduce"
LIMIT_S = 1800


def check_framework(client: clients.Client, wire: str) -> None:
    client.install()
    with mock.patch.dict(os.environ, HOCKET_GRADIENT_WIRE=wire, HOCKET_TRANSPORT="tcp"):
        result = clients.run(client, wire, "hocket", *client.run.values())
    log = clients.log_of(client, wire, "hocket").read_text()
    assert result.passed and log.count(NOTICE) == 1, log
    print(f"{client.program}: trains with {wire}", flush=True)


def word_after(label: str, output: str) -> str:
    return output.rpartition(f"{label} ")[2].split()[0]


def fine_tune(command: list[object], hosts: int, seed: int, wire: str) -> tuple[float, int]:
    """Returns the held-out loss, and the bytes that the last host has sent."""
    variables = {
        **clients.NO_TELEMETRY,
        "HF_HUB_OFFLINE": 1,
        "HOCKET_REPLACE": "gloo" * ("--hook" not in command),
        "HOCKET_OPTIMIZE": "allocator",  # saves time, and changes no result
        "HOCKET_GRADIENT_WIRE": wire,
        "HOCKET_TORCH_CACHE": f"{sysconfig.get_path('platlib')}/hocket.extension",
        "GLOO_SOCKET_IFNAME": "eth0",
        "MASTER_ADDR": testbed.address(0),
        "MASTER_PORT": 29500,
        "WORLD_SIZE": hosts,
    }
    before = testbed.sent_bytes(hosts - 1)
    with job.Job(variables) as ranks:
        for rank in range(hosts):
            ranks.start([*command, "--seed", seed], {"RANK": rank}, job.emulated(rank))
        codes = ranks.wait(LIMIT_S)
        outputs = [process.output for process in ranks.processes]
    assert not any(codes) and (NOTICE in outputs[0]) == (wire != "off"), "\n".join(outputs)
    assert len({word_after("weights", output) for output in outputs}) == 1, "replicas differ"
    loss, sent = float(word_after("held-out", outputs[0])), testbed.sent_bytes(hosts - 1) - before
    print(f"  seed {seed}, {wire}: {loss:.4f}, {sent / 1e6:.0f} MB sent by a host", flush=True)
    return loss, sent


def prepare(build: Path, task: str) -> tuple[list[object], float]:
    """Downloads the model. Returns the script's command, and the loss before training."""
    (client := clients.find(build)["transformers_trainer"]).install()
    command: list[object] = [client.place / "venv/bin/python", HERE / "fine_tune.py", task]
    done = job.run(command, clients.NO_TELEMETRY, timeout_s=LIMIT_S)
    assert done.returncode == 0, done.stdout
    return command, float(word_after("held-out", done.stdout))


def check_loss(build: Path, task: str, optimizer: str, wires: list[str]) -> None:
    command, initial = prepare(build, task)
    print(f"{task}, {optimizer}, {HOSTS[task]} hosts: initial loss {initial:.4f}", flush=True)
    command.append(optimizer)
    exact = sorted((*fine_tune(command, HOSTS[task], seed, "off"), seed) for seed in range(3))
    (lowest, *_), (_, exact_bytes, seed), (highest, *_) = exact
    assert highest - lowest < initial - highest, "training has gained less than the seeds differ"
    for wire in wires:
        loss, sent = fine_tune(command, HOSTS[task], seed, wire)
        assert lowest <= loss <= highest and sent < exact_bytes / 2


def check_low_rank(build: Path, task: str, optimizer: str) -> bool:
    command, initial = prepare(build, task)
    print(f"{task}, {optimizer}, 2 hosts: initial loss {initial:.4f}", flush=True)
    command += [optimizer, "--steps", LOW_RANK_STEPS]
    exact, low_rank = (
        statistics.mean(fine_tune(command, 2, seed, wire)[0] for seed in range(3))
        for wire in ("off", "lowrank")
    )
    print(f"  the mean loss changes by {100 * (low_rank / exact - 1):+.2f} %", flush=True)
    if optimizer == "AdamW" and task in ("pythia", "scratch"):
        print("  with a resume every 30 steps:")
        fine_tune([*command, "--resume-every", 30], 2, 0, "lowrank")
    return exact < initial and low_rank < (initial if task == "scratch" else 1.01 * exact)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=Path)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--optimizers", nargs="+", choices=OPTIMIZERS, default=OPTIMIZERS)
    parser.add_argument("--wires", nargs="+", default=["fp8", "int8"])
    parser.add_argument("--lowrank", nargs="+", default=LOW_RANK_RUNS)
    args = parser.parse_args()
    known = clients.find(build := args.build.resolve())
    if "frameworks" in args.only:
        for name in "lightning_digits", "transformers_trainer":
            for wire in *args.wires, "lowrank:8":  # their matrices are too small for the default
                check_framework(known[name], wire)
    if set(args.only) != {"frameworks"}:
        testbed.create(max(HOSTS.values()))
    for task in filter(args.only.__contains__, HOSTS):
        for optimizer in args.optimizers:
            check_loss(build, task, optimizer, args.wires)
    if "lowrank" in args.only:
        failed = [run for run in args.lowrank if not check_low_rank(build, *run.split(":"))]
        assert not failed, f"lowrank has lost too much in {failed}"


if __name__ == "__main__":
    main()
