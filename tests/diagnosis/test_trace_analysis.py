# SPDX-License-Identifier: Apache-2.0
"""Checks the analysis of `hocket trace` on traces with known answers, and the file of --html."""

from __future__ import annotations

import json
import os
import random
import re
from pathlib import Path
from typing import Any

import pytest
from flight_jobs import BUILD, HOCKET
from job import run
from trace_files import SENT, SPAN, Rank, write

FUTURES = 101  # a thread that completes futures


def late_job(ranks: int, delays: dict[int, float], steps: int = 10) -> list[Rank]:
    """Each step of 100 ms ends with an all_reduce, entered at 60 ms plus the rank's delay."""
    job = [Rank() for _ in range(ranks)]
    for number, rank in enumerate(job):
        rank.operation("all_reduce", 0, 0.001)
        for at in range(0, 100 * steps, 100):
            rank.operation("all_reduce", at + 60 + delays.get(number, 0), at + 100)
    return job


def ddp_rank(buckets: list[tuple[int, float, float]], sleeps: bool = False) -> Rank:
    """Ten steps of 100 ms with these (bytes, issue, end). Only a future thread waits."""
    rank = Rank()
    for at in range(0, 1000, 100):
        for size, begin, end in buckets:
            seq = rank.operation("all_reduce", at + begin, at + end, blocks=False, size=size)
            if not sleeps:
                rank.wait(seq, at + begin + 0.1, at + end, FUTURES)
            elif seq % 5:  # the others are finished by hk_test, which leaves no event
                rank.wait(seq, at + end, at + end + 0.01, FUTURES)
    return rank


