# SPDX-License-Identifier: Apache-2.0
"""`hocket run --min-ranks` and `--respawn`, joins, and the diagnosis of a recovered job."""

from __future__ import annotations

import fcntl
import json
import os
import re
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import job
import pytest
from flight_jobs import BUILD, HOCKET, SCRIPTED_RANK, await_cause, program
from job import wait_until

EXAMPLE = BUILD / "bin/fault_tolerant"
ENDLESS = (EXAMPLE, "--steps", "1000000", "--step-ms", "10")
SHORT = (EXAMPLE, "--steps", "20")


class Case(job.Job):
    """Processes with their own flight records and temporary files."""

    def __init__(self) -> None:
        super().__init__()
        self.join_dir = Path(tempfile.mkdtemp(dir=self.folder))
        self.variables = {"TMPDIR": self.folder, "HOCKET_FLIGHT_RECORDER": self.folder / "records"}

    def launch(self, options: str, *command: object, **variables: object) -> job.Process:
        return self.start([HOCKET, "run", *options.split(), "--", *command], variables)

    def run(self, options: str, *command: object, **variables: object) -> int:
        return self.launch(options, *command, **variables).wait()

    def join(self, *command: object) -> job.Process:
        """Starts a process that joins, and waits for its request."""
        before = set(self.join_dir.iterdir())
        process = self.start(command, {"HOCKET_JOIN": 1, "HOCKET_JOIN_DIR": self.join_dir})
        wait_until(lambda: set(self.join_dir.iterdir()) - before)
        return process

    def log(self) -> str:
        return "".join(process.output for process in self.processes)

    def await_log(self, text: str) -> None:
        wait_until(self.log, lambda log: text in log)

    def ask(self, command: str) -> Any:
        """Returns the job, or None unless there is exactly one."""
        done = job.run([HOCKET, command, "--json"], self.variables, split_errors=True)
        jobs = json.loads(done.stdout or '{"jobs": []}')["jobs"]
        return jobs[0] if len(jobs) == 1 else None

    def await_job(self, command: str, accept: Callable[[Any], bool]) -> Any:
        return wait_until(lambda: self.ask(command), lambda a: a and accept(a), interval_s=0.1)


def replacement_runs(command: str) -> tuple[str, ...]:
    return "sh", "-c", f'[ -z "$HOCKET_JOIN" ] || {command}; exec "$@"', "sh"


def is_healthy(size: int) -> Callable[[Any], bool]:
    return lambda answer: (
        answer["cause"] == "none"
        and not answer["partial"]
        and [rank["rank"] for rank in answer["ranks"]] == list(range(size))
    )


def test_failures_are_tolerated() -> None:
    with Case() as c:
        assert c.run("-n 4 --min-ranks 2", *SHORT, "--kill", "0@3", "--kill", "2@9") == 0
        assert len(re.findall(r"hocket run: rank [02] .*signal 9.* ranks remain\n", c.log())) == 2
        assert c.log().count("hocket run:") == c.log().count(" of 2: loss") == 2


@pytest.mark.parametrize(
    ("options", "fault", "code"), [("", "return code=5", 5), ("--respawn", "sigkill", 137)]
)
def test_a_failure_that_no_shrink_follows_fails_the_job(
    options: str, fault: str, code: int
) -> None:
    with Case() as c:
        script = ("gather_pids", "destroy", f"0:{fault}", "await_exit peer=0", "print finished")
        assert c.run(f"-n 3 --min-ranks 2 {options}", SCRIPTED_RANK, *script) == code
        assert c.log().count("finished") == 2
        assert re.search(r"rank 0 \(pid \d+\) failed, and no hk_comm_shrink excluded it", c.log())


def test_an_earlier_shrink_does_not_excuse_a_later_failure() -> None:
    with Case() as c:
        wrapper = ("sh", "-c", '"$@" || exit; [ "$RANK" != 2 ] || exit 6', "sh")
        assert c.run("-n 4 --min-ranks 2", *wrapper, *SHORT, "--kill", "0@3") == 6


def test_each_launcher_learns_of_its_excluded_ranks() -> None:
    with Case() as c:
        options = f"-n 2 --min-ranks 1 --nodes 2 --master 127.0.0.1:{c.reserve_port()} --node"
        launchers = [c.launch(f"{options} {node}", *SHORT, "--kill", "3@3") for node in range(2)]
        assert [launcher.wait() for launcher in launchers] == [0, 0]


