# SPDX-License-Identifier: Apache-2.0
"""HOCKET_WATCH on NCCL, or without a GPU on the test device's backend, which moves no data."""

import time

import gpu_device
import pytest
import torch
import torch.distributed as dist
from ranks import die, wait_for
from watched_job import WatchedJob, hang, line_of

from hocket.torch.diagnosis import _watch

IS_MOCK = gpu_device.device_type() == gpu_device.MOCK
pytestmark = pytest.mark.skipif(not IS_MOCK and not gpu_device.is_real(), reason="NCCL needs a GPU")
needs_gpu = pytest.mark.skipif(IS_MOCK, reason="it needs NCCL")
needs_mock = pytest.mark.skipif(not IS_MOCK, reason="it needs the mock")


def prepare(_rank):
    if IS_MOCK:
        gpu_device._load_test_device()
        watch_group = _watch._watch_group

        def with_backend(group, members):
            torch.ops.test_device.add_stream_backend(group.boxed())
            watch_group(group, members)

        _watch._watch_group = with_backend
    torch.accelerator.set_device_index(0)


def start(body, hosts="ab", **variables):
    if IS_MOCK:
        gpu_device._library()

    def variables_of(rank):
        return {**gpu_device.nccl_variables(rank, "lo"), **variables}

    return WatchedJob(body, hosts, "cpu:gloo" if IS_MOCK else "nccl", variables_of, prepare)


def ones(count=1024, dtype=torch.float32):
    return torch.ones(count, dtype=dtype).to(gpu_device.device_type())


def synchronize():
    torch.accelerator.current_stream().synchronize()


def warm_up(*groups):
    """NCCL's first calls block the CPU until they have connected. Returns a tensor."""
    x = ones()
    for group in groups or [None]:
        dist.all_reduce(x, group=group)
        dist.broadcast(x, 0, group)
    synchronize()
    return x


def mistake(kind):
    def body(rank):
        x = warm_up()
        wrong = ones(1088) if kind == "count" else ones(dtype=torch.int32)
        print("begins", time.time())
        if not rank:
            dist.all_reduce(x)
        elif kind == "kill":
            die()
        else:
            dist.broadcast(x, 0) if kind == "operation" else dist.all_reduce(wrong)
        synchronize()
        print("no error", [] if IS_MOCK else x[[0, -1]].tolist())
        hang()

    return body


@pytest.mark.parametrize("kind", ["count", "type", "operation", "kill"])
def test_a_mistake_is_named_while_the_ranks_wait_for_their_streams(kind, record_property):
    with start(mistake(kind)) as job:
        wait_for(lambda: "hocket WARN" in job.outputs()[0])
        output = job.outputs()[0]
        begin = float(output.partition("begins ")[2].split()[0])
        record_property("named", f"after {time.time() - begin:.1f} s")
        if kind == "kill":
            assert "rank 1 (host" in output and job.answer()["cause"] == "died"
        else:
            assert job.wait() == [1, 1] and f"They differ in {kind}." in output
            assert f"Rank 0 called all_reduce at {line_of(mistake, 'all_reduce(x)')}" in output


@needs_gpu
@pytest.mark.parametrize("kind", ["count", "type", "operation", "kill"])
def test_nccl_alone_does_not_name_it(kind, record_property):
    with start(mistake(kind), HOCKET_WATCH=0) as job:
        wait_for(lambda: "begins" in job.outputs()[0])
        time.sleep(10)
        said = job.outputs()[0].partition("begins")[2].partition("\n")[2].strip()
        record_property("NCCL", f"code {job.processes[0].code}: {said or 'hangs for 10 s'}")
        assert "differ" not in said


@pytest.mark.parametrize(
    "async_op, variables", [(False, {}), (True, {}), (True, {"TORCH_NCCL_BLOCKING_WAIT": 1})]
)
def test_a_stuck_data_loader_is_named_although_the_others_ran_ahead(async_op, variables):
    class Stuck(torch.utils.data.IterableDataset):
        def __iter__(self):
            hang()

    def body(rank):
        x = warm_up()
        dist.all_reduce(x, async_op=True).wait()
        for _ in torch.utils.data.DataLoader(Stuck(), num_workers=1) if rank else ():
            pass
        works = [dist.all_reduce(x, async_op=async_op)]
        works += [dist.all_reduce(x[:n], async_op=async_op) for n in range(1, 100)]
        for work in filter(None, works):
            work.wait()
        hang()

    with start(body, **variables) as job:
        answer = job.answer(lambda found: "DataLoader" in found["advice"])
        assert (answer["cause"], answer["culprits"]) == ("late", [1])
        assert "in all_reduce #4 f32[1024] sum on GPU" in answer["summary"]
        assert line_of(body, "works = [") in answer["ranks"][0]["line"]
        assert answer["ranks"][0]["computing"] is None


