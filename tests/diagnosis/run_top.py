#!/usr/bin/env -S python3 -B
# SPDX-License-Identifier: Apache-2.0
"""`hocket top` on one host, also in a terminal (tmux). Usage: run_top.py BUILD/bin"""

import re
import shutil
import signal
import subprocess
import sys

from flight_jobs import BIN, Job, eventually, run_cases

CALL_BYTES = 1 << 20


def rates():
    """Rank r sleeps (r + 1) * 10 ms before each call, so the rates follow from the call rate."""

    def is_consistent(r):
        sleeping = (r["rank"] + 1) * 0.01 * r["calls_per_second"]
        return (
            r["calls_per_second"] > 0
            and abs(r["bytes_per_second"] / r["calls_per_second"] / CALL_BYTES - 1) < 0.01
            and abs(r["network_bytes_per_second"] / r["bytes_per_second"] - 4 / 3) < 0.1
            and abs(r["link_utilization"] * 125e6 / r["network_bytes_per_second"] - 1) < 1e-6
            and abs(r["computing"] - sleeping) < 0.1
            and abs(r["latency_seconds"] * r["calls_per_second"] + r["computing"] - 1) < 0.1
        )

    with Job("loop", ranks=3, HOCKET_TRANSPORT="tcp") as job:
        job.await_ready()
        eventually(
            lambda: job.ask("top", "--link", "1gbit")["ranks"],
            lambda ranks: len(ranks) == 3 and all(map(is_consistent, ranks)),
        )


def formats():
    with Job("stop") as job:
        job.await_ready()
        ranks = eventually(
            lambda: job.ask("top")["ranks"],
            lambda ranks: [r["state"] for r in ranks] == ["waiting"] * 2 + ["stopped", "waiting"],
        )
        assert [r["waits_for"] for r in ranks] == [2, 2, None, 2], ranks
        assert [r["pid"] for r in ranks] == [rank.pid for rank in job.ranks]
        assert ranks[0]["call"] == "all_reduce #82 f32[100] sum"
        for arguments in ["--once"], [], [job.ranks[0].pid]:
            assert re.search(r"(?m)^ +3 .* waiting +2 .*#82", job.hocket("top", *arguments))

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


def terminal():
    if not shutil.which("tmux"):
        print("SKIP: top in a terminal: needs tmux")
        return
    with Job("loop") as job:

        def tmux(*arguments):
            command = ["tmux", "-S", job.work / "tmux", "-f", "/dev/null", *map(str, arguments)]
            return subprocess.check_output(command, env=job.environment(), text=True)

        def await_screen(pattern):
            return eventually(lambda: tmux("capture-pane", "-p"), re.compile(pattern).search)

        job.await_ready()
        tmux("new-session", "-d", "-x", 120, "-y", 20, "sh")
        try:
            for key in "q", "C-c":
                tmux("send-keys", f"clear; {BIN}/hocket top --interval 0.2", "Enter")
                await_screen(r"^hocket top: 1 running job(.*\n)+ +3 .* all_reduce")
                tmux("send-keys", key)
                eventually(lambda: tmux("capture-pane", "-p"), lambda s: "running job" not in s)
                tmux("send-keys", "stty -a | grep -o ' icanon'", "Enter")
                await_screen(r"\n([#$] )? icanon\n")  # the prompt may follow the typed line
            tmux("send-keys", f"{BIN}/hocket top --interval 0.2", "Enter")
            job.ranks[3].send_signal(signal.SIGSTOP)
            await_screen(r"Rank 3 .* is stopped")
            tmux("resize-window", "-x", 80, "-y", 8)
            await_screen(r"\n +3 .* stopped .* all_reduce.*\nand \d more ranks")
            job.kill()
            await_screen("No job of this user")
        finally:
            tmux("kill-server")


sys.exit(run_cases([rates, formats, terminal]))