@pytest.mark.parametrize(("least", "code"), [(2, 0), (3, 3)])
def test_a_stopped_and_excluded_rank_is_killed_at_the_end(least: int, code: int) -> None:
    with Case() as c:
        wrapper = ("sh", "-c", '"$@"; exit', "sh")
        command = (*wrapper, BUILD / "tests/recovery_rank", 1, 1, c.folder)
        launcher = c.launch(f"-n 3 --min-ranks {least}", *command, HOCKET_HEARTBEAT_TIMEOUT="200ms")
        wait_until(c.log, lambda log: log.count("step ") == 3)
        os.kill(c.await_job("why", is_healthy(3))["ranks"][1]["pid"], signal.SIGSTOP)
        c.await_log("continuing with 2 of 3")
        (c.folder / "stop").touch()
        assert launcher.wait() == code
        assert re.search(r"rank 1 \(pid \d+\) is stopped, .* excluded it: killed", c.log())


def test_too_few_ranks_end_the_job() -> None:
    with Case() as c:
        assert c.run("-n 3 --min-ranks 2", *ENDLESS, "--kill", "0@3", "--kill", "2@30") == 137


def test_a_program_that_does_not_shrink_keeps_its_root_cause() -> None:
    with Case() as c:
        assert c.run("-n 4 --min-ranks 2", *program("die")) == 137


def test_a_death_before_the_bootstrap_ends_the_job() -> None:
    with Case() as c:
        wrapper = ("sh", "-c", '[ "$RANK" != 1 ] || exit 7; exec "$@"', "sh")
        assert c.run("-n 3 --min-ranks 1 --respawn", *wrapper, *SHORT) == 7
        assert "remain" not in c.log() and "did not arrive" not in c.log()


def test_a_waiting_replacement_is_no_failure() -> None:
    with Case() as c:
        command = (*replacement_runs("exec sleep 600"), *SHORT, "--kill", "1@3")
        assert c.run("-n 3 --min-ranks 2 --respawn", *command) == 0
        assert "starting a replacement" in c.log() and c.log().count("hocket run:") == 1
        assert not list(c.folder.glob("hocket-join.*"))


def test_a_group_of_its_own_does_not_make_a_replacement_a_member() -> None:
    """A PyTorch replacement has one before it joins."""
    alone = f"HOCKET_JOIN=0 HOCKET_RANK=0 HOCKET_RANKS=1 {BUILD}/bin/all_reduce"
    replacement = replacement_runs(f"{{ {alone} && echo alone && exec sleep 1000; }}")
    with Case() as c:
        launcher = c.launch("-n 2 --min-ranks 1 --respawn", *replacement, *ENDLESS, "--kill", "1@3")
        c.await_log("alone")
        survivor = c.await_job("why", is_healthy(1))["ranks"][0]["pid"]
        os.kill(survivor, signal.SIGKILL)
        assert launcher.wait() == 137


def test_a_crash_loop_ends() -> None:
    with Case() as c:
        command = (*replacement_runs("exit 5"), *ENDLESS, "--kill", "1@3")
        launcher = c.launch("-n 3 --min-ranks 2 --respawn --max-respawns 3", *command)
        c.await_log("code 5; 2 of 3 ranks remain, --max-respawns is reached")
        assert c.log().count("starting a replacement") == 3 and launcher.code is None
        assert list(c.folder.glob("hocket-join.*"))
        launcher.signal(signal.SIGKILL)
        wait_until(lambda: list(c.folder.glob("hocket-join.*")), lambda left: not left)


def test_several_join_and_bad_requests_are_skipped() -> None:
    with Case() as c:
        dead = c.join(*SHORT)
        dead.signal(signal.SIGKILL)
        dead.wait()
        waiting = [c.join(*SHORT), c.join(*SHORT)]
        (c.join_dir / "request-of-nobody").touch()
        command = (*SHORT, "--kill", "0@0", "--kill", "1@0", "--kill", "2@0")
        assert c.run("-n 5 --min-ranks 2", *command, HOCKET_JOIN_DIR=str(c.join_dir)) == 0
        assert [process.wait() for process in waiting] == [0, 0]
        assert "4 ranks, of which 2 joined" in c.log() and c.log().count(" of 4: loss") == 4
        assert [path.name for path in c.join_dir.iterdir()] == ["request-of-nobody"]


@pytest.mark.slow
def test_a_stalled_join_is_retried() -> None:
    with Case() as c:
        stopped = c.join(*ENDLESS)
        with next(c.join_dir.iterdir()).open() as request:
            wait_until(lambda: is_locked(request.fileno()))
        stopped.signal(signal.SIGSTOP)
        c.launch("-n 3 --min-ranks 2", *ENDLESS, "--kill", "0@3", HOCKET_JOIN_DIR=str(c.join_dir))
        c.await_log("nobody joined")
        c.await_job("why", is_healthy(2))
        stopped.signal(signal.SIGCONT)
        c.await_log("3 ranks, of which 1 joined")


