# SPDX-License-Identifier: Apache-2.0
"""Errors and `hocket why` use a PyTorch program's lines and names, under real launchers."""

import json
import os
import re
import signal
import subprocess
import sys

import job
import pytest
from ranks import file_barrier, hocket_command

torch = pytest.importorskip("torch")
dist = pytest.importorskip("torch.distributed")

from contract import both_backends, both_names, run_on_backend, start  # noqa: E402

import hocket  # noqa: E402


def differing(rank, ranks, place, backend, name):
    start(rank, ranks, place, name, backend)
    group = dist.new_group([1, 2], group_desc="experts")
    if rank:
        line = sys._getframe().f_lineno
        with pytest.raises(hocket.Mismatch) as raised:
            if rank == 1:
                dist.all_reduce(torch.ones(2, 3), group=group)
            dist.all_gather_object([0, 0], 0, group)
        text = str(raised.value)
        assert text.startswith(f"rank {rank}: ") and "(in group experts" in text, text
        assert sorted(re.findall(r"rank (\d) \(host", text)) == ["1", "2"]
        shape, file = " with f32[2, 3]" * (backend == "native"), os.path.basename(__file__)
        assert f"Rank 1 called all_reduce{shape} at {file}:{line + 3} in differing" in text, text
        assert re.search(rf"Rank 2 called all_gather_object.* at {file}:{line + 4} in", text), text
    file_barrier(rank, range(ranks), place + ".ended")


@pytest.mark.sampled(1)
@both_names
@both_backends
def test_a_mismatch_in_a_subgroup(tmp_path, name, backend):
    run_on_backend(3, tmp_path, differing, backend, name)


def other_tensors(rank, ranks, place, backend):
    os.environ["HOCKET_FLIGHT_RECORDER"] = os.path.dirname(place)
    start(rank, ranks, place, "gloo", backend)
    x = torch.ones(3, 1 + (rank == 1), 1 + (rank == 2))
    with pytest.raises(hocket.Mismatch):
        dist.all_to_all_single(x.clone(), x)
    file_barrier(rank, range(ranks), place + ".ended")


def test_each_row_has_the_tensor_of_its_rank(tmp_path):
    run_on_backend(3, tmp_path, other_tensors, "native")
    command = [hocket_command(), "why"]
    variables = {**os.environ, "HOCKET_FLIGHT_RECORDER": str(tmp_path)}
    text = subprocess.run(command, env=variables, capture_output=True, text=True).stdout
    rows = re.findall(r"^ +(\d) .*all_to_all.*(f32\[.*\])", text, re.M)
    assert rows == [("0", "f32[3, 1, 1]"), ("1", "f32[3, 2, 1]"), ("2", "f32[3, 1, 2]")], text


PROGRAM = """import os, resource, sys, time, torch, torch.distributed as dist
def hang(batch):
    time.sleep(999)
def work(rank):
    os.environ["RANK"], os.environ["WORLD_SIZE"] = str(rank), "2"
    dist.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.BatchNorm1d(4))
    for step in range(10):
        if (rank, step) == (1, 5): {fault}
        model(torch.randn(3, 4)).sum().backward()
    if rank == 0:
        model.eval()(torch.randn(3, 4))
    {end}
if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if "RANK" in os.environ:
        work(int(os.environ["RANK"]))
    else:
        torch.multiprocessing.spawn(work, nprocs=2)
"""
LOADING = "list(torch.utils.data.DataLoader([0], num_workers=1, collate_fn=hang))"


def launch(ranks, launcher, fault="pass", end="pass"):
    (script := ranks.folder / "train.py").write_text(PROGRAM.format(fault=fault, end=end))
    port = ranks.reserve_port()
    ranks.variables |= {"HOCKET_REPLACE": "gloo", "HOCKET_FLIGHT_RECORDER": ranks.folder}
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2"]
    commands = {
        "torchrun": [*torchrun, f"--master-port={port}"],
        "mp.spawn": ["env", "MASTER_ADDR=127.0.0.1", f"MASTER_PORT={port}", sys.executable],
        "hocket run": [hocket_command(), "run", "-n", 2, "--", sys.executable],
    }
    return ranks.start([*commands[launcher], script])


