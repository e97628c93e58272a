# SPDX-License-Identifier: Apache-2.0
"""`hocket top` on one host, also in a terminal (tmux)."""

import contextlib
import fcntl
import os
import re
import shutil
import signal
import struct
import subprocess
import termios

import pytest
from flight_jobs import HOCKET, LOOP_BYTES, Job
from job import wait_until

WINDOW_S = 2  # rates cover at least this long


def steady_rates():
    """Rank r sleeps (r + 1) * 10 ms before each call, so the rates follow from the call rate."""
    with Job("loop", ranks=3, HOCKET_TRANSPORT="tcp") as job:
        job.await_output("steady")  # the window has none of the start-up
        ranks = job.ask("top", "--link", "1gbit")["ranks"]
    assert len(ranks) == 3
    for r in ranks:
        assert r["calls_per_second"] > 0 and r["latency_seconds"] > 0, r
        assert abs(r["bytes_per_second"] / r["calls_per_second"] / LOOP_BYTES - 1) < 0.01, r
        assert abs(r["link_utilization"] * 125e6 / r["network_bytes_per_second"] - 1) < 1e-6, r
        r["sleeping"] = (r["rank"] + 1) * 0.01 * r["calls_per_second"]
        r["traffic"] = r["network_bytes_per_second"] / r["bytes_per_second"]
    return ranks


def test_rates():
    """These bounds hold under any load. A call at an edge of the window counts only in part."""
    for r in steady_rates():
        one_call = 1 / (WINDOW_S * r["calls_per_second"])
        assert abs(r["traffic"] / (4 / 3) - 1) < 0.05 + one_call, r
        assert r["sleeping"] - 0.1 < r["computing"] < 1, r
        assert 0 < r["cpus"] < 1.1 - r["sleeping"] + one_call, r


def on_terminal(job, columns=0, **variables):
    master, slave = os.openpty()  # an unknown size counts as 80 columns
    fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("4H", 24, columns, 0, 0))
    env = os.environ | job.environment() | {"TERM": "xterm", "NO_COLOR": ""} | variables
    subprocess.run([HOCKET, "top", "--once"], stdout=slave, env=env, check=True)
    os.close(slave)
    text = b""
    with open(master, "rb", 0) as screen, contextlib.suppress(OSError):
        while piece := screen.read(4096):
            text += piece
    return text.decode()


def test_straggler_is_marked_in_80_columns():
    with Job("straggler", victim=1, ranks=2) as job:
        job.await_output()
        wait_until(lambda: job.ask("top"), lambda answer: answer.get("straggler") == 1)
        wait_until(lambda: on_terminal(job), re.compile(r"\033\[33m +\*1 .*% +all_reduce").search)
        plain = on_terminal(job, NO_COLOR="1")
        wait_until(lambda: job.ask("why"), lambda answer: "is a straggler" in answer["advice"])
    assert "\033" not in plain and max(map(len, plain.splitlines())) <= 80, plain


def test_a_narrow_terminal_drops_columns_and_cuts_none():
    with Job("stop") as job:
        job.await_output()
        ranks = job.await_states(["waiting", "waiting", "stopped", "waiting"])
        for columns in 30, 55, 100, 200:
            header, *rows = lines = on_terminal(job, columns, NO_COLOR="1").splitlines()[-5:]
            assert max(map(len, lines)) <= columns and "stopped" in rows[2], lines
            assert header.endswith("call") == (columns >= 100), lines
            for row, rank in zip(rows, ranks):
                assert row.endswith(rank["call"]) if columns >= 100 else "#" not in row, lines
            assert ("pid" in header) == (columns == 200), lines


def test_formats():
    with Job("stop") as job:
        job.await_output()
        ranks = job.await_states(["waiting", "waiting", "stopped", "waiting"])
        assert [r["waits_for"] for r in ranks] == [2, 2, None, 2], ranks
        assert [r["pid"] for r in ranks] == [rank.pid for rank in job.processes]
        assert ranks[0]["call"] == "all_reduce #82 f32[100] sum"
        for arguments in ["--once"], [], [job.processes[0].pid]:
            table = job.hocket("top", *arguments).partition("\nrank ")[2]
            assert re.search(r"(?m)^ +3 .* waiting +2 .*\n +all_reduce #82", table), table
            assert "net bit/s" in table and max(map(len, table.splitlines())) <= 110, table

        text = job.hocket("top", "--prometheus")
        samples = [line for line in text.splitlines() if not line.startswith("#")]
        for line in samples:
            name = re.fullmatch(r'(\w+)\{(?:\w+="[^"]*",?)+\} [-+.e\d]+', line)[1]
            assert text.count(f"# TYPE {name} ") == 1
        assert [line[-1] for line in samples if "rank_up{" in line] == list("1101")
        assert 'cause="stopped"} 1' in samples[0]

        assert "not both" in job.hocket("top", "--json", "--prometheus", code=2)
        assert "give a time" in job.hocket("top", "--interval", "0", code=2)
        assert "no running job has" in job.hocket("top", "00000000", code=2)
        job.kill()
        assert job.ask("top") is None
        assert "No job of this user is running" in job.hocket("top")


def test_terminal():
    if not shutil.which("tmux"):
        pytest.skip("needs tmux")
    with Job("loop") as job:

        def tmux(*arguments):
            command = ["tmux", "-S", job.folder / "tmux", "-f", "/dev/null", *map(str, arguments)]
            return subprocess.check_output(command, env=os.environ | job.environment(), text=True)

        def await_screen(pattern):
            def accept(screen):
                # Until the job is killed, its only fault is the stop of rank 3.
                assert killed or not re.search(r"(?m)^Rank (?!3 .* is stopped)", screen), screen
                return re.search(pattern, screen)

            wait_until(lambda: tmux("capture-pane", "-p"), accept, interval_s=0.1)

        killed = False
        job.await_output()
        tmux("new-session", "-d", "-x", 120, "-y", 20, "sh")
        try:
            for key in "q", "C-c":
                tmux("send-keys", f"clear; {HOCKET} top --interval 0.2", "Enter")
                await_screen(r"^hocket top: 1 running job(.*\n)+ +\*?3 .* all_reduce")
                tmux("send-keys", key)
                await_screen(r"(?s)\A(?!.*running job)")
                tmux("send-keys", "stty -a | grep -o ' icanon'", "Enter")
                await_screen(r"\n([#$] )? icanon\n")  # the prompt may follow the typed line
            tmux("send-keys", f"{HOCKET} top --interval 0.2", "Enter")
            job.processes[3].signal(signal.SIGSTOP)
            await_screen(r"Rank 3 .* is stopped")
            tmux("resize-window", "-x", 80, "-y", 8)
            await_screen(r"\n +3 stopped .* all_reduce.*\nand \d more ranks")
            killed = True
            job.kill()
            await_screen("No job of this user")
        finally:
            tmux("kill-server")