def is_locked(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    fcntl.flock(fd, fcntl.LOCK_UN)
    return False


def test_bad_input_is_explained() -> None:
    with Case() as c:
        for options, message in [
            ("--respawn", "--respawn needs --min-ranks"),
            ("--min-ranks 3", "is more than -n 2"),
            ("--min-ranks 1 --max-respawns 2", "--max-respawns needs --respawn"),
            ("--join 127.0.0.1", "--join 127.0.0.1: give ADDR:PORT"),
            ("--join 127.0.0.1:65534", "joins use the port plus 2"),
        ]:
            assert c.run(f"-n 2 {options}", "true") == 2 and message in c.log()
        (c.folder / "file").touch()
        for mode, folder, message in [
            (0o700, "", "HOCKET_JOIN_DIR is not set"),
            (0o700, str(c.folder / "file"), "Not a directory"),
            (0o750, str(c.join_dir), "its mode is not 700"),
            (0o700, str(c.join_dir), "not admitted through HOCKET_JOIN_DIR"),
        ]:
            c.join_dir.chmod(mode)
            variables = {"HOCKET_JOIN": 1, "HOCKET_JOIN_DIR": folder, "HOCKET_TIMEOUT": 0.1}
            alone = c.start(SHORT, variables)
            assert alone.wait() == 3 and message in c.log()
        assert not list(c.join_dir.iterdir())


def a_later_hang_is_blamed_on_its_own_rank(options: str, size: int) -> None:
    with Case() as c:
        launcher = c.launch(f"-n 4 --min-ranks 2 {options}", *ENDLESS, "--kill", "0@3")
        c.await_log("of which 1 joined" if size == 4 else "continuing with 3 of 4")
        c.await_job("top", is_healthy(size))
        last = c.await_job("why", is_healthy(size))["ranks"][-1]
        os.kill(last["pid"], signal.SIGSTOP)
        await_cause(lambda: c.ask("why"), "stopped", [size - 1])
        launcher.signal(signal.SIGQUIT)  # prints what --timeout prints
        c.await_log(f"hocket run: Rank {size - 1} (host")
        assert f"pid {last['pid']}) is stopped" in c.log().split("hocket run: Rank")[1]


def test_a_hang_after_a_shrink() -> None:
    a_later_hang_is_blamed_on_its_own_rank("", 3)


def test_a_hang_after_a_join() -> None:
    a_later_hang_is_blamed_on_its_own_rank("--respawn --hosts-of 2", 4)


def test_a_second_death_is_the_cause() -> None:
    with Case() as c:
        assert c.run("-n 4 --min-ranks 3", *ENDLESS, "--kill", "0@3", "--kill", "3@30") == 137
        pid = int(re.findall(r"hocket run: rank 3 \(pid (\d+)", c.log())[0])
        answer = c.await_job("why", lambda answer: not answer["running"])
        assert (answer["cause"], answer["culprits"], answer["ranks"][2]["pid"]) == (
            "died",
            [2],
            pid,
        )
        assert not answer["no_quorum"]


def test_a_lost_quorum_is_reported() -> None:
    with Case() as c:
        options = "-n 2 --min-ranks 1 --transport tcp"
        assert c.run(options, *ENDLESS, "--kill", "0@3") == 137
        answer = c.await_job("why", lambda answer: not answer["running"])
        assert (answer["cause"], answer["culprits"], answer["no_quorum"]) == ("died", [0], True)
        assert "Rank 1 has no quorum: hk_comm_shrink reached only 1 of 2" in answer["summary"]


def test_a_rank_that_is_known_to_be_killed_gets_no_firewall_advice(build):
    script = (
        "import hocket, os, time\n"
        "comm = hocket.init()\n"
        "comm.all_reduce(1)\n"
        "if comm.rank == 2: time.sleep(0.2); os.kill(os.getpid(), 9)\n"
        "try: comm.all_reduce(1)\n"
        "except hocket.PeerLost as error: print(error)\n"
    )
    run = [build / "bin/hocket", "run", "-n", "3", "--min-ranks", "2", "--ranks-per-host=1"]
    output = job.run([*run, "--", sys.executable, "-c", script]).stdout
    assert "was killed by signal 9" in output and "HOCKET_PORT_RANGE" not in output
