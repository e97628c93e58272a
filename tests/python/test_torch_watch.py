# SPDX-License-Identifier: Apache-2.0
"""HOCKET_WATCH on the real Gloo. test_torch_gpu_watch.py has backends with streams."""

import contextlib
import os
import signal
import time

import pytest
import torch
import torch.distributed as dist
from ranks import die, wait_for
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
from watched_job import WatchedJob, hang, line_of

import hocket.torch

full = pytest.mark.full
HOSTS = pytest.mark.parametrize("hosts", [pytest.param("aaa", marks=full), "abc"])


def usual():
    dist.all_reduce(torch.ones(8))


MISTAKES = {
    "operation": lambda: dist.broadcast(torch.ones(8), 0),
    "type": lambda: dist.all_reduce(torch.ones(8, dtype=torch.int32)),
    "reduction": lambda: dist.all_reduce(torch.ones(8), dist.ReduceOp.MAX),
}


@pytest.mark.parametrize(
    "kind, hosts",
    [
        ("type", "abc"),
        pytest.param("operation", "aab", marks=full),
        pytest.param("reduction", "aaa", marks=full),
    ],
)
def test_a_wrong_call_ends_the_job_although_thousands_follow(kind, hosts):
    def body(rank):
        for step in range(10**9):
            MISTAKES[kind]() if (rank, step) == (1, 40) else usual()

    with WatchedJob(body, hosts) as job:
        assert job.wait() == [1, 1, 1]
        for output in job.outputs():
            assert f"They differ in {kind}." in output and "ranks 0, 2: all_reduce #41" in output
            assert f"Rank 0 called all_reduce at {line_of(usual, 'all_reduce')} in usual" in output
            assert " at test_torch_watch.py:" in output.partition("Rank 1 called")[2]
        answer = job.answer()
        assert (answer["cause"], answer["culprits"]) == ("different_call", [1])


@full
@pytest.mark.parametrize("hosts", ["aa", "ab"])
@pytest.mark.parametrize("end", [dist.destroy_process_group, lambda: None, lambda: os._exit(0)])
def test_a_short_job_does_not_end_well_with_a_wrong_sum(hosts, end):
    def body(rank):
        MISTAKES["type"]() if rank else usual()
        end()

    with WatchedJob(body, hosts) as job:
        assert 1 in job.wait()
        assert "They differ in type" in "".join(job.outputs())


@full
def test_ranks_outside_the_group_end_too():
    def body(rank):
        pair = dist.new_group([0, 1], group_desc="pair")
        if rank < 2:
            dist.broadcast(torch.ones(1), rank, pair)
        hang()

    with WatchedJob(body, "aab") as job:
        assert job.wait() == [1, 1, 1]
        assert "They differ in root" in job.outputs()[0] and "in group pair" in job.outputs()[0]
        assert "calls that differ between ranks 0 and 1" in job.outputs()[2]


@full
def test_why_finds_a_size_on_which_gloo_aborts():
    def body(rank):
        usual()
        dist.send(torch.ones(9), 1) if rank == 0 else dist.recv(torch.ones(8), 0)
        hang()

    with WatchedJob(body, "aa") as job:
        assert job.processes[1].wait() == -signal.SIGABRT
        answer = job.answer()
        assert answer["cause"] == "different_call"
        assert "f32[9] to rank 1" in answer["summary"] and "f32[8] from" in answer["summary"]


def correct_calls(rank):
    """Ranks differ in all that Gloo allows."""
    shape, dtype = ((2, 4), torch.float32) if rank else ((8,), torch.int32)
    dist.all_reduce(torch.ones(shape))
    dist.broadcast(torch.ones(shape, dtype=dtype), 0)
    if rank:
        dist.all_gather([torch.ones(2) for _ in range(3)], torch.ones(2))
    else:
        dist.all_gather_single(torch.ones(6), torch.ones(2))
    dist.all_to_all_single(torch.ones(3 * rank), torch.ones(3), [rank] * 3, [0, 1, 2])
    dist.all_reduce(torch.eye(4)[rank:].sum(0).to_sparse())
    dist.all_gather_object([None] * 3, "x" * rank)
    with pytest.raises((RuntimeError, ValueError)):  # Gloo refuses it, with other arguments
        dist.all_gather([torch.ones(rank + 1)], torch.ones(rank + 1))
    if rank == 1:
        with pytest.raises((RuntimeError, ValueError)):
            dist.all_gather([torch.ones(1)], torch.ones(1))
    if rank:
        dist.send(torch.ones(rank), 0)
    sources = [] if rank else sorted(dist.recv(torch.ones(2)) for _ in range(2))
    dist.monitored_barrier()
    return sources


def train():
    torch.manual_seed(dist.get_rank())
    replicated = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 4))
    sharded = fully_shard(torch.nn.Linear(4, 4), mesh=init_device_mesh("cpu", (3,)))
    sharded(replicated(torch.randn(2, 4))).square().sum().backward()
    return replicated.module.weight.grad.tolist(), sharded.weight.grad.full_tensor().tolist()


