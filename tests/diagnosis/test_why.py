# SPDX-License-Identifier: Apache-2.0
"""`hocket why` on one host."""

import gzip
import os
import re
import shutil
import signal
import subprocess
import time
from pathlib import Path

import pytest
from flight_jobs import HOCKET, SCRIPTED_RANK, Job
from job import wait_until

# Fault of rank 2: cause, culprits, and words of the first sentence.
HANGS = {
    "late": ("late", {2}, "for it in all_reduce #82 f32[100] sum."),
    "stop": ("stopped", {2}, " stopped: "),
    "order": (
        "wait_cycle",
        {0, 2},
        "communicators: rank 2 waits in barrier #21",
    ),
    "no_send": ("missing_call", {2}, "it skipped send f32[4] to rank 3 and went on"),
    "tag": ("different_call", {2, 3}, "with another tag"),
}
FAILURES = {
    "die": ("died", {2}, "died after barrier #20"),
    "fail": ("died", {2}, "it ended with bad batch"),
    "error": ("died", {2}, "it exited with code 5"),
    "exit": ("missing_call", {2}, "it exited while"),
    "count": ("different_call", {2}, "all_reduce f32[99] sum instead of all_reduce #82"),
    "skip": ("missing_call", {2}, "it skipped broadcast #83"),
}


def expect(job, cause, culprits, words, *arguments):
    job.await_cause(cause, culprits, words, *arguments)
    first_line = job.hocket("why", *arguments).splitlines()[0]
    assert words in first_line and first_line.startswith("Rank"), first_line


def await_recorded_hang(job, fault):
    """A hang is a wait of 1 s, but the record of a killed rank ends at its last check."""
    wait_until(
        lambda: job.await_cause(*HANGS[fault])["ranks"][0]["waited_seconds"],
        lambda seconds: seconds > 1.5,
        interval_s=0.2,
    )


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("fault", HANGS)
def test_hang(fault):
    with Job(fault) as job:
        job.await_output()
        expect(job, *HANGS[fault])
        await_recorded_hang(job, fault)
        job.kill()
        expect(job, *HANGS[fault], job.records())


@pytest.mark.slow
@pytest.mark.full(after=1)
@pytest.mark.parametrize("fault", ["late", "stop", "order"])
def test_timeout(fault):
    """The pending receive must outlast the healthy steps, also on a busy machine."""
    with Job(fault, HOCKET_TIMEOUT="8s") as job:
        job.await_output()
        job.processes[0].wait()
        expect(job, *HANGS[fault])


@pytest.mark.parametrize("fault", FAILURES)
def test_failure(fault):
    with Job(fault) as job:
        job.wait()
        expect(job, *FAILURES[fault])


def test_history_decides_between_two_ranks():
    for victim in 0, 1:
        with Job("count", victim, ranks=2) as job:
            job.wait()
            expect(job, "different_call", {victim}, "f32[99] sum instead of")


def test_a_scan_needs_only_lower_ranks():
    with Job("scan") as job:
        job.await_output()
        expect(job, "late", {1}, "in scan #82 f32[5] sum")
        for _ in range(20):  # rank 2 names ranks 1 and 3 in turn
            answer = job.ask("why")
            assert (answer["culprits"], answer["ranks"][2]["waits_for"]) == ([1], 1), answer
            time.sleep(0.05)


def test_a_rank_that_never_starts():
    with Job("none", started=3) as job:
        wait_until(lambda: len(list(job.records().glob("*.hkflight"))) == 3)
        expect(job, "late", {3}, "to join the bootstrap of 4 ranks")
        wait_until(
            lambda: job.await_cause("late", {3})["summary"],
            re.compile(r"waited ([2-9]|\d\d)").search,
            interval_s=0.2,
        )
        job.kill()
        expect(job, "late", {3}, "Rank 3 was late")


def test_a_healthy_job():
    with Job("loop") as job:
        job.await_output()
        for _ in range(5):
            answer = job.ask("why", job.processes[1].pid)
            assert (answer["cause"], answer["partial"]) == ("none", None), answer
        assert job.ask("why", answer["job"][:4].upper())["job"] == answer["job"]
        with Job("die", HOCKET_FLIGHT_RECORDER=str(job.records())) as crashed:
            crashed.wait()
        both = r"Job .* ago\):\nRank 2 .* died(.*\n)+Job .* running\):\nNo rank is blocked"
        assert re.match(both, job.hocket("why"))
        assert "no job has the name" in job.hocket("why", "00000000", code=2)
        assert "is no folder" in job.hocket("why", "no/such", code=2)
    with Job("none") as job:
        assert job.wait() == [0] * 4
        (finished,) = job.records().iterdir()
        assert job.ask("why")["state"] == "finished"
        finished.unlink()
        assert "no job of this user" in job.hocket("why", code=2)


