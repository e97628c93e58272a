# SPDX-License-Identifier: Apache-2.0
"""`hocket report`, a job's history, and the metrics of jobs that have ended."""

import html
import json
import os
import re
import signal
import sys
import time

import job
import pytest
from flight_jobs import BUILD, HOCKET, SCRIPTED_RANK, Job
from isolation import hosts, isolated, shell

ENDLESS = (BUILD / "bin/fault_tolerant", "--step-ms", 10, "--steps")


def report(ranks, *arguments):
    """Returns the page's text, and the data of its trace or None."""
    ranks.hocket("report", "--duration", "500ms", "-o", ranks.folder / "page", *arguments)
    page = (ranks.folder / "page").read_text()
    data = re.search(r'id="data">(.*?)</script>', page, re.DOTALL)
    text = re.search(r"<h1.*?</pre>", page, re.DOTALL)[0]
    assert re.findall("<(/?\\w+)", text) == ["h1", "/h1", "pre", "/pre"]
    return html.unescape(text), data and json.loads(data[1])


def events(answer):
    return [event["event"] for event in answer["history"]]


def metrics(ranks):
    text = ranks.hocket("top", "--prometheus")
    return dict(re.findall(r"(?m)^hocket_job_(\w+)\{.*\} (.*)", text)) | {
        "state": re.findall(r'state="(\w+)"\} 1', text)
    }


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("variable", [None, "HOCKET_STATS", "HOCKET_TRACE"])
def test_a_live_trace_names_the_straggler_each_time(variable, tmp_path):
    variables = {variable: tmp_path if variable == "HOCKET_TRACE" else 1} if variable else {}
    with Job("straggler", victim=1, ranks=3, **variables) as ranks:
        ranks.await_output()
        for _ in range(2):
            text, trace = report(ranks)
            assert trace["straggler"] == 1 and "waiting for rank 1" in text
            assert not trace["missing_files"] and not trace["unfinished_files"]
            assert trace["total"]["sent_bytes"] and trace["end_ns"] >= 5e8
        assert len(ranks.running()) == 3


@pytest.mark.slow
def test_a_trace_may_begin_and_end_inside_a_span():
    model = "steps=100000 layers=2 kib=4 forward_ms=20 backward_ms=20 spans=1"
    with Job() as ranks:
        command = [HOCKET, "run", "-n", 2, "--", BUILD / "tests/training_rank", *model.split()]
        launcher = ranks.start(command, ranks.environment())
        job.wait_until(lambda: ranks.ask("top"), lambda a: a and a["state"] == "running")
        assert report(ranks)[1]["timeline"]["events"]
        assert launcher.code is None and not launcher.output


def test_a_pipeline_is_matched_from_the_middle():
    script = "print ready", "0:compute size=20", "0:send size=1 peer=1", "0:repeat size=2"
    with Job() as ranks:
        loop = "1:recv size=1 peer=0", "1:repeat size=1"
        ranks.start_ranks(
            [SCRIPTED_RANK, *script, *loop], [job.local] * 2, lambda _: ranks.environment()
        )
        ranks.await_output()
        assert report(ranks)[1]["straggler"] == 0


@isolated
def test_all_hosts_send_long_traces_and_no_secret():
    hosts(3)
    name, secret = "<script>alert('&')</script>", "hunter2"
    with Job(hosts=[0, 1, 1, 2], API_TOKEN=secret, HOCKET_DEBUG_FILE=f"/none/{secret}") as ranks:
        for r, host in enumerate(ranks.hosts):
            # Messages to itself fill the trace even if barriers are slow.
            own = [f"recv size=1 peer={r} mode=1", f"send size=1 peer={r}", "wait"] * 200
            script = "barrier", f"print ready {secret}", "barrier", *own, "repeat size=601"
            variables = {"HOCKET_JOB": name, "HOCKET_SITE": "<i>" if r else "a", "HOCKET_SLOTS": 8}
            variables = ranks.environment(host) | ranks.rank_variables(r, 4) | variables
            ranks.start([SCRIPTED_RANK, *script], variables, job.emulated(host))
        ranks.await_output()
        text, trace = report(ranks, "--duration", "2s")
        page = (ranks.folder / "page").read_text()
        tokens = [file.stem.split("-")[1] for file in ranks.folder.glob("records*/*.hkflight")]
        sizes = [file.read_bytes().rstrip(b"\0") for file in ranks.folder.glob("*/*.hklive")]
    assert [rank["host"] for rank in trace["ranks"]] == ["host0", "host1", "host1", "host2"]
    assert len(sizes) == 4 and min(map(len, sizes)) > 2 * (192 << 10), "several pieces"
    assert not trace["missing_files"] and not trace["unfinished_files"]
    for words in name, "Sites: a, <i>", "host2 in site <i>", "HOCKET_SLOTS=8", "hocket 0.":
        assert words in text
    assert len(tokens) == 4 and not any(word in page for word in (secret, name, *tokens))


