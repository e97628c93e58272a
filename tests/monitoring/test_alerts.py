# SPDX-License-Identifier: Apache-2.0
"""The alert rules, with Prometheus and a node_exporter on each emulated host.

Prometheus runs on a host of its own. The alerts' delays are appended to BUILD/alert_times.txt.
"""

import contextlib
import json
import signal
import subprocess
import sys
import time
from pathlib import Path

import job
import pytest
import testbed
from isolation import PROGRAMS, block, hosts, isolated

RULES = Path(__file__).parents[2] / "docs/guides/alerts.yml"
HOSTS = SERVER = 3
NAME = 'a "job" \\ <b>'
# A file named after a fault starts it on rank 2.
PROGRAM = """
import os, sys, time, numpy, hocket
comm, x = hocket.init(), numpy.ones(1 << 18, "f")
print("ready", flush=True)
def has(fault):
    return comm.rank == 2 and os.path.exists(f"{sys.argv[1]}/{fault}")
def compute(seconds):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pass
for step in range(int(sys.argv[2])):
    time.sleep(1000 if has("hang") else 0.4 if has("straggler") else 0.1)
    comm.all_reduce(x, op="max")
    if comm.rank == 0 and sys.argv[3] == "pauses":
        if step % 50 == 20:
            with open(f"{sys.argv[1]}/checkpoint", "wb") as file:
                compute(3), file.write(bytes(50 << 20)), os.fsync(file.fileno())
        if step == 100:
            compute(30)  # an evaluation
if comm.rank == 0:
    compute(20)  # the others have ended meanwhile
"""


class Cluster(job.Job):
    def __init__(self):
        hosts(HOSTS + 1)
        testbed.shape(2, "400mbit", burst="32k")
        super().__init__(job.bootstrap_on(0) | {"HOCKET_JOB": NAME, "HOCKET_LOSSLESS": "off"})
        self.variables["HOCKET_LIBRARY"] = PROGRAMS.parent / "libhocket.so"
        for host in range(HOSTS):
            (texts := self.folder / f"texts{host}").mkdir()
            self.on(host, PROGRAMS / "hocket", "top", "--textfile", texts / "hocket.prom")
            only_texts = "--collector.disable-defaults", "--collector.textfile"
            folder = f"--collector.textfile.directory={texts}"
            self.on(host, "prometheus-node-exporter", *only_texts, folder)
        targets = [f"{testbed.address(host)}:9100" for host in range(HOSTS)]
        scrape = {"job_name": "node", "static_configs": [{"targets": targets}]}
        config = {"global": {"scrape_interval": "2s"}, "rule_files": [str(RULES)]}
        (file := self.folder / "prometheus.yml").write_text(
            json.dumps(config | {"scrape_configs": [scrape]})
        )
        data = f"--storage.tsdb.path={self.folder}/data"
        self.on(SERVER, "prometheus", f"--config.file={file}", data)

    def on(self, host, *command, **variables):
        own = {
            "HOCKET_FLIGHT_RECORDER": self.folder / f"records{host}",
            "HOCKET_SITE": "aab_"[host],
        }
        return self.start(command, own | variables, job.emulated(host))

    def train(self, *command):
        self.ranks = [self.on(r, *command, HOCKET_RANK=r, HOCKET_RANKS=HOSTS) for r in range(HOSTS)]
        running = 'hocket_job_state{state="running"} == 1'
        job.wait_until(lambda: self.query(running), lambda found: len(found) == HOSTS)

    def query(self, expression):
        fetch = "import sys, urllib.request as r; print(r.urlopen(sys.argv[1]).read().decode())"
        url = "http://127.0.0.1:9090/api/v1/query?query=" + "".join(
            f"%{byte:02x}" for byte in expression.encode()
        )
        time.sleep(0.5)
        done = job.run([sys.executable, "-S", "-c", fetch, url], host=job.emulated(SERVER))
        return [] if done.returncode else json.loads(done.stdout)["data"]["result"]

    def alerts(self):
        """Returns the labels of all that have fired so far, by name."""
        found = self.query('last_over_time(ALERTS{alertstate="firing"}[1h])')
        return {alert["metric"]["alertname"]: alert["metric"] for alert in found}

    def await_alert(self, name, *also):
        begin = time.monotonic()
        alerts = job.wait_until(self.alerts, lambda found: name in found, what=name)
        with open(PROGRAMS.parent / "alert_times.txt", "a") as file:
            print(f"{name} fired after {time.monotonic() - begin:.0f} s", file=file)
        assert set(alerts) <= {name, *also} and alerts[name]["job_name"] == NAME, alerts
        self.check_metrics()
        return alerts[name]

    def check_metrics(self):
        assert not self.query("max_over_time(node_textfile_scrape_error[1h]) > 0")
        text = (self.folder / "texts0/hocket.prom").read_bytes()
        subprocess.run(["promtool", "check", "metrics"], input=text, check=True)