def test_under_the_launcher():
    def launch(fault):
        launcher = job.launch(fault)
        wait_until(lambda: launcher.output.count("ready") == 4)
        return launcher

    with Job() as job:
        launcher = launch("late")
        expect(job, *HANGS["late"])
        launcher.signal(signal.SIGQUIT)
        wait_until(lambda: launcher.output, re.compile(r"hocket run: Rank 2 .* is late: ").search)
        await_recorded_hang(job, "late")
        launcher.signal(signal.SIGTERM)
        launcher.wait()
        expect(job, *HANGS["late"])
        shutil.rmtree(job.records())
        launcher = launch("loop")
        launcher.signal(signal.SIGTERM)
        launcher.wait()
        assert "The job was interrupted" in job.ask("why")["summary"]
        shutil.rmtree(job.records())
        assert job.launch("die", victim=1).wait() == 137
        expect(job, "died", {1}, "it was killed by signal 9")


def test_stored_and_damaged_records():
    """The stored records have format version 1, and must stay readable."""
    with Job() as job:
        job.records().mkdir()
        assert "no flight records" in job.hocket("why", job.records(), code=2)
        files = []
        for stored in sorted((Path(__file__).parent / "records_v1").iterdir()):
            files.append(job.records() / f"hocket-{stored.stem}")
            files[-1].write_bytes(gzip.decompress(stored.read_bytes()))
        expect(job, *HANGS["order"], job.records())
        answer = job.ask("why", job.records(), "--calls", 1024)
        assert answer["partial"] is None and len(answer["ranks"][2]["calls"]) == 143, answer

        whole = files[0].read_bytes()
        files[0].write_bytes(whole[:8192])
        expect(job, *HANGS["order"])
        assert "partial: the record is truncated or damaged for rank 0" in job.hocket("why")
        files[0].write_bytes(b"foreign")
        assert "records of only 3 of 4 ranks" in job.ask("why")["partial"]
        for file in files[1:]:
            file.unlink()
        for contents, error in [
            (b"foreign", "not a flight record"),
            (b"", "is empty"),
            (whole[:100], "truncated within its header"),
            (whole[:8] + b"\x02" + whole[9:], "has version 2"),
            (whole[:12] + b"\xff" * 8 + whole[20:], "header is damaged"),
        ]:
            files[0].write_bytes(contents)
            assert error in job.hocket("why", job.records(), code=2)


def test_another_user():
    if os.getuid():
        pytest.skip("needs root")
    with Job("late") as job:
        job.await_output()
        job.folder.chmod(0o755)
        command = shutil.copy(HOCKET, job.folder)
        for arguments, said in [
            (["why"], "no job of this user"),
            (["why", job.records()], "Permission denied"),
            (["top"], "No job of this user"),
        ]:
            done = subprocess.run(
                [command, *arguments],
                env=os.environ | job.environment(),
                user=65534,
                capture_output=True,
                text=True,
                check=False,
            )
            assert said in done.stdout + done.stderr, done


def start_script(job, *lines, ranks=2):
    for rank in range(ranks):
        job.start([SCRIPTED_RANK, *lines], job.environment() | job.rank_variables(rank, ranks))


def test_a_terminated_job_blames_no_rank():
    with Job() as job:
        start_script(job, "barrier", "0:recv size=1 peer=1 mode=2", "print ready", "sleep")
        job.await_output()
        for rank in job.processes:  # so that none sees another one end
            rank.signal(signal.SIGSTOP)
        job.kill()
        job.await_cause("none", set(), "The job was terminated")


def test_an_idle_job_and_its_name():
    with Job() as job:
        command = [HOCKET, "run", "-n", 2, "--", SCRIPTED_RANK, "barrier", "print ready", "sleep"]
        job.start(command, job.environment() | {"HOCKET_JOB": "sweep 7"})
        job.await_output()
        answer = job.await_cause("none", set(), "the last call was", "sweep 7")
        assert all(rank["idle_seconds"] >= 1 for rank in answer["ranks"])
        assert job.hocket("top", "sweep 7").count(" s ago: barrier #1") == 2
        assert "named sweep 7" in job.hocket("why", "--list")


def test_a_stall_warning_behind_a_long_queue():
    slow = {"HOCKET_TRANSPORT": "tcp", "HOCKET_PACE": "1mbit", "HOCKET_LOSSLESS": "off"}
    with Job(HOCKET_STALL="1s", **slow) as job:
        start_script(job, "all_reduce size=65536 mode=1", "repeat size=1 times=99", "wait", ranks=4)
        job.await_output("has waited")
        for rank, process in enumerate(job.processes):
            assert f"for rank {rank} " not in process.output


def test_the_job_that_ended_last_is_pruned_last():
    with Job("die") as job:
        job.wait()
        for file in job.records().iterdir():
            os.utime(file, (0, 0))  # on tmpfs, a file keeps the time of its creation
        for i in range(17):
            (filler := job.records() / f"hocket-{i}.hkpeers").write_bytes(bytes(1 << 20))
            os.utime(filler, (time.time() - 600,) * 2)
        start_script(job, "barrier", ranks=1)
        job.wait()
        assert len(list(job.records().glob("*.hkpeers"))) == 15
        next(job.records().glob("*.hkdone")).unlink()
        expect(job, *FAILURES["die"])