@pytest.mark.slow
def test_a_death_during_the_trace_leads_the_page():
    with Job("straggler", victim=1, ranks=2) as ranks:
        ranks.await_output()
        command = [HOCKET, "report", "--duration", 2, "-o", os.devnull]
        asker = ranks.start(command, ranks.environment())
        job.wait_until(lambda: len(list(ranks.records().glob("*.hklive"))) == 2)
        ranks.processes[1].signal(signal.SIGKILL)
        assert asker.wait() == 0 and re.search(r"(?m)^Rank 1 .* died", asker.output)
        ranks.wait()
        command = [HOCKET, "run", "-n", 1, "--", SCRIPTED_RANK, "barrier"]
        assert ranks.start(command, ranks.environment()).wait() == 0
        assert not list(ranks.records().glob("*.hklive"))


def test_a_hung_job_and_then_an_ended_one():
    with Job("late") as ranks:
        ranks.await_cause("late", [2])
        text, trace = report(ranks)
        assert not trace and re.search(r"<h1.*Rank 2 .* is late", text)
        assert metrics(ranks)["state"] == ["stalled"]
        ranks.processes[2].signal(signal.SIGKILL)
        ranks.wait()
        text, trace = report(ranks, ranks.records())
        assert not trace and re.search(r"start +4 ranks.*\n.*failure .*\n.* end +failed", text)
        assert metrics(ranks)["state"] == ["failed"]
        assert "cannot write" in ranks.hocket("report", "-o", "/none/page", code=2)
        assert "give a time" in ranks.hocket("report", "--duration", "1h", code=2)


def test_identity_and_history_outlast_all_first_ranks():
    begin = time.time()
    with Job() as ranks:
        command = [HOCKET, "run", "-n", 3, "--min-ranks", 2, "--respawn", "--", *ENDLESS, 10**6]
        ranks.start(command, ranks.environment() | {"TMPDIR": ranks.folder})

        def await_joins(count):
            def is_whole(jobs):
                found = jobs[0] if len(jobs) == 1 else {"history": []}
                return events(found).count("join") == count and found.get("state") == "running"

            def ask():
                return json.loads(ranks.hocket("top", "--json"))["jobs"]

            return job.wait_until(ask, is_whole, interval_s=0.05)[0]

        first = await_joins(0)
        for count, rank in enumerate(first["ranks"], 1):
            os.kill(rank["pid"], signal.SIGKILL)
            answer = await_joins(count)
            assert (answer["job"], answer["recoveries"], answer["size"]) == (first["job"], count, 3)
        assert events(answer) == ["start", *["failure", "recovery", "join"] * 3]
        assert answer["history"][0]["time"] < first["history"][0]["time"] + 1
        assert all(
            begin <= event["time"] + 0.001 <= time.time() + 0.002 for event in answer["history"]
        )
        assert ranks.ask("why")["job"] == first["job"]
        assert "3 recoveries" in report(ranks)[0]


def test_a_recovered_job_that_finishes_has_not_failed():
    with Job() as ranks:
        command = [HOCKET, "run", "-n", 3, "--min-ranks", 2, "--", *ENDLESS, 20, "--kill", "1@3"]
        assert ranks.start(command, ranks.environment()).wait() == 0
        assert events(ranks.ask("why")) == ["start", "failure", "recovery", "end"]
        assert re.search(r"have finished.*\n\nHistory:\n.*start +3 ranks", ranks.hocket("why"))
        assert "2 ranks on 1 host, without rank 1" in report(ranks)[0]
        found = metrics(ranks)
        assert (found["state"], found["recoveries_total"]) == (["finished"], "1")
        assert (found["ranks_expected"], found["ranks_present"]) == ("3", "0")


def start_on_hosts(ranks, variables):
    """Starts the example on the job's hosts, and returns once it trains."""
    for r, host in enumerate(ranks.hosts):
        own = ranks.environment(host) | ranks.rank_variables(r, len(ranks.hosts)) | variables(r)
        ranks.start([*ENDLESS, 10**6], own, ranks._place(host))
    job.wait_until(lambda: "f64[32]" in ranks.hocket("why", "--verbose", code=None))


