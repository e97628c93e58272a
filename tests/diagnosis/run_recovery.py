#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""`hocket run --min-ranks` and `--respawn`, joins, and the diagnosis of a recovered job."""

from __future__ import annotations

import fcntl
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from flight_jobs import BIN, PATIENCE_S, eventually, run_cases

HOCKET, EXAMPLE = str(BIN / "hocket"), str(BIN / "fault_tolerant")
ENDLESS = (EXAMPLE, "--steps", "1000000", "--step-ms", "10")
SHORT = (EXAMPLE, "--steps", "20")
wait_for: Callable[..., Any] = eventually


class Case:
    """Processes with one log, and their own flight records and temporary files."""

    def __init__(self) -> None:
        self.temporary = tempfile.TemporaryDirectory(prefix="hocket-recovery-")
        self.work = Path(self.temporary.name)
        self.join_dir = Path(tempfile.mkdtemp(dir=self.work))
        records = str(self.work / "records")
        self.environment = {**os.environ, "TMPDIR": str(self.work)}
        self.environment["HOCKET_FLIGHT_RECORDER"] = records
        self.processes: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Case:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        for process in self.processes:
            process.terminate()
            process.send_signal(signal.SIGCONT)
            process.wait(PATIENCE_S)
        if kind:
            print(self.log())
        self.temporary.cleanup()

    def start(self, *command: str, **variables: str) -> subprocess.Popen[bytes]:
        with (self.work / "log").open("a") as log:
            environment = self.environment | variables
            process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
        self.processes.append(process)
        return process

    def launch(self, options: str, *program: str, **variables: str) -> subprocess.Popen[bytes]:
        return self.start(HOCKET, "run", *options.split(), "--", *program, **variables)

    def run(self, options: str, *program: str, **variables: str) -> int:
        return self.launch(options, *program, **variables).wait(PATIENCE_S)

    def join(self, *program: str, **variables: str) -> subprocess.Popen[bytes]:
        """Starts a process that joins, and waits for its request."""
        before = set(self.join_dir.iterdir())
        folder = str(self.join_dir)
        process = self.start(*program, HOCKET_JOIN="1", HOCKET_JOIN_DIR=folder, **variables)
        wait_for(lambda: set(self.join_dir.iterdir()) - before, bool)
        return process

    def log(self) -> str:
        return (self.work / "log").read_text()

    def await_log(self, text: str, count: int = 1) -> None:
        wait_for(self.log, lambda log: log.count(text) >= count)

    def await_job(self, command: str, accept: Callable[[Any], bool]) -> Any:
        def ask() -> Any:
            arguments = [HOCKET, command, "--json"]
            done = subprocess.run(arguments, env=self.environment, capture_output=True, check=False)
            return json.loads(done.stdout or '{"jobs": []}')["jobs"]

        return wait_for(ask, lambda jobs: len(jobs) == 1 and accept(jobs[0]))[0]


def replacement_runs(command: str) -> tuple[str, ...]:
    return "sh", "-c", f'[ -z "$HOCKET_JOIN" ] || {command}; exec "$@"', "sh"


def is_healthy(size: int) -> Callable[[Any], bool]:
    return lambda job: (
        job["cause"] == "none"
        and not job["partial"]
        and [rank["rank"] for rank in job["ranks"]] == list(range(size))
    )


def failures_are_tolerated() -> None:
    with Case() as c:
        assert c.run("-n 4 --min-ranks 2", *SHORT, "--kill", "0@3", "--kill", "2@9") == 0
        assert len(re.findall(r"hocket run: rank [02] .*signal 9.* ranks remain\n", c.log())) == 2
        assert c.log().count("hocket run:") == c.log().count(" of 2: loss") == 2


def too_few_ranks_end_the_job() -> None:
    with Case() as c:
        assert c.run("-n 3 --min-ranks 2", *ENDLESS, "--kill", "0@3", "--kill", "2@30") == 137


def a_program_that_does_not_shrink_keeps_its_root_cause() -> None:
    with Case() as c:
        assert c.run("-n 4 --min-ranks 2", str(BIN / "hang_rank"), "die", "2") == 137


def a_death_before_the_bootstrap_ends_the_job() -> None:
    with Case() as c:
        wrapper = ("sh", "-c", '[ "$RANK" != 1 ] || exit 7; exec "$@"', "sh")
        assert c.run("-n 3 --min-ranks 1 --respawn", *wrapper, *SHORT) == 7
        assert "remain" not in c.log() and "did not arrive" not in c.log()


def a_waiting_replacement_is_no_failure() -> None:
    with Case() as c:
        program = (*replacement_runs("exec sleep 600"), *SHORT, "--kill", "1@3")
        assert c.run("-n 3 --min-ranks 2 --respawn", *program) == 0
        assert "starting a replacement" in c.log() and c.log().count("hocket run:") == 1
        assert not list(c.work.glob("hocket-join.*"))


def a_group_of_its_own_does_not_make_a_replacement_a_member() -> None:
    """A PyTorch replacement has one before it joins."""
    alone = f"HOCKET_JOIN=0 HOCKET_RANK=0 HOCKET_RANKS=1 {BIN}/all_reduce"
    replacement = replacement_runs(f"{{ {alone} && echo alone && exec sleep 1000; }}")
    with Case() as c:
        job = c.launch("-n 2 --min-ranks 1 --respawn", *replacement, *ENDLESS, "--kill", "1@3")
        c.await_log("alone")
        survivor = c.await_job("why", is_healthy(1))["ranks"][0]["pid"]
        os.kill(survivor, signal.SIGKILL)
        assert job.wait(PATIENCE_S) == 137