class TestTrace:
    @pytest.fixture(autouse=True)
    def _folders(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.chdir(tmp_path)
        self.work, self.folder = tmp_path, tmp_path / "t"

    def hocket(self, *args: object, code: int = 0, **variables: str) -> str:
        done = run([HOCKET, *args], variables, timeout_s=120)
        assert done.returncode == code, done.stdout
        return done.stdout

    def analyze(self, *options: str) -> Any:
        """Sets `report`, `finding` and `page`, and returns the data of the page."""
        self.report = self.hocket("trace", "t", "--html", *options)
        self.finding = self.report.splitlines()[0].removeprefix("# ")
        self.page = (self.folder / "trace.html").read_text(encoding="utf-8")
        assert f'<h1 id="finding">{self.finding}</h1>' in self.page
        return json.loads(self.page.split('id="data">')[1].split("</script>")[0])

    def assert_ms(self, figures: Any, **expected: float) -> None:
        assert {key: round(figures[f"{key}_ns"] / 1e6) for key in expected} == expected

    def assert_matrix(self, data: Any, expected: list[int]) -> None:
        assert [round(ns / 1e6) for ns in data["wait_ns"]] == expected

    def test_straggler(self) -> None:
        job = late_job(3, {2: 30})
        for rank in job:
            rank.event(SENT, b"tcp", (1000, 1000), seq=1, size=4_000_000)
        job[0].event(SENT, b"shm", (1000, 1000), seq=1, size=1_000_000)
        write(self.folder, job, 1000)
        data = self.analyze()
        expected = "30 % of the time was communication; 67 % of that was waiting for rank 2."
        assert self.finding == expected
        assert '<ul id="notes"></ul>' in self.page
        self.assert_matrix(data, [0, 0, 300, 0, 0, 300, 0, 0, 0])
        self.assert_ms(data["total"], time=3000, exposed=900, wait=600, hidden=0)
        self.assert_ms(data["sizes"][0], transfer=100)
        assert re.search(r"\n0 +1.000 +0.0 +40.0 +40.0 +0.0 +5.00 +0.040 ", self.report)
        assert data["ranks"][2]["rate"] == pytest.approx(data["ranks"][0]["rate"])

    def test_two_stragglers(self) -> None:
        job = late_job(4, {})
        for at in range(1000, 3000, 100):
            for number, rank in enumerate(job):
                late = number == (1 if at < 2100 else 3)
                rank.operation("all_reduce", at + (90 if late else 0), at + 100)
        write(self.folder, job, 3000)
        self.analyze()
        assert "69 % of that was waiting for several ranks, led by rank 1" in self.finding

    def test_balanced_job_blames_nobody(self) -> None:
        write(self.folder, late_job(4, {1: 1}), 1000)
        assert self.analyze()["straggler"] == -1
        assert "2 % of that was waiting for other ranks, and none stands out" in self.finding

    def test_startup_is_no_straggler(self) -> None:
        job = [Rank(), Rank()]
        for rank, entry in zip(job, (0, 800)):
            rank.operation("all_reduce", entry, 850)
            rank.operation("all_reduce", 950, 1000)
        write(self.folder, job, 1000)
        self.assert_ms(self.analyze()["total"], startup=800, wait=0)
        assert self.finding == "50 % of the time was communication."
        assert "80 % of the communication was start-up" in self.report

    def test_single_delay_and_long_setup_are_noted(self) -> None:
        job = [Rank(), Rank()]
        for rank, entry in zip(job, (600, 900)):
            rank.operation("all_reduce", 500, 550)
            rank.operation("all_reduce", entry, 1000)
        write(self.folder, job, 1000)
        self.analyze()
        assert "for rank 1 was a single delay, which ended at 0.900 s" in self.report
        assert "50 % of the time passed before the first collective; 60 % of" in self.report

    def test_only_exposed_waits_count_and_only_once(self) -> None:
        job = late_job(2, {}, steps=0)
        for rank, entry in zip(job, (100, 700)):
            numbers = [rank.operation("all_reduce", entry + i, 800, blocks=False) for i in (0, 1)]
            rank.wait(numbers[0], max(entry + 2, 501), 800)
        write(self.folder, job, 1000)
        data = self.analyze()
        self.assert_ms(data["ranks"][0], in_flight=700, exposed=299, hidden=401, wait=200)
        self.assert_ms(data["sizes"][0], transfer=100)

    def messages(self, source: int = 0, clock: int = 1) -> Any:
        """Rank 0 sends late twice, and then rank 1 receives late."""
        job = [Rank(), Rank(clock=clock)]
        for send, receive, end in (50, 0, 60), (300, 100, 310), (400, 900, 910):
            job[0].operation("send", send, end, peer=1)
            job[1].operation("recv", receive, end, peer=source)
        write(self.folder, job, 1000)
        return self.analyze()

    def test_sends_and_receives(self) -> None:
        data = self.messages()
        self.assert_matrix(data, [0, 500, 200, 0])
        self.assert_ms(data["total"], startup=50)

    def test_any_source_is_not_matched(self) -> None:
        self.assert_matrix(self.messages(source=-1), [0] * 4)
        assert "6 sends and receives could not be matched" in self.report

    def test_unaligned_clocks_blame_nobody(self) -> None:
        self.assert_matrix(self.messages(clock=2), [0] * 4)
        assert "clocks could not be aligned" in self.report

    def test_ddp(self) -> None:
        cases: list[tuple[list[tuple[int, float, float]], int]] = [
            ([(1, 30, 60), (2, 50, 80), (3, 70, 95)], 250),  # a slow link: buckets queue up
            ([(1, 20, 25), (2, 30, 35), (3, 90, 95)], 50),  # the longest pause is within a step
            ([(4, 50, 55), (4, 70, 75), (4, 90, 95)], 50),  # equal sizes
            ([(4, 80, 95)], 150),  # one bucket
        ]
        job = [ddp_rank(buckets, sleeps) for buckets, _ in cases for sleeps in (False, True)]
        write(self.folder, job, 1000)
        for number, figures in enumerate(self.analyze()["ranks"]):
            self.assert_ms(figures, exposed=cases[number // 2][1])
        assert "100 % of the communication is an estimate" in self.report

    def test_small_buckets_are_polled_before_a_future_thread_waits(self) -> None:
        rank = ddp_rank([(4, 80, 95)], sleeps=True)
        for step in range(10):
            rank.wait(step + 1, 100 * step + 80.02, 100 * step + 80.05)
        write(self.folder, [rank], 1000)
        self.assert_ms(self.analyze()["ranks"][0], exposed=150)

    def test_callbacks_extend_the_step(self) -> None:
        rank = Rank()
        for at in range(0, 1000, 100):
            seq = rank.operation("all_reduce", at + 50, at + 60, blocks=False)
            rank.wait(seq, at + 51, at + 60, FUTURES)
            rank.operation("all_reduce", at + 70, at + 90, size=16, thread=FUTURES)
        write(self.folder, [rank], 1000)
        self.assert_ms(self.analyze()["total"], exposed=400, hidden=0)

    @pytest.mark.parametrize("seed", range(int(os.environ.get("ROUNDS", "10"))))
    def test_senseless_events_give_consistent_figures(self, seed: int) -> None:
        pick = random.Random(seed).choice
        job = [Rank(clock=pick([1, 1, 2])) for _ in range(pick([1, 2, 5]))]
        for rank in job * pick([1, 10, 100]):
            begin, end = sorted(pick([0, 1, 2, 3, 50, 99, 1e3, 1e11]) for _ in range(2))
            rank.event(
                pick([1, 1, 2, 3, 4, 5, 6]),
                pick([b"wait", b"ring", b"tcp"]),
                (begin, end),
                thread=pick([100, FUTURES, 2**32 - 1]),
                seq=pick([0, 1, 2, 3, 2**64 - 1]),
                size=pick([0, 8, 2**59]),
                op=pick([0, 0, 3, 14, 15, 16]),
                peer=pick([-1, 0, 1, -(2**31), 2**31 - 1]),
            )
        write(self.folder, job, 1000)
        data = self.analyze()
        total = data["total"]
        assert total["wait_ns"] + total["startup_ns"] <= total["exposed_ns"]
        assert total["hidden_ns"] <= total["in_flight_ns"]
        assert sum(data["wait_ns"]) == total["wait_ns"]

    def test_real_job(self) -> None:
        model = "steps=6 layers=4 floats=1000 forward_ms=0 backward_ms=0 spans=1"
        straggler = "regular=1 slow_from=1 slow_to=1 slow_ms=60"
        job = [BUILD / "tests/training_rank", *model.split(), *straggler.split()]
        self.hocket("run", "-n", 3, "--timeout", 60, "--", *job, HOCKET_TRACE="t")
        data = self.analyze()
        assert re.search(r"^\d+ % of the time .* was waiting for rank 1\.$", self.finding)
        assert data["wait_ns"][1] > 6 * 30e6
        assert data["checks"]

    def test_partial_traces_are_marked(self) -> None:
        files = write(self.folder, late_job(3, {}), 1000)
        files[0].unlink()
        files[1].write_bytes(files[1].read_bytes()[:-200])
        assert "--partial" in self.hocket("trace", "t", "--html", code=2)
        data = self.analyze("--partial")
        assert (data["missing_files"], data["unfinished_files"]) == (1, 1)
        assert "<li>The trace is partial" in self.page

    def test_names_are_escaped(self) -> None:
        name = b'</script><!--"\\\x1b\xff@data@'
        rank = Rank(host=name)
        rank.event(SPAN, name, (0, 1))
        write(self.folder, [rank], 1000)
        data = self.analyze()
        assert len(re.findall("</script|<!--", self.page)) == 3
        for shown in data["ranks"][0]["host"], data["timeline"]["events"][0]["name"]:
            assert re.search(r'^</script><!--"\\.*@data@$', shown)
        assert "\x1b" not in self.report

    def test_large_traces_are_aggregated(self) -> None:
        job = late_job(2, {1: 30}, steps=15_000)
        write(self.folder, job, 1_500_000)
        timeline = self.analyze()["timeline"]
        waiting = [timeline["digits"].index(digit) for digit in timeline["rows"][0][2]]
        share = sum(waiting) / len(waiting) / (len(timeline["digits"]) - 1)
        assert abs(share - 0.3) <= 0.005
        assert [len(events["list"]) for events in timeline["events"]] == [5 * 15_000]
        assert len(self.page) < 4e6

    def test_many_ranks_share_rows(self) -> None:
        write(self.folder, late_job(301, {200: 30}, steps=2), 200)
        data = self.analyze()
        assert (data["group"], len(data["timeline"]["rows"])) == (3, 101)
        assert round(sum(data["wait_ns"][66::101]) / 1e6) == 300 * 60
        assert len(self.page) < 4e6

    def test_where_the_page_goes(self) -> None:
        write(self.folder, late_job(2, {}), 1000)
        assert "wrote named.html" in self.hocket("trace", "t", "--html=named.html")
        assert not (self.folder / "trace.html").exists()
        assert "wrote t/trace.html" in self.hocket("trace", "--html", "t")
        page = (self.work / "named.html").read_bytes()
        assert (self.folder / "trace.html").read_bytes() == page
        assert "--html=FILE" in self.hocket("trace", "t", "--html", "named.html", code=2)
        assert "No such file" in self.hocket("trace", "t", "--html=no/page.html", code=2)
        assert "No space left" in self.hocket("trace", "t", "--html=/dev/full", code=2)
        (self.folder / "trace.html").unlink()
        (self.folder / "trace.html").symlink_to("../elsewhere")
        assert "cannot write 't/trace.html'" in self.hocket("trace", "t", "--html", code=2)
        assert not (self.work / "elsewhere").exists()