@pytest.mark.parametrize("slow", [[1], [0, 1]])
def test_a_stream_that_has_not_reached_the_call(slow):
    def body(rank):
        x = warm_up()
        if rank in slow:
            gpu_device.delay(30_000)
        dist.all_reduce(x)
        synchronize()

    with start(body) as job:
        answer = job.answer(lambda found: found["culprits"] == slow)
        assert answer["cause"] == "late" and "stream has not reached" in answer["advice"]


def test_a_stream_that_another_group_blocks_is_not_blamed():
    def body(rank):
        groups = dist.new_group([0, 1]), dist.new_group([0, 2])
        x = warm_up(*(g for g in groups if isinstance(g, dist.ProcessGroup)))
        for group in groups if rank == 0 else groups[1:] if rank == 2 else ():
            dist.all_reduce(x, group=group)
        hang()

    with start(body, "abc") as job:
        job.answer()
        time.sleep(1.5)
        assert job.answer()["culprits"] == [1]


def exchange(x, sends=(), receives=()):
    calls = [dist.P2POp(dist.isend, x, to) for to in sends]
    calls += [dist.P2POp(dist.irecv, torch.empty_like(x), source) for source in receives]
    if not IS_MOCK:
        return [work.wait() for work in dist.batch_isend_irecv(calls)]
    with dist._coalescing_manager(device=x.device, async_ops=True) as batch:
        for call in calls:
            call.op(call.tensor, call.peer)
    return batch.wait()


@pytest.mark.parametrize("receives", [[2], []])
def test_the_missing_peer_of_a_batch_is_named(receives):
    def body(rank):
        x = warm_up()
        peers = [1, 2] if rank == 0 else [0]
        exchange(x, peers, peers)
        synchronize()
        if rank == 0:
            exchange(x, [1], receives) if receives else exchange(x, [2, 1])
        elif rank == 1:
            exchange(x, receives=[0])
        hang()

    with start(body, "abc") as job:
        answer = job.answer()
        assert (answer["cause"], answer["culprits"]) == ("late", [2])


@needs_mock
def test_a_send_and_a_receive_of_other_sizes_end_the_job():
    def body(rank):
        dist.recv(ones(9), 0) if rank else dist.send(ones(8), 1)
        synchronize()

    with start(body) as job:
        assert job.wait() == [1, 1]
        assert "A send and its receive must agree" in job.outputs()[0]


@needs_mock
def test_a_backend_that_does_not_finish():
    def body(rank):
        x = warm_up()
        dist.all_reduce(torch.ones(1))  # on Gloo, so both ranks have finished those calls
        dist.group.WORLD.get_group_store().set("cut", "")
        dist.all_reduce(x)
        synchronize()

    with start(body) as job:
        answer = job.answer()
        assert (answer["cause"], answer["culprits"]) == ("other", [])
        assert "All its ranks have made all_reduce #3" in answer["summary"]
        assert "NCCL_DEBUG=INFO" in answer["advice"]


@needs_gpu
def test_training_compiling_and_capturing_give_the_same_results():
    def body(rank):
        torch.manual_seed(rank)
        model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(64, 64).cuda())
        torch.compile(model, backend="aot_eager")(torch.randn(8, 64).cuda()).sum().backward()
        x, graph = warm_up(), torch.cuda.CUDAGraph()
        dist.all_reduce(x)
        with torch.cuda.graph(graph):
            dist.all_reduce(x)
            time.sleep(0.3)
        graph.replay() if rank else dist.all_reduce(x)
        dist.barrier()
        print(model.module.weight.grad.sum().item(), x[0].item())
        del graph
        time.sleep(1)
        dist.destroy_process_group()

    results = []
    for value in 0, 1:
        with start(body, HOCKET_WATCH=value) as job:
            assert job.wait(120) == [0, 0] and "hocket" not in "".join(job.outputs())
            results.append([output.splitlines()[-1] for output in job.outputs()])
    assert results[0] == results[1]


@needs_gpu
def test_a_mismatch_in_backward_has_the_line_of_the_pass():
    def body(rank):
        model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(64, 64).cuda())
        loss = model(warm_up()[:64]).sum()
        dist.all_reduce(loss.detach()) if rank else loss.backward()
        hang()

    with start(body) as job:
        assert job.wait() == [1, 1]
        assert job.outputs()[0].count(line_of(body, "backward")) == 2