def a_crash_loop_ends() -> None:
    with Case() as c:
        program = (*replacement_runs("exit 5"), *ENDLESS, "--kill", "1@3")
        launcher = c.launch("-n 3 --min-ranks 2 --respawn --max-respawns 3", *program)
        c.await_log("code 5; 2 of 3 ranks remain, --max-respawns is reached")
        assert c.log().count("starting a replacement") == 3 and launcher.poll() is None
        assert list(c.work.glob("hocket-join.*"))
        launcher.kill()
        wait_for(lambda: list(c.work.glob("hocket-join.*")), lambda left: not left)


def several_join_and_bad_requests_are_skipped() -> None:
    with Case() as c:
        dead = c.join(*SHORT)
        dead.kill()
        dead.wait()
        waiting = [c.join(*SHORT), c.join(*SHORT)]
        (c.join_dir / "request-of-nobody").touch()
        program = (*SHORT, "--kill", "0@0", "--kill", "1@0", "--kill", "2@0")
        assert c.run("-n 5 --min-ranks 2", *program, HOCKET_JOIN_DIR=str(c.join_dir)) == 0
        assert [process.wait(PATIENCE_S) for process in waiting] == [0, 0]
        assert "4 ranks, of which 2 joined" in c.log() and c.log().count(" of 4: loss") == 4
        assert [path.name for path in c.join_dir.iterdir()] == ["request-of-nobody"]


def a_stalled_join_is_retried() -> None:
    with Case() as c:
        stopped = c.join(*ENDLESS)
        with next(c.join_dir.iterdir()).open() as request:
            wait_for(lambda: is_locked(request.fileno()), bool)
        stopped.send_signal(signal.SIGSTOP)
        c.launch("-n 3 --min-ranks 2", *ENDLESS, "--kill", "0@3", HOCKET_JOIN_DIR=str(c.join_dir))
        c.await_log("nobody joined")
        c.await_job("why", is_healthy(2))
        stopped.send_signal(signal.SIGCONT)
        c.await_log("3 ranks, of which 1 joined")


def is_locked(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    fcntl.flock(fd, fcntl.LOCK_UN)
    return False


def bad_input_is_explained() -> None:
    with Case() as c:
        for options, message in [
            ("--respawn", "--respawn needs --min-ranks"),
            ("--min-ranks 3", "is more than -n 2"),
            ("--min-ranks 1 --max-respawns 2", "--max-respawns needs --respawn"),
            ("--min-ranks 1 --respawn --nodes 2 --node 0 --master 127.0.0.1:1", "set HOCKET_JOIN"),
        ]:
            assert c.run(f"-n 2 {options}", "true") == 2 and message in c.log()
        for mode, folder, message in [
            (0o700, "", "HOCKET_JOIN_DIR is not set"),
            (0o700, str(c.work / "log"), "Not a directory"),
            (0o750, str(c.join_dir), "its mode is not 700"),
            (0o700, str(c.join_dir), "not admitted through HOCKET_JOIN_DIR"),
        ]:
            c.join_dir.chmod(mode)
            alone = c.start(*SHORT, HOCKET_JOIN="1", HOCKET_JOIN_DIR=folder, HOCKET_TIMEOUT="0.1")
            assert alone.wait(PATIENCE_S) == 3 and message in c.log()
        assert not list(c.join_dir.iterdir())


def a_later_hang_is_blamed_on_its_own_rank(options: str, size: int) -> None:
    with Case() as c:
        launcher = c.launch(f"-n 4 --min-ranks 2 {options}", *ENDLESS, "--kill", "0@3")
        c.await_log("of which 1 joined" if size == 4 else "continuing with 3 of 4")
        c.await_job("top", is_healthy(size))
        last = c.await_job("why", is_healthy(size))["ranks"][-1]
        os.kill(last["pid"], signal.SIGSTOP)
        c.await_job("why", lambda job: (job["cause"], job["culprits"]) == ("stopped", [size - 1]))
        launcher.send_signal(signal.SIGQUIT)  # prints what --timeout prints
        c.await_log(f"hocket run: Rank {size - 1} (host")
        assert f"pid {last['pid']}) is stopped" in c.log().split("hocket run: Rank")[1]


def a_hang_after_a_shrink() -> None:
    a_later_hang_is_blamed_on_its_own_rank("", 3)


def a_hang_after_a_join() -> None:
    a_later_hang_is_blamed_on_its_own_rank("--respawn --hosts-of 2", 4)


def a_second_death_is_the_cause() -> None:
    with Case() as c:
        assert c.run("-n 4 --min-ranks 3", *ENDLESS, "--kill", "0@3", "--kill", "3@30") == 137
        pid = int(re.findall(r"hocket run: rank 3 \(pid (\d+)", c.log())[0])
        job = c.await_job("why", lambda job: not job["running"])
        assert (job["cause"], job["culprits"], job["ranks"][2]["pid"]) == ("died", [2], pid), job


CASES = [
    a_stalled_join_is_retried,
    a_hang_after_a_shrink,
    a_hang_after_a_join,
    a_second_death_is_the_cause,
    failures_are_tolerated,
    too_few_ranks_end_the_job,
    a_program_that_does_not_shrink_keeps_its_root_cause,
    a_death_before_the_bootstrap_ends_the_job,
    a_waiting_replacement_is_no_failure,
    a_group_of_its_own_does_not_make_a_replacement_a_member,
    a_crash_loop_ends,
    several_join_and_bad_requests_are_skipped,
    bad_input_is_explained,
]

if __name__ == "__main__":
    sys.exit(run_cases(CASES))
