# SPDX-License-Identifier: Apache-2.0
"""`hocket report` on a Trainer job with a slow data loader, as a browser shows it."""

import json
import re
import subprocess
import sys
import time
from pathlib import Path

import job
import testbed
from isolation import PROGRAMS, hosts, isolated

ROOT = Path(__file__).parents[2]
sys.path.insert(0, str(ROOT / "tests/python/clients"))

import clients  # noqa: E402

SCRIPT = Path(__file__).with_name("trainer_job.py")
NAME, HOST = '</pre><script>alert("job")</script>', "<img src=x onerror=alert({})>"
RENAME = "import os, socket, sys; socket.sethostname(sys.argv[1]); os.execvp('env', sys.argv[2:])"
BROWSE = """
import json, os, sys
from playwright.sync_api import sync_playwright
with sync_playwright() as playwright:
    tab, events = playwright.chromium.launch(executable_path=os.environ["CHROMIUM"]).new_page(), []
    for kind in "pageerror", "console", "dialog":
        tab.on(kind, lambda event: events.append(str(event)))
    tab.goto("file://" + sys.argv[1])
    tab.screenshot(path=sys.argv[1] + ".png", full_page=True)
    print(json.dumps([tab.inner_text("main"), events, tab.locator("img, script").count()]))
"""


def marked_up(number):
    rename = "unshare", "--uts", sys.executable, "-c", RENAME, HOST.format(number)
    return lambda command, variables: testbed.on(number, *rename, *job.local(command, variables))


@isolated
def write_page(environment, page):
    hosts(3)
    variables = {"HOCKET_REPLACE": "gloo", "HOCKET_JOB": NAME, "OMP_NUM_THREADS": 1}
    variables |= {"MASTER_ADDR": testbed.address(0), "MASTER_PORT": 29500, "WORLD_SIZE": 3}
    with job.Job(environment | variables | {"LOCAL_RANK": 0}) as ranks:

        def start(host, *command):
            own = {"RANK": host, "HOCKET_FLIGHT_RECORDER": ranks.folder / f"records{host}"}
            return ranks.start(["env", "-C", ranks.folder, *command], own, marked_up(host))

        a_minute_later = time.monotonic() + 60
        first, _, _ = (start(host, "python", "-u", SCRIPT) for host in range(3))
        job.wait_until(lambda: "'loss'" in first.output, timeout_s=400)
        time.sleep(max(0, a_minute_later - time.monotonic()))
        assert start(0, PROGRAMS / "hocket", "report", "-o", page).wait() == 0
        logged = first.output.count("'loss'")
        job.wait_until(lambda: first.output.count("'loss'") > logged)


def test_the_page_names_the_rank_and_its_line(tmp_path):
    client = clients.find(PROGRAMS.parent)["transformers_trainer"]
    client.install()
    write_page(environment=client.environment(), page=(page := tmp_path / "page.html"))
    command = [ROOT / "scripts/with_browser", PROGRAMS.parent, "-c", BROWSE, page]
    text, events, elements = json.loads(subprocess.check_output(command).splitlines()[-1])
    assert (events, elements) == ([], 2), "only the page's own two scripts"
    line = SCRIPT.read_text().split("# the slow line")[0].count("\n") + 1
    assert re.match(r"\d+ % of the time was communication; \d+ % .* waiting for rank 1\.", text)
    assert re.search(
        rf"Rank 1 \(host {re.escape(HOST.format(1))}\) .* trainer_job.py:{line} ", text
    )
    for words in NAME, "PyTorch 2.", "HOCKET_REPLACE=gloo", "Training step", "problem\tstraggler":
        assert words in text, text
    assert not re.search("undefined|NaN|null|Infinity", text)
