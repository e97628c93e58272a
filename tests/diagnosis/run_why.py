#!/usr/bin/env -S python3 -B
# SPDX-License-Identifier: Apache-2.0
"""`hocket why` on one host. Usage: run_why.py BUILD/bin"""

import gzip
import os
import re
import shutil
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

from flight_jobs import BIN, Job, eventually, run_cases

# Fault of rank 2: cause, culprits, and words of the first sentence.
HANGS = {
    "late": ("late", {2}, "for it in all_reduce #82 f32[100] sum."),
    "stop": ("stopped", {2}, " stopped: "),
    "order": (
        "wait_cycle",
        {0, 2},
        "communicators: rank 2 waits for rank 0 (in barrier #21",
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
    def is_right(answer):
        return answer and (answer["cause"], set(answer["culprits"])) == (cause, culprits)

    eventually(lambda: job.ask("why", *arguments), lambda a: is_right(a) and words in a["summary"])
    first_line = job.hocket("why", *arguments).splitlines()[0]
    assert words in first_line and first_line.startswith("Rank"), first_line


def hang(fault):
    with Job(fault) as job:
        job.await_ready()
        expect(job, *HANGS[fault])
        eventually(lambda: job.ask("why")["ranks"][0]["waited_seconds"], lambda s: s > 1.5)
        job.kill()
        expect(job, *HANGS[fault], job.folder())


def timeout(fault):
    with Job(fault, HOCKET_TIMEOUT="2s") as job:
        job.await_ready()
        job.ranks[0].wait()
        expect(job, *HANGS[fault])


def failure(fault):
    with Job(fault) as job:
        job.await_end()
        expect(job, *FAILURES[fault])


def history_decides_between_two_ranks():
    for victim in 0, 1:
        with Job("count", victim, ranks=2) as job:
            job.await_end()
            expect(job, "different_call", {victim}, "f32[99] sum instead of")


def a_scan_needs_only_lower_ranks():
    with Job("scan") as job:
        job.await_ready()
        expect(job, "late", {1}, "in scan #82 f32[5] sum")


def a_rank_that_never_starts():
    with Job("none", started=3) as job:
        expect(job, "late", {3}, "to join the bootstrap of 4 ranks")
        eventually(lambda: job.ask("why")["summary"], re.compile(r"waited ([2-9]|\d\d)").search)
        job.kill()
        expect(job, "late", {3}, "Rank 3 was late")


def a_healthy_job():
    with Job("loop") as job:
        job.await_ready()
        for _ in range(5):
            answer = job.ask("why", job.ranks[1].pid)
            assert (answer["cause"], answer["partial"]) == ("none", None), answer
        assert job.ask("why", answer["job"][:4].upper())["job"] == answer["job"]
        with Job("die", HOCKET_FLIGHT_RECORDER=str(job.folder())) as crashed:
            crashed.await_end()
        assert re.match(r"Rank 2 .* died(.*\n)+No rank is blocked", job.hocket("why"))
        assert "no job has the name" in job.hocket("why", "00000000", code=2)
        assert "is no folder" in job.hocket("why", "no/such", code=2)
    with Job("none") as job:
        assert job.await_end() == [0] * 4
        assert not list(job.folder().iterdir())
        assert "no job of this user" in job.hocket("why", code=2)


def under_the_launcher():
    with Job("none", started=0) as job:
        log = job.work / "log"
        command = job.command(None, "hocket", "run", "-n", 4, "--", BIN / "hang_rank", "late", 2)
        with log.open("w") as out:
            job.ranks = [subprocess.Popen(command, env=job.environment(), stdout=out, stderr=out)]
        expect(job, *HANGS["late"])
        job.ranks[0].send_signal(signal.SIGQUIT)
        eventually(log.read_text, re.compile(r"hocket run: Rank 2 .* is late: ").search)
        job.ranks[0].terminate()
        job.await_end()
        expect(job, *HANGS["late"])
        shutil.rmtree(job.folder())
        with log.open("w") as out:
            command[-2] = "loop"
            job.ranks = [subprocess.Popen(command, env=job.environment(), stdout=out)]
        eventually(log.read_text, lambda text: text.count("ready") == 4)
        job.ranks[0].terminate()
        job.await_end()
        assert "The job was interrupted" in job.ask("why")["summary"]
        shutil.rmtree(job.folder())
        job.hocket("run", "-n", 4, "--", BIN / "hang_rank", "die", 1, code=137)
        expect(job, "died", {1}, "it was killed by signal 9")


def stored_and_damaged_records():
    """The stored records have format version 1, and must stay readable."""
    with Job("none", started=0) as job:
        job.folder().mkdir()
        assert "no flight records" in job.hocket("why", job.folder(), code=2)
        files = []
        for stored in sorted((Path(__file__).parent / "records_v1").iterdir()):
            files.append(job.folder() / f"hocket-{stored.stem}")
            files[-1].write_bytes(gzip.decompress(stored.read_bytes()))
        expect(job, *HANGS["order"], job.folder())
        answer = job.ask("why", job.folder(), "--calls", 1024)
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
            assert error in job.hocket("why", job.folder(), code=2)


def another_user():
    if os.getuid():
        print("SKIP: another user's jobs: needs root")
        return
    with Job("late") as job:
        job.await_ready()
        job.work.chmod(0o755)
        command = shutil.copy(BIN / "hocket", job.work)
        for arguments, said in [
            (["why"], "no job of this user"),
            (["why", job.folder()], "Permission denied"),
            (["top"], "No job of this user"),
        ]:
            done = subprocess.run(
                [command, *arguments],
                env=job.environment(),
                user=65534,
                capture_output=True,
                text=True,
                check=False,
            )
            assert said in done.stdout + done.stderr, done


CASES = [
    *(partial(hang, fault) for fault in HANGS),
    *(partial(timeout, fault) for fault in ("late", "stop", "order")),
    under_the_launcher,
    *(partial(failure, fault) for fault in FAILURES),
    history_decides_between_two_ranks,
    a_scan_needs_only_lower_ranks,
    a_rank_that_never_starts,
    a_healthy_job,
    stored_and_damaged_records,
    another_user,
]
sys.exit(run_cases(CASES, at_once=6))