def answer_when(ranks, accept):
    def ask():
        text = job.run([hocket_command(), "why", "--json", ranks.folder], split_errors=True).stdout
        return json.loads(text)["jobs"][0] if text else None

    return job.wait_until(ask, lambda a: a and accept(a), timeout_s=150, interval_s=0.2)


@pytest.mark.full
@pytest.mark.parametrize("launcher", ["torchrun", "mp.spawn", "hocket run"])
@pytest.mark.parametrize(  # ASan would report the deliberate SIGSEGV
    "ending",
    ["SIGINT", "SIGTERM", "SIGKILL", pytest.param("SIGSEGV", marks=pytest.mark.unsanitized)],
)
def test_endings(launcher, ending):
    number, is_crash = signal.Signals[ending], ending in ("SIGKILL", "SIGSEGV")
    with job.Job() as ranks:
        parent = launch(
            ranks, launcher, f"os.kill(os.getpid(), {number:d})" if is_crash else LOADING
        )
        if not is_crash:
            live = answer_when(ranks, lambda a: "DataLoader worker" in (a["advice"] or ""))
            # The recorded wait lags a little, and counts as a hang from 1 s.
            answer_when(ranks, lambda a: a["ranks"][0]["waited_seconds"] > 2)
            for rank in live["ranks"] * (launcher == "mp.spawn"):  # it forwards no signal
                os.kill(rank["pid"], number)
            if launcher != "mp.spawn":
                parent.signal(number)
        parent.wait(150)
        answer = answer_when(ranks, lambda a: not a["running"])
        if is_crash and launcher == "torchrun" and answer["cause"] == "none":
            # The launcher has ended rank 0 at once, which may look like a termination of both.
            assert not answer["culprits"] and "rank 1 (" in answer["summary"], answer
            assert "signal 11" not in answer["summary"]
            return
        assert (answer["cause"], answer["culprits"]) == ("died" if is_crash else "late", [1]), (
            answer
        )
        assert answer["ranks"][0]["line"] == "train.py:10 in work"
        assert is_crash or "a DataLoader worker at train.py:9 in work" in answer["advice"], answer


@pytest.mark.full
@pytest.mark.parametrize("end", ["dist.barrier()", "dist.destroy_process_group()"])
def test_an_evaluation_on_rank_0_is_a_tie(end):
    with job.Job() as ranks:
        launch(ranks, "hocket run", end=end).wait(150)
        answer = answer_when(ranks, lambda a: not a["running"])
        assert answer["culprits"] == [0, 1] and "ither may be" in answer["advice"], answer
        assert answer["ranks"][0]["line"] == "train.py:12 in work"


SPAWNED = """import os, signal, sys, time, torch, torch.distributed as dist, hocket.torch
def step(model):
    model(torch.ones(4)).sum().backward()
def work(rank):
    signal.signal(signal.SIGINT, signal.default_int_handler)
    dist.init_process_group("{name}", f"file://{{__file__}}.store", rank=rank, world_size=2)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 4))
    dist.all_gather_object(pids := [0, 0], os.getpid())
    try:
        for number in range(9):
            if (rank, number) == (1, 5): {fault}
            step(model)
    except KeyboardInterrupt:
        sys.exit({code})
if __name__ == "__main__":
    context = torch.multiprocessing.start_processes(work, (), 2, False, start_method="{method}")
    for worker in context.processes:
        worker.join()
"""
CTRL_C = "time.sleep({}); os.kill(pids[0], 2); os.kill(pids[1], 2)"