@isolated
def test_a_recovered_job_forgets_the_link_of_a_lost_host():
    hosts(3)
    with Job(hosts=[0, 1, 2]) as ranks:
        start_on_hosts(ranks, lambda _: {"HOCKET_HEARTBEAT_TIMEOUT": "3s"})
        shell("ip -n host2 link set eth0 down")
        job.wait_until(lambda: "without rank 2" in ranks.processes[0].output)
        # The job has failed until its ranks have destroyed the old communicator.
        found = job.wait_until(lambda: metrics(ranks), lambda m: m["state"] != ["failed"])
        assert found["state"] == ["running"] and "link_fault" not in found
        answer = ranks.ask("why")
        assert answer["cause"] == "none" and events(answer) == ["start", "failure", "recovery"]


@pytest.mark.parametrize("keys", ["aaa", "abc"], ids=["one host", "three hosts"])
def test_an_orderly_leave_is_no_failure(keys):
    with Job(ranks=3) as ranks:
        start_on_hosts(ranks, lambda r: {"HOCKET_HOST_KEY": keys[r]})
        ranks.processes[0].signal(signal.SIGTERM)
        job.wait_until(lambda: "without rank 0" in ranks.processes[1].output)
        answer = job.wait_until(lambda: ranks.ask("why"), lambda a: a["state"] == "running")
        assert events(answer) == ["start", "leave", "recovery"]
        assert answer["history"][1]["text"] == "rank 0 left the job"


LEAVER = """
import sys, hocket
comm = hocket.init()
comm.barrier()
try:
    if comm.rank:
        sys.exit(int(sys.argv[1]))
    comm.barrier()
except hocket.PeerLeft:
    comm = comm.shrink()[0]
finally:
    comm.destroy()
"""


@pytest.mark.unsanitized
@pytest.mark.parametrize(
    ("code", "ranks_per_host", "event"),
    [(143, 2, "leave"), (143, 1, "leave"), (1, 2, "failure"), (1, 1, "failure")],
)
def test_a_rank_that_leaves_with_an_error_has_failed(code, ranks_per_host, event):
    with Job() as ranks:
        command = [HOCKET, "run", "-n", 2, "--min-ranks", 1, "--ranks-per-host", ranks_per_host]
        command += ["--", sys.executable, "-c", LEAVER, code]
        assert ranks.start(command, ranks.environment()).wait() == 0
        assert events(ranks.ask("why")) == ["start", event, "recovery", "end"]


@pytest.mark.unsanitized
def test_a_job_whose_ranks_all_leave_on_notice_has_not_failed():
    program = "import hocket; c = hocket.init(); c.barrier(); c.destroy(); raise SystemExit(143)"
    with Job() as ranks:
        command = [HOCKET, "run", "-n", 1, "--", sys.executable, "-c", program]
        assert ranks.start(command, ranks.environment()).wait() == 143
        found = metrics(ranks)
        assert found["state"] == ["interrupted"] and "step" not in found


@pytest.mark.unsanitized
def test_an_abort_between_calls_precedes_its_recovery():
    program = "import hocket; c = hocket.init(); c.barrier(); c.abort(); c.shrink()[0].destroy()"
    with Job() as ranks:
        command = [HOCKET, "run", "-n", 1, "--", sys.executable, "-c", program]
        assert ranks.start(command, ranks.environment()).wait() == 0
        assert events(ranks.ask("why")) == ["start", "failure", "recovery", "end"]


def test_only_the_last_finished_jobs_stay():
    with Job() as ranks:
        for number in range(10):
            command = [HOCKET, "run", "-n", 2, "--", SCRIPTED_RANK, "barrier"]
            assert ranks.start(command, ranks.environment() | {"HOCKET_JOB": number}).wait() == 0
        assert [file.suffix for file in ranks.records().iterdir()] == [".hkdone"] * 8
        assert ranks.ask("why")["name"] == "9"


def test_textfile():
    with Job("loop") as ranks:
        (folder := ranks.folder / "texts").mkdir()
        file = folder / "hocket.prom"
        ranks.await_output()
        command = [HOCKET, "top", "--textfile", file, "--interval", "100ms"]
        ranks.start(command, ranks.environment())
        job.wait_until(lambda: file.exists() and 'state="running"} 1' in file.read_text())
        assert file.stat().st_mode & 0o777 == 0o644
        ranks.processes[1].signal(signal.SIGKILL)
        job.wait_until(lambda: 'state="failed"} 1' in file.read_text())
        assert "cannot write" in ranks.hocket("top", "--textfile", "/none/x.prom", code=2)


@pytest.mark.slow
def test_a_job_that_leaves_its_bootstrap_is_one_job():
    for _ in range(20):
        with Job("late") as ranks:
            job.wait_until(lambda r=ranks: r.ask("why"), lambda a: a and a["history"], interval_s=0)