@HOSTS
def test_a_correct_job_has_the_same_results_and_says_nothing(hosts):
    def body(rank):
        backend = dist.group.WORLD._get_backend(torch.device("cpu"))
        print(type(backend), correct_calls(rank), train())
        dist.destroy_process_group()

    outputs = []
    for value in "0", "1":
        with WatchedJob(body, hosts, variables=lambda _, v=value: {"HOCKET_WATCH": v}) as job:
            assert job.wait() == [0, 0, 0]
            outputs.append(job.outputs())
    assert outputs[0] == outputs[1] and "ProcessGroupGloo" in outputs[1][0]


@HOSTS
def test_a_late_rank_is_named_with_its_line(hosts):
    def body(rank):
        usual()
        hang() if rank == 2 else usual()

    with WatchedJob(
        body, hosts, variables=lambda _: {"HOCKET_STALL": "1s", "HOCKET_QUIET": 0}
    ) as job:
        answer = job.answer(lambda found: "sleeping" in found["advice"])
        assert (answer["cause"], answer["culprits"]) == ("late", [2])
        assert line_of(hang, "sleep") in answer["advice"]
        assert "all_reduce #2 f32[8] sum" in answer["summary"]
        wait_for(lambda: "for rank 2" in job.outputs()[0])
        assert "".join(job.outputs()).count("hocket: watching gloo") == 1


@full
@pytest.mark.parametrize("backend", ["gloo", "hocket"])
def test_all_groups_are_one_job_and_go_by_their_mesh_dimension(backend):
    def body(rank):
        names, backends = ("dp", "tp"), {"dp": "gloo", "tp": "gloo"}
        mesh = init_device_mesh("cpu", (2, 2), mesh_dim_names=names, backend_override=backends)
        pairs = [dist.new_group(ranks, backend="hocket") for ranks in ([0, 1], [2, 3])]
        dist.barrier(pairs[rank // 2])
        hang() if rank == 3 else dist.all_reduce(torch.ones(1), group=mesh.get_group("tp"))
        dist.all_reduce(torch.ones(1), group=mesh.get_group("dp"))
        hang()

    with WatchedJob(body, "aabb", backend) as job:
        answer = job.answer()
        assert (answer["cause"], answer["culprits"]) == ("late", [3])
        assert "in group mesh_" in answer["summary"] and len(answer["ranks"]) == 4


@full
@HOSTS
def test_a_dead_rank_is_named_and_the_others_run_on(hosts):
    def body(rank):
        usual()
        with contextlib.suppress(RuntimeError):
            die() if rank == 1 else usual()
        print("caught")
        hang()

    with WatchedJob(body, hosts) as job:
        answer = job.answer()
        assert (answer["cause"], answer["culprits"]) == ("died", [1])
        wait_for(lambda: "caught" in job.outputs()[0] and "WARN rank 1 (host" in job.outputs()[0])
        assert job.processes[0].code is None


@full
def test_top_and_report_show_a_straggler():
    def body(rank):
        while True:
            time.sleep(0.05 * (1 + rank))
            usual()

    with WatchedJob(body, "ab") as job:
        first, second = job.answer(lambda found: "Rank 1" in found["advice"])["ranks"]
        assert 0.3 < first["computing"] < 0.7 < second["computing"]
        job.ask("report", "--duration", "1s", "-o", job.folder / "page.html")
        assert "all_reduce" in (job.folder / "page.html").read_text()
        assert len(job.running()) == 2


@full
@pytest.mark.parametrize("lacks", ["settings", "variable"])
def test_hosts_that_cannot_connect_are_watched_alone(lacks):
    def variables(rank):
        own = (
            {"HOCKET_WATCH": rank // 2} if lacks == "variable" else {"HOCKET_SLOTS": 4 << rank // 2}
        )
        return {"HOCKET_INIT_TIMEOUT": "4s", **own}

    def body(rank):
        dist.broadcast(torch.ones(1), 0)
        print("runs")
        hang() if rank == 3 else dist.reduce(torch.ones(1), 0)
        hang()

    with WatchedJob(body, "aabb", variables=variables) as job:
        wait_for(lambda: all("runs" in output for output in job.outputs()))
        said = [output.count("this host is watched alone") for output in job.outputs()]
        assert said == [lacks == "settings", 0, 1, 0]
        assert [output.count("\n") - 1 for output in job.outputs()] == said
        summary = wait_for(lambda: job.ask("why"), lambda text: "is late" in text, interval_s=0.2)
        assert "Rank 3" in summary and "reduce #2 f32[1] sum root 0" in summary


@full
def test_a_job_can_start_again_and_hocket_is_not_watched_twice(tmp_path):
    def body(rank):
        usual()
        dist.destroy_process_group()
        hocket.torch.replace("gloo")
        dist.init_process_group("gloo", f"file://{tmp_path}/again", world_size=2, rank=rank)
        dist.barrier()
        hang() if rank else usual()

    with WatchedJob(body, "aa") as job:
        assert "in all_reduce #2 " in job.answer()["summary"]