@contextlib.contextmanager
def training(steps=10**6, pauses="none"):
    with Cluster() as cluster:
        cluster.train(sys.executable, "-c", PROGRAM, cluster.folder, steps, pauses)
        yield cluster


def test_promtool_accepts_the_rules():
    subprocess.run(["promtool", "check", "rules", RULES], check=True)


@pytest.mark.parametrize(("minutes", "count"), [(9, 0), (11, 1)])
def test_promtool_finds_a_start_that_never_ends(minutes, count, tmp_path):
    labels = 'instance="a",job_id="1",job_name="n"'
    series = {f'hocket_job_state{{{labels},state="starting"}}': "1x20"}
    series[f"hocket_job_start_time_seconds{{{labels}}}"] = "0x20"
    firing = {"expr": 'count(ALERTS{alertname="HocketJobHangs"}) or vector(0)'}
    firing |= {"eval_time": f"{minutes}m", "exp_samples": [{"value": count}]}
    test = {"interval": "1m", "promql_expr_test": [firing]}
    test["input_series"] = [{"series": name, "values": values} for name, values in series.items()]
    (file := tmp_path / "test.yml").write_text(
        json.dumps({"rule_files": [str(RULES)], "tests": [test]})
    )
    subprocess.run(["promtool", "test", "rules", file], check=True)


@isolated
def test_failure():
    with training() as cluster:
        cluster.ranks[2].signal(signal.SIGKILL)
        cluster.await_alert("HocketJobFailed")


@isolated
def test_hang():
    with training() as cluster:
        (cluster.folder / "hang").touch()
        cluster.await_alert("HocketJobHangs")


@isolated
def test_silent_host():
    with training() as cluster:
        testbed.cut(2)
        cluster.await_alert("HocketHostLost", "HocketJobHangs")


@isolated
def test_a_recovered_job_has_lost_a_host_and_has_not_failed():
    with Cluster() as cluster:
        cluster.train(PROGRAMS / "fault_tolerant", "--steps", 10**6, "--step-ms", 100)
        (before,) = cluster.query("count by (job_id) (hocket_job_info)")
        cluster.ranks[2].signal(signal.SIGKILL)
        assert cluster.await_alert("HocketHostLost")["job_id"] == before["metric"]["job_id"]
        time.sleep(5)
        assert list(cluster.alerts()) == ["HocketHostLost"]


@isolated
def test_straggler():
    with training() as cluster:
        (cluster.folder / "straggler").touch()
        labels = cluster.await_alert("HocketStraggler")
        assert (labels["rank"], labels["host"]) == ("2", "host2")


@isolated
def test_lossy_link():
    with training() as cluster:
        block(
            2,
            f"! -s {testbed.address(SERVER)} -m statistic --mode random --probability .03 -j DROP",
        )
        cluster.await_alert("HocketLossyLink")


@isolated
def test_no_alert_in_a_healthy_job():
    with training(steps=200, pauses="pauses") as cluster:
        assert [rank.wait(300) for rank in cluster.ranks] == [0] * HOSTS
        finished = 'hocket_job_state{state="finished"} == 1'
        found = job.wait_until(lambda: cluster.query(finished), lambda found: len(found) == HOSTS)
        assert sorted(series["metric"]["site"] for series in found) == ["a", "a", "b"]
        assert cluster.query("max_over_time(hocket_rank_wait_seconds[1h]) > 25")
        assert not cluster.alerts()
        cluster.check_metrics()
