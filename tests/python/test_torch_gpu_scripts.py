# SPDX-License-Identifier: Apache-2.0
"""Unchanged scripts train with HOCKET_GRADIENT_WIRE on two emulated hosts. They need a real GPU."""

import importlib.util
import re
import sys
from pathlib import Path

import gpu_device
import job
import pytest

pytestmark = pytest.mark.skipif(not gpu_device.is_real(), reason="these scripts need a GPU")
ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples/plain_ddp.py"
NOTICE = "compresses the gradients in DDP's all_reduce"


def on_two_hosts(wire, *arguments, **variables):
    """Returns the output of each rank."""
    with job.Job({"HOCKET_GRADIENT_WIRE": wire, "GLOO_SOCKET_IFNAME": "lo", **variables}) as hosts:
        common = {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": hosts.reserve_port(), "WORLD_SIZE": 2}
        for rank in range(2):
            own = {"RANK": rank, "GROUP_RANK": rank, "LOCAL_RANK": 0, "LOCAL_WORLD_SIZE": 1}
            own |= {"HOCKET_HOST_KEY": rank, **gpu_device.nccl_variables(rank, "lo")}
            hosts.start([sys.executable, *arguments], common | own)
        assert hosts.wait(150) == [0, 0], hosts.log()
        outputs = [process.output for process in hosts.processes]
    assert NOTICE in outputs[0], outputs[0]
    return outputs


def accuracy(output):
    return float(re.search(r"accuracy ([\d.]+) %", output)[1])


@pytest.mark.parametrize("wire", ["fp8", "lowrank"])
def test_example(wire, record_property):
    """One of the 300 held-out images is a third of a point."""
    on_cpu = accuracy(on_two_hosts(wire, EXAMPLE, HOCKET_REPLACE="gloo")[0])
    on_gpu = accuracy(on_two_hosts(wire, EXAMPLE, "--device", "cuda", "--backend", "nccl")[0])
    record_property("note", f"accuracy {on_gpu} % under NCCL, {on_cpu} % on CPUs")
    assert on_gpu >= on_cpu - 1 > 80


@pytest.mark.parametrize("replace", ["gloo", "off"])
def test_example_on_one_gpu(replace):
    command = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2"]
    variables = {"HOCKET_REPLACE": replace, "GLOO_SOCKET_IFNAME": "lo"}
    done = job.run([*command, EXAMPLE, "--device", "cuda"], variables)
    assert done.returncode == 0 and accuracy(done.stdout) > 85, done.stdout


@pytest.mark.parametrize(
    "framework, package, wire",
    [
        ("trainer", "transformers", "lowrank"),
        ("lightning", "lightning", "fp8"),
        ("accelerate", "accelerate", "fp8"),
    ],
)
def test_framework(framework, package, wire):
    if not importlib.util.find_spec(package):  # an import could initialize CUDA before later forks
        pytest.skip(f"{package} is not installed")
    outputs = on_two_hosts(wire, ROOT / "tests/gpu/trainer_job.py", framework)
    results = [re.search(r"losses (\S+) (\S+) weights (\w+)", output) for output in outputs]
    assert results[0][3] == results[1][3] and float(results[0][2]) < 0.7 * float(results[0][1])
