# SPDX-License-Identifier: Apache-2.0
"""What `hocket run` and hk_comm_dump report about blocked jobs."""

import functools
import re
import signal
import sys
from pathlib import Path

import pytest
from job import Job, wait_until
from ranks import LIMIT_S, hocket_command, reserved_port

RANK = [sys.executable, Path(__file__).with_name("blocked_job.py")]
WRAPPERS = {
    "shell": ["sh", "-c", '"$@"; exit', "sh"],
    "python": [sys.executable, "-c", "import subprocess, sys; subprocess.run(sys.argv[1:])"],
    "without_files": ["env", "HOCKET_FLIGHT_RECORDER=off"],
    "own_process_group": ["sh", "-c", 'timeout 60 "$@"; exit', "sh"],
}
ALL_REDUCE = r"all_reduce #\d+ f32\[7\]"


class Launcher:
    def __init__(self, job, options, *program):
        announce = ["sh", "-c", 'echo started; exec "$@"', "sh"]
        self.process = job.start(
            [hocket_command(), "run", *options.split(), "--", *announce, *program]
        )

    def expect(self, *lines):
        """Asks for the table until the output has these consecutive lines."""

        def ask():
            text = self.process.output
            assert self.process.code is None, text[-800:]
            match = re.search(".*\n".join(lines), text)
            if not match and "started" in text:
                self.process.signal(signal.SIGQUIT)
            return match

        return wait_until(ask, what=str(lines), interval_s=0.1)


@pytest.fixture
def launch(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Job(grace_s=LIMIT_S) as job:
        yield functools.partial(Launcher, job)
        print(job.log())


def idle(rank, operation="barrier #1"):
    return rf" +{rank} +\d+ +in its own code +{operation}.* (\S+) s"


def waiting(rank, peer, operation=ALL_REDUCE):
    return rf" +{rank} +\d+ +waiting +{operation} +\d+ of \d+ +{peer} +(\S+) s"


@pytest.mark.full(after=2)
@pytest.mark.parametrize("scenario", ["from_env", "from_id", "recreated", "forked"])
def test_straggler_delay_is_the_wait_for_it(launch, scenario):
    delay, wait = launch("-n 2", *RANK, scenario).expect(idle(1), waiting(0, "rank 1")).groups()
    assert delay == wait


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_wrapped_ranks(launch, wrapper):
    launch("-n 2", *WRAPPERS[wrapper], *RANK, "from_id").expect(idle(1), waiting(0, "rank 1"))


def test_split_communicator_shows_job_ranks(launch):
    job = launch("-n 4", *RANK, "split")
    for late, early in (0, 2), (1, 3):
        job.expect(idle(late) + r" +\w+ as 1 of 2")
        job.expect(waiting(early, f"rank {late}") + r" +\w+ as 0 of 2")


@pytest.mark.full
def test_pytorch_job(launch, with_torch):
    job = launch("-n 3", *RANK, "pytorch")
    job.expect("waits for", idle(2, "barrier"))
    job.expect(waiting(0, "rank [12]"))
    job.expect(waiting(1, "rank 2"))


def test_requests_on_two_communicators(launch):
    job = launch("-n 2", *RANK, "requests")
    job.expect(idle(1, "send #1"), *[waiting(0, "rank 1", ".*")] * 2)
    job.expect(waiting(0, "rank 1", r"recv #2 f64\[1\]"))
    job.expect(waiting(0, "rank 1", r"all_reduce #1 f32\[7\]"))


def test_thread_ranks(launch):
    launch("-n 1", *RANK, "threads").expect(waiting(0, "peer 1", "barrier #1 .*"))


@pytest.mark.parametrize("nodes", [1, 2])
def test_dump_drops_a_wait_that_has_ended(launch, tmp_path, nodes):
    two_nodes = f"-n 1 --nodes 2 --master 127.0.0.1:{reserved_port()} --node"
    for node in range(nodes):
        job = launch(f"{two_nodes} {node}" if nodes > 1 else "-n 2", *RANK, "dump")
    job.expect("rank 0: barrier #2 .* waits for rank 1")
    (tmp_path / "go").touch()
    job.expect("rank 0: outside hocket, last operation #2")