@pytest.mark.full
@both_names
@both_backends
@pytest.mark.parametrize(
    ("method", "fault", "code", "words"),
    [
        ("spawn", "{}['label']", 1, "KeyError: 'label' (train.py:11)"),
        ("fork", "{}['label']", 1, "KeyError: 'label' (train.py:11)"),
        ("spawn", "step(model)", 1, "via work (train.py:11)"),
        ("spawn", CTRL_C.format(3), 1, "It was sleeping at train.py:11"),
        ("spawn", CTRL_C.format(0.05), 1, "interrupted while no rank was blocked"),
        ("spawn", CTRL_C.format(0.05), 0, "interrupted while no rank was blocked"),
        ("fork", CTRL_C.format(0.05), 1, "interrupted while no rank was blocked"),
    ],
)
def test_workers_of_multiprocessing(name, backend, method, fault, code, words):
    with job.Job({"HOCKET_REPLACE": "gloo", "HOCKET_TORCH_BACKEND": backend}) as ranks:
        program = SPAWNED.format(name=name, method=method, fault=fault, code=code)
        (script := ranks.folder / "train.py").write_text(program)
        variables = {"HOCKET_FLIGHT_RECORDER": ranks.folder, "TMPDIR": ranks.folder}
        ranks.start([sys.executable, script], variables).wait(150)
        head = "\n".join(job.run([hocket_command(), "why", ranks.folder]).stdout.splitlines()[:10])
        assert words in head and "train.py, ended" in head, head


@pytest.mark.full
@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_an_exception_after_which_the_parent_ends_the_others(method):
    with job.Job() as ranks:
        program = SPAWNED.format(name="hocket", method=method, fault="1 / 0", code=1)
        (script := ranks.folder / "train.py").write_text(program.replace("2, False", "2, True"))
        ranks.start([sys.executable, script], {"HOCKET_FLIGHT_RECORDER": ranks.folder}).wait(150)
        answer = answer_when(ranks, lambda a: not a["running"])
        assert answer["culprits"] == [1] and "by zero (train.py:11)" in answer["summary"], answer


UNWINDING = """import os, signal, torch, torch.distributed as dist, hocket.torch
signal.signal(signal.SIGINT, signal.default_int_handler)
rank, x = int(os.environ["RANK"]), torch.ones(4)
dist.init_process_group("hocket", f"file://{__file__}.store", rank=rank, world_size=2)
try:
    for step in range(9):
        if (rank, step) == (1, 5): {}["label"]
        dist.send(x, 0) if rank else dist.recv(x, 1)
finally:
    dist.barrier()
"""


@pytest.mark.full
@pytest.mark.parametrize("end", ["", "    dist.destroy_process_group()"])
@pytest.mark.parametrize(("ending", "order"), [(2, [0, 1]), (2, [1]), (2, [0]), (15, [0, 1])])
def test_an_exception_behind_a_barrier_outlasts_the_job(ending, order, end):
    with job.Job() as ranks:
        (script := ranks.folder / "train.py").write_text(UNWINDING + end)
        ranks.variables["HOCKET_FLIGHT_RECORDER"] = ranks.folder
        processes = [ranks.start([sys.executable, script], {"RANK": rank}) for rank in range(2)]
        answer_when(ranks, lambda a: a["cause"] == "died" and a["ranks"][0]["waited_seconds"] > 2)
        for rank in order:
            processes[rank].signal(ending)
        ranks.wait()
        answer = answer_when(ranks, lambda a: not a["running"])
        assert "KeyError: 'label' (train.py:7)" in answer["summary"], answer


@pytest.mark.full
@pytest.mark.parametrize("method", ["fork", "forkserver"])
def test_a_stuck_dataloader_worker(method):
    loading = LOADING.replace("=1,", f"=2, multiprocessing_context={method!r},")
    with job.Job() as ranks:

        def await_advice(path, pattern):
            def ask():
                return job.run([hocket_command(), "why", ranks.folder], {"PATH": path}).stdout

            text = job.wait_until(ask, re.compile(pattern).search, timeout_s=150, interval_s=0.5)
            return re.search(pattern, text)

        launch(ranks, "hocket run", loading)
        both = await_advice(ranks.folder, r"`py-spy dump --pid (\d+)`, and likewise for (\d+)\.")
        if os.getuid():
            pytest.skip("py-spy needs root")
        line = r"in work\. Its worker with pid (\d+) is at train.py:\d in hang\.\n"
        assert await_advice(os.path.dirname(sys.executable), line)[1] in both.groups()
